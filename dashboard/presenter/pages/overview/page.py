"""The dense overview: every column of the nodes, and below them logs, links, charts and events.

A small screen shows one of the lower panes at a time.
"""

from __future__ import annotations

from typing import Final

from dashboard.presenter.pages.links import link_rows
from dashboard.presenter.pages.overview.charts import chart_rows
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.events import event_rows
from dashboard.presenter.parts.logmap import log_rows
from dashboard.presenter.parts.nodes import brief_rows, is_tiny, node_rows
from dashboard.presenter.text import Row
from dashboard.presenter.view import TABS, Picture, Size, View

WIDE: Final = 100
"""From this width on, panes are side by side and in boxes."""
EVENTS_MIN: Final = 4
CHARTS_MIN: Final = 5
CHARTS_FULL: Final = 12
"""More height would not make the lower panes more readable."""
_PANES: Final = {"logs": log_rows, "links": link_rows, "charts": chart_rows, "events": event_rows}


def overview_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the page in exactly `size`."""
    if picture.frame is None or is_tiny(picture.frame, size):
        return brief_rows(picture, view, size)
    width, height = size
    tab, nodes, is_wide = TABS[view.tab], len(picture.frame.nodes), width >= WIDE
    if view.zoomed:
        return _PANES[tab](picture, view, size)
    table = min(nodes + (4 if is_wide else 3), height - CHARTS_MIN)
    rows = node_rows(picture, view, Size(width, table), boxed=is_wide)
    rest = height - table
    if is_wide and rest >= nodes + 3 + EVENTS_MIN:
        rows += _middle(picture, view, nodes, Size(width, rest - EVENTS_MIN))
    elif rest < CHARTS_MIN + EVENTS_MIN or tab == "events":
        return rows + _PANES[tab](picture, view, Size(width, rest))
    else:
        upper = min(rest - EVENTS_MIN, max(CHARTS_MIN + 2, nodes + 3))
        rows += _PANES[tab](picture, view, Size(width, upper))
    return rows + event_rows(picture, view, Size(width, height - len(rows)))


def _middle(picture: Picture, view: View, nodes: int, room: Size) -> tuple[Row, ...]:
    """Return logs and links side by side, and the charts if they fit too."""
    width, height = room.width, nodes + 3
    left = room.height - height
    if left < CHARTS_MIN and TABS[view.tab] == "charts":
        return chart_rows(picture, view, Size(width, height))
    links = max(34, min(width // 2, 8 + 5 * nodes + (20 if width >= 118 else 0)))
    rows = side_by_side(
        log_rows(picture, view, Size(width - links, height)),
        link_rows(picture, view, Size(links, height)),
    )
    if left < CHARTS_MIN:
        return rows
    # If the events keep two fifths, the charts get an additional line per node.
    full = min(max(height, CHARTS_FULL), left * 3 // 5)
    charts = min(left, max(CHARTS_MIN, min(height, 9), full))
    return rows + chart_rows(picture, view, Size(width, charts))
