"""The page that opens from a node's row: a line that names its panes, the table of nodes, and one pane."""

from typing import Final

from dashboard.presenter.pages.links import link_page
from dashboard.presenter.pages.node import NodeFiles, node_page
from dashboard.presenter.pages.overview.page import overview_rows, table_height, table_of_nodes
from dashboard.presenter.text import Row, Span, fit, width_of
from dashboard.presenter.view import TABS, Picture, Scrolled, Size, View

PANE_ROWS_MIN: Final = 18
"""The details and the links have the table above them only if they keep this height."""
_KEYS: Final = {"details": "N", "links": "o", "overview": "O"}


def node_panes(
    picture: Picture, view: View, size: Size, node_files: NodeFiles | None
) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the bar of pane names, the table of nodes if there is room, and the open pane."""
    node_label, panes = _pane_bar(picture.names(view.selected), view)
    rows: tuple[Row, ...] = (
        fit([node_label, *(span for pane in panes for span in pane)], size.width),
    )
    rest = Size(size.width, size.height - 1)
    if rest.height < 2:  # a box needs two rows, so leave out the bar
        rows = ()
        rest = size
    if view.pane == "overview":  # it has its own table of nodes
        return rows + overview_rows(picture, view, rest)
    nodes_height = table_height(picture, size.width)
    if rest.height - nodes_height >= PANE_ROWS_MIN and not view.zoomed:
        rows += table_of_nodes(picture, view, Size(size.width, nodes_height))
        rest = Size(size.width, rest.height - nodes_height)
    if view.pane == "links":
        return rows + link_page(picture, view, rest)
    details = node_page(picture, view, rest, node_files)
    # Joining rows gives a plain tuple, so pass on the count of hidden rows for the scroll bar.
    return Scrolled(rows + details, details.hidden if isinstance(details, Scrolled) else 0)


def pane_at(name: str, view: View, x: int) -> int | None:
    """Return the index in `TABS` of the pane whose name is at column `x` of the first row; None if there is none.

    `name` is the selected node's name, with which that row begins.
    """
    node_label, panes = _pane_bar(name, view)
    x -= width_of([node_label])
    for index, pane in enumerate(panes):
        if 0 <= x < width_of(pane):
            return index
        x -= width_of(pane)
    return None


def _pane_bar(name: str, view: View) -> tuple[Span, list[Row]]:
    """Return the parts of the first row: the node's name, and each pane's key and name."""
    panes: list[Row] = []
    for pane in TABS:
        key_style, name_style = (
            ("key2 selected", "title selected") if pane == view.pane else ("key2", "dim")
        )
        panes.append(((f" {_KEYS[pane]}", key_style), (f" {pane} ", name_style)))
    return (f" Node {name:<3} ", "title"), panes
