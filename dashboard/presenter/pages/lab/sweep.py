"""A sweep: one metric over the values of a knob, as a curve with its spread and as a table.

A sweep runs the load at several values of one setting (knob). A `Figure` is one metric, such as writes per
second; functions refer to one by its index in `ALL_FIGURES`. Each value is measured in several runs (`sweep.turns`).
A `Spread` is the low, median and high result of those runs.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from cluster.emulator.knobs.sweeps import host_warning
from cluster.emulator.knobs.table import KNOBS, READ_KNOBS
from cluster.emulator.status.significance import Spread
from cluster.emulator.status.sweeps import FIGURE_NAMES, Sweep
from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.pages.lab.effects import (
    ALL_FIGURES,
    OF_READS,
    OF_TIMERS,
    caveat,
    number,
    suited,
    verdict,
)
from dashboard.presenter.parts.bars import merged
from dashboard.presenter.text import Row, Span, box, clip, wrapped
from dashboard.presenter.view import Size, View

_SCALE_CELLS: Final = 8
_MEDIAN_AND_FACTOR_CELLS: Final = 18
_SPREAD_CELLS_MAX: Final = 17
_PLOT_ROWS_MIN: Final = 3
_PROBLEM_ROWS_MAX: Final = 4
_LATENCIES: Final = FIGURE_NAMES.index("p50_ms"), FIGURE_NAMES.index("p99_ms")


class Cells(NamedTuple):
    """The texts for one value of the knob."""

    value: str
    median: str
    spread: str
    verdict: Span


def swept_figure(sweep: Sweep, view: View) -> int:
    """Return the index in `ALL_FIGURES` that the user has chosen, or else the one that suits the knob."""
    chosen = view.lab.figure
    return main_figure(sweep) if chosen is None else chosen


def main_figure(sweep: Sweep) -> int:
    """Return the index in `ALL_FIGURES` of the metric that a sweep shows by default.

    This is the median latency for a sweep of the Poisson arrival rate, and the time without a leader for a Raft
    timer.
    """
    if sweep.is_of_open_loop:
        return _LATENCIES[0]
    return OF_TIMERS[0] if _is_of_timer(sweep) else suited([_label(sweep)])


def measured_figures(sweep: Sweep) -> tuple[int, ...]:
    """Return the indexes in `ALL_FIGURES` that this sweep measures."""
    reads = OF_READS if sweep.knobs.has_reads or sweep.knob in READ_KNOBS else ()
    # Every sweep measures the metrics of writes, which come before those of reads in `ALL_FIGURES`.
    return *range(OF_READS[0]), *reads, *(OF_TIMERS if _is_of_timer(sweep) else ())


def _is_of_timer(sweep: Sweep) -> bool:
    """Tell whether the swept knob is one of Raft's timers."""
    return sweep.knob in KNOBS and KNOBS[sweep.knob].part == "timers"


def timer_notes(sweep: Sweep) -> list[str]:
    """Return notes on the sweep of a Raft timer: how coarse the election rate is, and the effect of leases."""
    notes = []
    if any(turn.elections_per_min for turn in sweep.turns):
        notes.append("one election in a 3 s run is about 20/min")
    if _is_of_timer(sweep) and sweep.knobs.has_reads and sweep.knobs.read_mode == "lease":
        notes.append("an election also waits for the lease to end")
    return notes


def _trade_rows(sweep: Sweep) -> list[Row]:
    """Return the table for the sweep of a timer: at each value, the time without a leader beside the needless elections."""
    rows: list[Row] = [
        ((f" {'':<13}{'ms without':>12}{'needless':>16}", "dim"),),
        ((f" {_label(sweep):<13}{'a leader':>12}{'elections/min':>16}", "dim"),),
    ]
    for leaderless, elections in zip(*(cells_of(sweep, index) for index in OF_TIMERS), strict=True):
        rows.append(
            (
                (f" {leaderless.value:<13}", "text"),
                (f"{leaderless.median:>12}{elections.median:>16}", "strong"),
            )
        )
    return rows + [((f" {note}", "dim"),) for note in timer_notes(sweep)]


