"""`raftdeck tune --sweep`: measures the cluster's load at several values of one knob (a setting of `tune`).

A turn is one measurement at one value; the output calls it a run. A figure is a metric, such as writes per second.
"""

import signal
import sys
from pathlib import Path
from typing import Final

import click

from cluster.common.exits import OperationFailedError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import CHART
from cluster.emulator.knobs.sweeps import SweepPlan
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.limits import exceeds
from cluster.emulator.status.sweeps import FIGURE_NAMES, Sweep, SweepTurn
from dashboard.cli.common import progress
from dashboard.cli.common.output import note, noting_interrupt, print_json

_COLUMNS: Final = {
    "leaderless_ms": "NO LEADER MS", "elections_per_min": "NEEDLESS ELECTIONS/MIN", "reads_per_s": "READS/S",
    "read_p50_ms": "READ MS", "stale_per_s": "STALE/S", "writes_per_s": "WRITES/S", "user_mb_per_s": "MB/S",
    "p50_ms": "LATENCY MS", "amplification": "AMPLIFICATION", "engine_mb": "SPACE MB",
    "entries_per_fsync": "ENTRIES/FSYNC", "p99_ms": "P99 MS",
}  # fmt: skip


def confirmed(warning: str) -> bool:
    """Ask the user to accept the risk in `warning`, and return True after a yes. Raises `CommandError` after a no.

    Return False without asking if there is no warning or no terminal.
    """
    if not warning or not sys.stdin.isatty():
        return False
    if not click.confirm(f"{warning.capitalize()}. Continue?", err=True):
        raise OperationFailedError("nothing was changed")
    return True


def stop_sweep(cluster: LocalCluster, *, as_json: bool) -> None:
    """Stop the sweep if it still runs, and print what the latest sweep has measured."""
    if (sweep := cluster.stop_sweep()) is None:
        raise OperationFailedError("there is no sweep; start one with: raftdeck tune --sweep nodes")
    _show(sweep, None, as_json=as_json)
    note(f"the sweep has ended{': ' + sweep.problem if sweep.problem else ''}")


def run_sweep(
    cluster: LocalCluster, plan: SweepPlan, svg: Path | None, *, as_json: bool, **consent: bool
) -> None:
    """Run a sweep and print its results. A sweep that ends early prints its completed turns, and then fails.

    `consent` holds the flags `unsafe` and `restart`.
    """
    updates: list[Sweep] = []

    def watch(sweep: Sweep) -> None:
        """Print the turns that are new since the last call, and update the progress line."""
        printed = len(updates[-1].turns) if updates else 0
        for number, turn in enumerate(sweep.turns[printed:], printed + 1):
            value = f"{plan.knob.label} {plan.knob.show(turn.value)}"
            note(f"run {number} of {sweep.turns_planned}, {value}: {turn_text(turn)}")
        updates.append(sweep)
        done, total = len(sweep.turns), sweep.turns_planned
        text = f"measuring run {done + 1} of {total}" if done < total else "restoring the knobs"
        progress.step(text, done / total)

    progress.step("measuring the first run", 0)
    # Treat SIGHUP like Ctrl-C, so that closing the terminal stops the sweep.
    previous_handler = signal.getsignal(signal.SIGHUP)
    if previous_handler is not signal.SIG_IGN:  # under nohup, the sweep goes on
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    try:
        with noting_interrupt("the sweep is stopped, and the supervisor restores the knobs"):
            cluster.sweep(plan.knob.name, plan.values, rounds=plan.rounds, watch=watch, **consent)
    finally:
        signal.signal(signal.SIGHUP, previous_handler)
        if updates and updates[-1].state == "ended" and updates[-1].turns:
            _show(updates[-1], svg, as_json=as_json)


