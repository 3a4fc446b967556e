"""The page of `bench smr-vs-wal --dash`: the curves of the three systems, laid over each other.

The curves that the paper claims are drawn beside the measured ones. A `Point` is one measurement.
"""

import statistics
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from cluster.bench.charts import Chart, decade_text, figure
from cluster.bench.paper.run import CASES, Point
from cluster.bench.paper.tables import SYSTEMS, claimed
from cluster.bench.replication.contestants import size_text
from cluster.common.text.plurals import counted
from dashboard.presenter.text import Row, Span, box, clip, fit, spread
from dashboard.presenter.view import Size

MARKS: Final = (("a", "term1"), ("b", "term0"), ("c", "term2"), ("W", "dim"), ("S", "dim"))
"""The letter and the style of each curve. The letters tell them apart without colours."""
AXIS_CELLS: Final = 6


def paper_rows(points: Sequence[Point], place: int, status: str, size: Size) -> tuple[Row, ...]:
    """Draw the results so far for the entry size of `CASES[place]`: two charts, a table, and the keys.

    The left chart has the median rate for each number of nodes. The right chart has each round of the number of nodes
    that was measured last.
    """
    value_bytes = CASES[place].value_bytes
    rates_by_system: dict[str, dict[int, list[float]]] = {name: {} for name in SYSTEMS.values()}
    nodes = 0
    for point in points:
        if point.value_bytes == value_bytes:
            nodes = point.nodes
            rates_by_system[SYSTEMS[point.system]].setdefault(nodes, []).append(point.mb_per_s)
    medians = {
        name: {node_count: statistics.median(rates) for node_count, rates in by_nodes_rates.items()}
        for name, by_nodes_rates in rates_by_system.items()
    }
    by_nodes = Chart("MB/s BY NODES", medians | claimed(place))
    rounds = {
        name: dict(enumerate(by_nodes_rates.get(nodes, ()), 1))
        for name, by_nodes_rates in rates_by_system.items()
    }
    round_title = f"MB/s BY ROUND, {counted(nodes, 'node')}" if nodes else "MB/s BY ROUND"
    by_round = Chart(round_title, rounds)
    table = _table(by_nodes)
    left = size.width * 3 // 5
    # The title and the keys take one row each.
    height = size.height - len(table) - 2
    charts = _drawn(by_nodes, Size(left, height)), _drawn(by_round, Size(size.width - left, height))
    title = f" SMR vs WAL, entries of {size_text(value_bytes)} "
    keys = " ".join(f" {key} {size_text(case.value_bytes)}" for key, case in enumerate(CASES, 1))
    return (
        spread(
            [(title, "headstrong")],
            [(f" {clip(status, size.width // 2)} ", "head")],
            size.width,
            "head",
        ),
        *((*left_row, *right_row) for left_row, right_row in zip(*charts, strict=False)),
        *(fit(row, size.width) for row in table),
        fit([(f"{keys}  0 follow the bench  q quit", "footer")], size.width, "footer"),
    )


def _table(chart: Chart) -> list[Row]:
    """Return the values of a chart as a table: a row for each curve, and a column for each number of nodes."""
    rows: list[Row] = [
        ((f"{' MB/s with nodes':<24}" + "".join(f"{nodes:>9}" for nodes in chart.places), "title"),)
    ]
    for (name, curve), (letter, style) in zip(chart.curves.items(), MARKS, strict=True):
        values = "".join(f"{figure(curve.get(nodes)):>9}" for nodes in chart.places)
        rows.append(((f" {letter} {name:<21}{values}", style),))
    return rows


def _drawn(chart: Chart, size: Size) -> tuple[Row, ...]:
    """Draw a chart in a box, with a letter for each value and dots between the values; no rows if it does not fit."""
    # The plot is what the labels of the two axes leave.
    width, height = size.inner_width - AXIS_CELLS, size.inner_height - 1
    if width < 2 * len(MARKS) or height < 2:
        return ()
    # `chart.places` are the x values. The right margin is for letters that must stand side by side.
    step = (width - len(MARKS)) / max(1, len(chart.places))
    columns = {place: int((index + 0.5) * step) for index, place in enumerate(chart.places)}
    lines: dict[tuple[int, int], Span] = {}
    letters: dict[tuple[int, int], Span] = {}
    for curve, (letter, style) in zip(chart.curves.values(), MARKS, strict=False):
        cells = [
            (columns[place], chart.share(curve[place]) * (height - 1)) for place in sorted(curve)
        ]
        for (x0, y0), (x1, y1) in pairwise(cells):
            for x in range(x0, x1):
                lines.setdefault((x, round(y0 + (y1 - y0) * (x - x0) / (x1 - x0))), ("·", style))
        for x, y in cells:  # letters at the same place stand side by side
            free_x = next(
                (column for column in range(x, width) if (column, round(y)) not in letters), x
            )
            letters[free_x, round(y)] = letter, f"strong {style}"
    drawn = lines | letters
    y_labels = {
        round(chart.share(10**exponent) * (height - 1)): decade_text(exponent)
        for exponent in chart.decades
    }
    rows: list[Row] = [
        (
            (f"{y_labels.get(y, ''):>5}┤", "dim"),
            *(drawn.get((x, y), (" ", "text")) for x in range(width)),
        )
        for y in reversed(range(height))
    ]
    x_labels = ""
    for place, x in columns.items():
        if len(x_labels) < AXIS_CELLS + x:  # skip a label that would touch the previous one
            x_labels = x_labels.ljust(AXIS_CELLS + x) + str(place)
    return box([(chart.title, "title")], [*rows, ((x_labels, "dim"),)], size.width, size.height)