def cells_of(sweep: Sweep, index: int) -> list[Cells]:
    """Return the table's texts for the metric `ALL_FIGURES[index]`, a row per value of the knob.

    A row's verdict is the factor by which it differs from the first row.
    """
    knob = KNOBS.get(sweep.knob)
    machine = sweep.machine
    return [
        Cells(
            knob.show(value) if knob else str(value),
            number(spread.median) if spread else UNKNOWN,
            f"{number(spread.low)} to {number(spread.high)}" if spread else UNKNOWN,
            verdict(ALL_FIGURES[index], difference, machine) if difference else ("", "dim"),
        )
        for value, spread, difference in sweep.curve(FIGURE_NAMES[index])
    ]


def _value_table(label: str, cells: Sequence[Cells], inner: int) -> list[Row]:
    """Return the column titles, and for each value of the knob its median, spread and factor, in `inner` cells."""
    value_width = max(len(label), *(len(row.value) for row in cells))
    room = inner - _MEDIAN_AND_FACTOR_CELLS
    # The spreads get their room first, and the knob's values are clipped to what remains.
    spread_wanted = max(room - value_width, *(len(row.spread) + 1 for row in cells))
    spread_width = min(_SPREAD_CELLS_MAX, spread_wanted)
    value_width = min(value_width, max(1, room - spread_width))
    titles = f" {clip(label, value_width):<{value_width}} {'median':>7}  spread"
    rows: list[Row] = [((titles, "dim"),)]
    for row in cells:
        rows.append(
            (
                (f" {clip(row.value, value_width):<{value_width}} ", "text"),
                (f"{row.median:>7}", "strong"),
                (f"  {row.spread:<{spread_width}}", "text"),
                row.verdict,
            )
        )
    return rows


def sweep_rows(sweep: Sweep, view: View, size: Size) -> tuple[Row, ...]:
    """Return a sweep's box in exactly `size`: the curve if there is room, the table, and warnings."""
    index = swept_figure(sweep, view)
    figure = ALL_FIGURES[index]
    curve = sweep.curve(FIGURE_NAMES[index])
    cells = cells_of(sweep, index)
    inner = size.inner_width
    rows = _value_table(_label(sweep), cells, inner)
    differences = [point.difference for point in curve if point.difference]
    if index in OF_TIMERS:
        rows = _trade_rows(sweep)
        # This table has no factors, so it needs no caveat about them.
        differences = []
    # Beside a metric of reads, warn of each value of the knob at which some answers were stale.
    for value_cells, (_, stale_spread, _) in zip(cells, sweep.curve("stale_per_s"), strict=True):
        if index in OF_READS and stale_spread and stale_spread.high:
            rate = (
                number(stale_spread.median)
                if stale_spread.median
                else f"up to {number(stale_spread.high)}"
            )
            rows.append(((f" {value_cells.value}: {rate} stale answers/s", "warn"),))
    note, note_style = caveat(differences, sweep.machine)
    if note:
        rows.append(((" ", "text"), (host_warning(sweep) or note, note_style)))
    if sweep.unsteady:
        rows.append(((f" {sweep.unsteady}", "warn"),))
    if sweep.problem:
        lines = wrapped([(f"not complete: {sweep.problem}", "warn")], max(10, inner - 2))
        rows += [((" ", "text"), *line) for line in lines[:_PROBLEM_ROWS_MAX]]
    # The plot goes above the table, in the remaining rows less one for its axis.
    if (height := size.inner_height - 1 - len(rows)) >= _PLOT_ROWS_MIN:
        spreads = [point.spread for point in curve]
        area = Size(inner, height)
        if sweep.knob == "rate" and index in _LATENCIES:
            rows[:0] = _plot_by_throughput(spreads, sweep.throughputs(), area)
        else:
            rows[:0] = _plot(spreads, [value_cells.value for value_cells in cells], area)
    title = [
        ("Sweep: ", "mark"),
        (figure.label, "title"),
        (figure.unit and f" in{figure.unit}", "dim"),
        (", emulated" if sweep.is_emulated else "", "dim"),
    ]
    return box(title, rows, size.width, max(2, size.height), _state(sweep))


