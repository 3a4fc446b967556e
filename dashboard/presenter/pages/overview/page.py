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
    title_and_frame_rows = 4 if width >= WIDE else 3
    return len(picture.frame.nodes) + title_and_frame_rows


def table_of_nodes(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the table with every column that fits."""
    return node_rows(picture, view, size, boxed=size.width >= WIDE)


def overview_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the pane in exactly `size`. The charts get their room first, then the logs, then the events."""
    if picture.frame is None or is_tiny(picture.frame, size):
        return brief_rows(picture, view, size)
    width, height = size
    table = 0 if view.zoomed else min(table_height(picture, width), height - CHARTS_MIN)
    logs = len(picture.frame.nodes) + 3
    if height - table - logs < CHARTS_MIN:
        logs = 0
    charts = height - table - logs
    events = charts - CHARTS_FULL if charts >= CHARTS_FULL + EVENTS_MIN else 0
    sections = (
        (table_of_nodes, table),
        (log_rows, logs),
        (chart_rows, charts - events),
        (event_rows, events),
    )
    return tuple(
        row for draw, rows in sections if rows for row in draw(picture, view, Size(width, rows))
    )
