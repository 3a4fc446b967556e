"""The overview, a pane of a node's page: every column of the nodes, and below them logs, charts and events."""

from typing import Final

from dashboard.presenter.pages.overview.charts import chart_rows
from dashboard.presenter.parts.events import event_rows
from dashboard.presenter.parts.logmap import log_rows
from dashboard.presenter.parts.nodes import brief_rows, is_tiny, node_rows
from dashboard.presenter.text import Row
from dashboard.presenter.view import Picture, Size, View

WIDE: Final = 100
"""From this width on, the table is in a box."""
EVENTS_MIN: Final = 4
CHARTS_MIN: Final = 5
CHARTS_FULL: Final = 12
"""More height would not make the charts more readable."""


def table_height(picture: Picture, width: int) -> int:
    """Return the rows that the table needs for all nodes."""
    if picture.frame is None:
        return 0
    # Two rows of column titles, and either the two edges of a box or one line above the table.
    title_and_frame_rows = 4 if width >= WIDE else 3
    return len(picture.frame.nodes) + title_and_frame_rows


def table_of_nodes(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the table with every column that fits."""
    return node_rows(picture, view, size, boxed=size.width >= WIDE)


def overview_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the pane in exactly `size`: from the top, the table of nodes, the logs, the charts and the events.

    The charts keep `CHARTS_MIN` rows, at the cost of the logs and then of the table. The events get only rows that
    the charts do not need.
    """
    if picture.frame is None or is_tiny(picture.frame, size):
        return brief_rows(picture, view, size)
    width, height = size
    table_lines = 0 if view.zoomed else min(table_height(picture, width), height - CHARTS_MIN)
    # A row for each node, the row of indexes, and the box's two edges.
    log_lines = len(picture.frame.nodes) + 3
    if height - table_lines - log_lines < CHARTS_MIN:
        log_lines = 0
    free_lines = height - table_lines - log_lines
    event_lines = free_lines - CHARTS_FULL if free_lines >= CHARTS_FULL + EVENTS_MIN else 0
    sections = (
        (table_of_nodes, table_lines),
        (log_rows, log_lines),
        (chart_rows, free_lines - event_lines),
        (event_rows, event_lines),
    )
    return tuple(
        row for draw, rows in sections if rows for row in draw(picture, view, Size(width, rows))
    )
