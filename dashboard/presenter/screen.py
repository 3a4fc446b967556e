"""The whole screen: how high its parts are, and their rows of text.

    header    1 row
    tabs      1 row, except below a slide and on a tiny screen
    page
    caption   1 row with a tour or a notice; 7 with a lesson; more if the words need them
    timeline  1 row, while the display is paused and in a replay
    footer    1 row

The tabs and the footer are Textual's widgets. All other rows are a function of (picture, view, size).
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dashboard.presenter.chrome.footer import caption_rows, timeline_row
from dashboard.presenter.chrome.header import header_row
from dashboard.presenter.chrome.keys import Help, help_page
from dashboard.presenter.pages.cluster.page import cluster_rows
from dashboard.presenter.pages.dlog.page import dlog_page
from dashboard.presenter.pages.groups import group_page
from dashboard.presenter.pages.lab.page import lab_page
from dashboard.presenter.pages.map import Listing, map_page
from dashboard.presenter.pages.messages.page import Traffic, message_page
from dashboard.presenter.pages.node import NodeFiles
from dashboard.presenter.pages.node_panes import node_panes
from dashboard.presenter.pages.ring.page import ring_page
from dashboard.presenter.pages.sql import Answer, sql_page
from dashboard.presenter.pages.wal import WalSight, microscope_page
from dashboard.presenter.text import Row, ascii_row, fit, plain
from dashboard.presenter.view import (
    Page,
    Picture,
    Size,
    View,
)

TABS_FROM: Final = Size(60, 14)
PAGE_ROWS_MIN: Final = 4


class PageInputs(NamedTuple):
    """What a page needs besides frames."""

    help: Help = ()
    node_files: NodeFiles | None = None
    sight: WalSight | None = None
    answer: Answer | None = None
    listing: Listing | None = None
    traffic: Traffic = Traffic()


class Layout(NamedTuple):
    """The height of each part, from the top."""

    header: int
    tabs: int
    page: int
    caption: int
    timeline: int
    footer: int


def layout(view: View, size: Size) -> Layout:
    """Divide the height of a screen among its parts.

    On a low screen, the page keeps `PAGE_ROWS_MIN` rows, and the tabs are the first part to be dropped.
    """
    has_tabs = (
        view.slide is None and size.width >= TABS_FROM.width and size.height >= TABS_FROM.height
    )
    # In the order in which the parts get their rows.
    wanted = {
        "footer": 1,
        "timeline": int(view.mode != "live"),
        "caption": len(caption_rows(view, size.width)),
        "tabs": int(has_tabs),
    }
    heights = {"header": min(1, size.height)}
    for name, rows in wanted.items():
        heights[name] = max(0, min(rows, size.height - sum(heights.values()) - PAGE_ROWS_MIN))
    return Layout(page=size.height - sum(heights.values()), **heights)


def page_rows(picture: Picture, view: View, size: Size, page_inputs: PageInputs) -> tuple[Row, ...]:
    """Return the open page."""
    pages: dict[Page, Callable[[], tuple[Row, ...]]] = {
        "main": lambda: cluster_rows(picture, view, size),
        "lab": lambda: lab_page(picture, view, size),
        "messages": lambda: message_page(picture, view, size, page_inputs.traffic),
        "ring": lambda: ring_page(picture, view, size, page_inputs.traffic),
        "node": lambda: node_panes(picture, view, size, page_inputs.node_files),
        "wal": lambda: microscope_page(picture, view, size, page_inputs.sight),
        "groups": lambda: group_page(picture, view, size),
        "keys": lambda: map_page(picture, view, size, page_inputs.listing),
        "dlog": lambda: dlog_page(picture, view, size),
        "sql": lambda: sql_page(view, size, page_inputs.answer),
        "help": lambda: help_page(page_inputs.help, size, view.scroll, view.search),
    }
    return pages[view.page]()


def compose(
    picture: Picture, view: View, size: Size, page_inputs: PageInputs, heights: Layout | None = None
) -> tuple[Row, ...]:
    """Return the rows of the whole screen. Those of the tabs and the footer are blank, because Textual draws them."""
    heights = heights or layout(view, size)
    width = size.width
    # In the order of the fields of `Layout`.
    sections: Sequence[Sequence[Row]] = (
        [header_row(picture, view, width)],
        [],
        page_rows(picture, view, Size(width, heights.page), page_inputs) if heights.page else [],
        caption_rows(view, width),
        [timeline_row(picture, view, width)],
        [],
    )
    return tuple(
        fit(rows[y] if y < len(rows) else (), width)
        for rows, height in zip(sections, heights, strict=True)
        for y in range(height)
    )


def screen_text(rows: Sequence[Row], *, ascii_only: bool = False) -> str:
    """Return rows as text without colours."""
    return "\n".join(plain(ascii_row(row) if ascii_only else row).rstrip() for row in rows) + "\n"
