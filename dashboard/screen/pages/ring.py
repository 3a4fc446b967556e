"""The ring page: the ring and the logs. It has the speed control, and those keys of the page of messages that need no selected line.

`deck` is the controller: the state that all pages share.
"""

from dataclasses import replace
from typing import Final

from dashboard.presenter.pages.ring.page import node_at
from dashboard.presenter.view import Size
from dashboard.screen import pace
from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key, PageSpec, move_node
from dashboard.screen.pages import messages

_SHARED: Final = ("back", "hold network", "deliver", "time out", "write", "only")
"""The commands of the page of messages that also work on this page."""
_IN_FOOTER: Final = ("back", "write")
"""The shared commands that the footer shows. The rest of the footer is needed for the keys of faults."""


def _click(deck: Deck, x: int, y: int, size: Size) -> None:
    """Select the node whose box or log was clicked."""
    if deck.frame and (node := node_at(deck.frame, deck.view, size, x, y)):
        deck.select(node)


PAGE: Final = PageSpec(
    "ring",
    "Ring",
    Key(
        "R",
        "ring",
        "the ring: nodes, links and messages, and the logs beside them",
        lambda deck: deck.toggle("ring"),
    ),
    (
        *(replace(key, footer=key.command) for key in pace.KEYS),
        *(
            key if key.command in _IN_FOOTER else replace(key, footer="")
            for key in messages.PAGE.keys
            if key.command in _SHARED
        ),
    ),
    wheel=move_node,
    click=_click,
)