def _show(sweep: Sweep, svg: Path | None, *, as_json: bool) -> None:
    """Print a sweep's results as JSON or as a table, and write its chart to `svg` if that is given."""
    if as_json:
        print_json(sweep.encode())
    else:
        click.echo("\n".join(_lines(sweep)))
    if svg is not None:
        from cluster.bench.sweeps import sweep_svg

        write_output(svg, CHART, sweep_svg(sweep), tell=note)
        note(f"wrote {svg}")


def turn_text(turn: SweepTurn) -> str:
    """Return the main metrics of a turn as one line, without those that it did not measure."""
    figures = (
        ("{:,.0f} ms without a leader", turn.leaderless_ms),
        ("{:,.0f} needless elections/min", turn.elections_per_min),
        ("{:,.0f} writes/s", turn.writes_per_s),
        ("{:,.0f} reads/s", turn.reads_per_s),
        ("{:,.1f} stale answers/s", turn.stale_per_s),
    )
    return ", ".join(form.format(value) for form, value in figures if value is not None)


def _lines(sweep: Sweep) -> list[str]:
    """Return the table of a sweep's results, with a row for each value of the knob, followed by notes and warnings.

    The knob's main metric comes first, with its spread and its change from the first row. Metrics are identified by
    their index in `FIGURE_NAMES`.
    """
    from cluster.emulator.knobs.sweeps import host_warning
    from cluster.emulator.knobs.table import KNOBS
    from cluster.emulator.status.figures import megabytes
    from cluster.emulator.status.tables import aligned
    from dashboard.presenter.pages.lab.effects import OF_READS, OF_TIMERS, caveat
    from dashboard.presenter.pages.lab.sweep import (
        cells_of,
        main_figure,
        measured_figures,
        timer_notes,
    )

    knob = KNOBS[sweep.knob]
    main = main_figure(sweep)
    # Only a sweep of engines shows the space used. Only an open loop (Poisson arrivals) shows p99 and entries/fsync.
    shown = _COLUMNS.keys() - {"user_mb_per_s" if sweep.knob == "engine" else "engine_mb"}
    shown -= {"amplification"} if sweep.is_of_open_loop else {"entries_per_fsync", "p99_ms"}
    # A metric of reads or timers is shown with the others of its kind, and with writes/s (index 0).
    candidates = next(
        ((*kind, 0) for kind in (OF_READS, OF_TIMERS) if main in kind), measured_figures(sweep)
    )
    others = [index for index in candidates if FIGURE_NAMES[index] in shown and index != main]
    cells = {index: cells_of(sweep, index) for index in (main, *others)}
    rows = [
        # `change` is a pair of text and style, as is the result of `caveat` below.
        [value, median, spread, change[0], *(cells[index][row].median for index in others)]
        for row, (value, median, spread, change) in enumerate(cells[main])
    ]
    first, *rest = (_COLUMNS[FIGURE_NAMES[index]] for index in cells)
    differences = [
        point.difference for point in sweep.curve(FIGURE_NAMES[main]) if point.difference
    ]
    titles = (knob.label.upper(), first, "SPREAD", "CHANGE", *rest)
    # The throughput that emulated hardware allows, by formula. Drop it where a measurement clearly exceeds it.
    allowed_bytes_per_s = {
        x.value: x.allowed_mb_per_s * 1e6 for x in sweep.turns if x.allowed_mb_per_s
    }
    for turn in sweep.turns:
        if exceeds(1e6 * (turn.user_mb_per_s or 0), allowed_bytes_per_s.get(turn.value, 0)):
            allowed_bytes_per_s.pop(turn.value, None)
    if allowed_bytes_per_s:
        titles = (*titles, "ALLOWED")
        rows = [
            [*row, megabytes(allowed_bytes_per_s.get(x))]
            for row, x in zip(rows, sweep.values, strict=True)
        ]
    warning = host_warning(sweep) or caveat(differences, sweep.machine)[0]
    notes = ("on emulated hardware" if sweep.is_emulated else ""), sweep.unsteady, warning
    return [aligned(titles, rows), *timer_notes(sweep), *filter(None, notes)]
