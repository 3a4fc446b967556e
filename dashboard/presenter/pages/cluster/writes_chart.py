"""Writes per second over the last minute, with their latency and marks for what has happened."""

from math import ceil
from typing import Final

from cluster.emulator.status.figures import Figures, figures_of, short_number
from cluster.emulator.status.frames import ClusterFrame
from dashboard.presenter.pages.cluster.marks import draw_marks, legend, marked_events
from dashboard.presenter.pages.cluster.reads import operations_per_s, title_with_reads, with_reads
from dashboard.presenter.parts.bars import column, merged, nice_ceiling
from dashboard.presenter.parts.throughput import NAME_CELLS, WINDOW_MS, note_gaps, time_axis
from dashboard.presenter.text import Row, Span, box, fit, rule, scaled, width_of
from dashboard.presenter.view import Picture, Size

ROWS_MIN: Final = 4
"""The edges, and two rows of bars."""
_EDGE_CELLS: Final = 8
"""What a box draws around its title and its note."""


def counts_writes(frame: ClusterFrame) -> bool:
    """Tell whether the load or any node counts writes. A user's program and an old recording do not."""
    return frame.load is not None or any(
        node_frame.reported and node_frame.reported.writes for node_frame in frame.nodes
    )


def writes_rows(picture: Picture, size: Size, group: int = 0) -> tuple[Row, ...]:
    """Chart the writes (and reads) per second, with marks for events, in exactly `size`.

    With a height of one row, only the title with the present values is shown.
    """
    assert picture.frame is not None
    # While the cluster is down, the last metrics are outdated, so the title shows them as unknown.
    now = Figures() if picture.problem else figures_of(picture.frame)
    title = title_with_reads(picture.frame, now, size.width - 6) if now.reads_per_s else _title(now)
    if size.height == 1:
        return (fit(rule(title, size.width), size.width),)
    cells = size.width - NAME_CELLS - 3  # less the scale, two borders and a margin
    height = size.inner_height
    step_ms = WINDOW_MS // cells
    samples = picture.history.series(picture.now_ms, step_ms, cells)
    write_rates = [sample.figures.writes_per_s for sample in samples]
    scale_max = close_ceiling(max(map(operations_per_s, samples), default=0))
    # If there is room, the marks of events have the top row to themselves.
    bar_height = height - 1 if height > 3 else height
    lines = []
    for line in range(height, 0, -1):
        signs = [
            (column(value, scale_max, bar_height, line), "bar" if value else "dim")
            for value in write_rates
        ]
        lines.append(with_reads(signs, samples, scale_max, bar_height, line))
    note_gaps(lines[-1], samples, picture)
    marks = marked_events(picture, group, cells, step_ms)
    draw_marks(lines, marks, picture)
    scale_labels = {1: "0", bar_height: scaled(scale_max, NAME_CELLS - 1)}
    rows = [
        ((f"{scale_labels.get(height - row, ''):>{NAME_CELLS - 1}} ", "dim"), *merged(signs))
        for row, signs in enumerate(lines)
    ]
    note = legend(marks, size.width - width_of(title) - _EDGE_CELLS)
    *upper, bottom_border = box(title, rows, *size, note)
    return (*upper, time_axis(bottom_border, step_ms))


def _title(now: Figures) -> list[Span]:
    """Return the chart's title: "Writes/s 1,200  at the client: median 2 ms, p99 9 ms"."""
    title = [("Writes/s ", "title"), (scaled(now.writes_per_s, width=7), "strong")]
    if now.p50_ms is not None:
        title += [
            (f"  at the {now.measured_at}: median ", "dim"),
            (f"{short_number(now.p50_ms)} ms", "strong"),
            (", p99 ", "dim"),
            (f"{short_number(now.p99_ms)} ms", "strong"),
        ]
    return title


def close_ceiling(highest: float) -> float:
    """Return a round maximum for a chart's scale, just above `highest`, such as 1,500 for 1,200.

    `nice_ceiling` alone (2,000) can leave over half of the chart empty, and the chart may have only two rows.
    """
    step = nice_ceiling(highest / 5)
    return max(1, ceil(highest / step)) * step