def _label(sweep: Sweep) -> str:
    """Return the swept knob's label, or its name if a recording has a knob that this release lacks."""
    return KNOBS[sweep.knob].label if sweep.knob in KNOBS else sweep.knob


def _state(sweep: Sweep) -> str:
    """Return the sweep's progress, such as "run 3 of 12"."""
    if sweep.state == "measuring":
        return f"run {min(len(sweep.turns) + 1, sweep.turns_planned)} of {sweep.turns_planned}"
    return "restoring" if sweep.state == "restoring" else f"{len(sweep.turns)} runs"


def _plot(spreads: Sequence[Spread | None], labels: Sequence[str], size: Size) -> list[Row]:
    """Plot the knob's values at equal distances, in `size.height` rows and one more for their `labels`."""
    slot_width = max(1, (size.width - _SCALE_CELLS - 1) // len(spreads))
    points = [
        (index * slot_width + slot_width // 2, spread)
        for index, spread in enumerate(spreads)
        if spread
    ]
    # `| 1` makes the width odd, so that a label is centred on its point's column.
    axis = "".join(
        f"{clip(label, max(1, slot_width - 1)):^{slot_width | 1}}"[:slot_width] for label in labels
    )
    return _curve(points, axis, size.height)


def _plot_by_throughput(
    spreads: Sequence[Spread | None], rates: Sequence[float | None], size: Size
) -> list[Row]:
    """Plot latency against throughput: each spread's x position is its rate of acknowledged writes, from `rates`."""
    width = max(2, size.width - _SCALE_CELLS - 2)
    rate_max = max(filter(None, rates), default=0)
    points = [
        (round((width - 1) * rate / rate_max), spread)
        for spread, rate in zip(spreads, rates, strict=True)
        if spread and rate
    ]
    return _curve(
        sorted(points), "0" + f"{number(rate_max)} writes/s".rjust(width - 1), size.height
    )


def _curve(points: Sequence[tuple[int, Spread]], axis: str, height: int) -> list[Row]:
    """Plot `points` (column, spread) above `axis`: ● at the median, a whisker for the spread, dots in between."""
    scale_max = max((spread.high for _, spread in points), default=0)
    symbol_at: dict[tuple[int, int], Span] = {}

    def line_of(value: float) -> int:
        """Return the plot's line for a value, from 0 at the bottom."""
        return round(value / (scale_max or 1) * (height - 1))

    for (left, left_spread), (right, right_spread) in pairwise(points):
        for x in range(left + 1, right):
            interpolated = left_spread.median + (right_spread.median - left_spread.median) * (
                x - left
            ) / (right - left)
            symbol_at[x, line_of(interpolated)] = "·", "calm"
    for x, spread in points:
        low, high = line_of(spread.low), line_of(spread.high)
        symbol_at |= {(x, line): ("│", "bar") for line in range(low, high + 1)}
        symbol_at |= {(x, low): ("┴", "bar"), (x, high): ("┬", "bar")}
        symbol_at[x, line_of(spread.median)] = "●", "strong"
    scale_labels = {0: "0", height - 1: number(scale_max) if scale_max else ""}
    rows: list[Row] = [
        (
            (f"{scale_labels.get(line, ''):>{_SCALE_CELLS}}", "dim"),
            ("┤" if line in scale_labels else "│", "frame"),
            *merged(symbol_at.get((x, line), (" ", "text")) for x in range(len(axis))),
        )
        for line in reversed(range(height))
    ]
    return [*rows, ((" " * (_SCALE_CELLS + 1) + axis, "text"),)]
