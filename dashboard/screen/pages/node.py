"""The page of one node, with three panes: its details, its links, and the overview.

It has no tab, because it opens from the node's row.

`deck` is the controller: the state that all pages share.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from dashboard.presenter.pages.node_panes import pane_at
from dashboard.presenter.screen import PageInputs
from dashboard.presenter.view import TABS, Size
from dashboard.screen.deck import Deck
from dashboard.screen.file_reader import FileReader
from dashboard.screen.keys import Key, PageSpec, move_node, paging, scroll
from dashboard.sources.node_files import read_node_files


def _reader(data_dir: Path) -> FileReader:
    """Return the reader of the selected node's files, threads and output."""

    def job(deck: Deck) -> Callable[[], PageInputs]:
        """Return the function that reads the files of the node that is selected now. It runs in another thread."""
        node = deck.view.selected
        node_frame = deck.frame.node(node) if deck.frame else None
        # A node on another host gets no pid, because only local processes have readable threads.
        pid = node_frame.process.pid if node_frame and not node_frame.process.host else None
        return lambda: PageInputs(node_files=read_node_files(node, pid, data_dir))

    return FileReader(job)


def _show(deck: Deck, index: int) -> None:
    """Show the pane with this index, from its top."""
    deck.view = replace(deck.view, tab=index % len(TABS), scroll=0)


def _next_pane(deck: Deck) -> None:
    """Show the next pane. From another page, open the overview."""
    if deck.view.page == "node":
        _show(deck, deck.view.tab + 1)
    else:
        deck.turn_to("overview")


def _zoom(deck: Deck) -> None:
    """Hide or show the table of nodes above the pane. From another page, open the overview first."""
    if deck.view.page != "node":
        deck.turn_to("overview")
    deck.view = replace(deck.view, zoomed=not deck.view.zoomed)


def _turn_peer(deck: Deck, step: int) -> None:
    """Open the pane of links. If it is already open, select the next (1) or previous (-1) peer."""
    view = deck.view
    # A node has no link to itself, so the selected node is skipped here and below.
    peer = deck.neighbour(view.selected, 1) if view.peer == view.selected else view.peer
    if view.pane == "links":
        peer = deck.neighbour(peer, step)
        if peer == view.selected:
            peer = deck.neighbour(peer, step)
    deck.view = replace(view.turned_to("link"), peer=peer)


def _wheel(deck: Deck, step: int) -> None:
    """Let the mouse wheel select a peer among the links, or a node in the overview."""
    if deck.view.pane == "links":
        _turn_peer(deck, step)
    elif deck.view.pane == "overview":
        move_node(deck, step)


def _click(deck: Deck, x: int, y: int, _: Size) -> None:
    """Show the pane whose name in the first row was clicked."""
    if y == 0 and (index := pane_at(deck.names(deck.view.selected), deck.view, x)) is not None:
        _show(deck, index)


NEXT_PANE: Final = Key("tab", "tab", "the next pane of the node's page", _next_pane, "pane")
ZOOM: Final = Key("z", "zoom", "the node's pane without the table of nodes, and back", _zoom)
OPENERS: Final = (
    Key("N", "node", "the selected node: process, timers, log and peers", lambda deck: deck.toggle("node")),
    Key("o", "link", "the selected node: its links", lambda deck: deck.toggle("link")),
    Key("O", "overview", "the selected node among all: logs, charts and events", lambda deck: deck.toggle("overview")),
)  # fmt: skip
_KEYS: Final = (
    NEXT_PANE,
    ZOOM,
    Key("left", "previous peer", "the link to the previous peer", partial(_turn_peer, step=-1)),
    Key("right", "next peer", "the link to the next peer", partial(_turn_peer, step=1)),
    *paging(scroll),
)
PAGE: Final = PageSpec(
    "node", "Node", OPENERS[0], _KEYS, _reader, _wheel, _click, has_tab=lambda _: False
)
