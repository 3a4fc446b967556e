"""The table of Raft groups.

`deck` is the controller: the state that all pages share.
"""

from dataclasses import replace
from typing import Final

from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key, PageSpec, up_and_down


def select(deck: Deck, group: int) -> None:
    """Show this group on all pages."""
    deck.view = replace(deck.view, group=group % (deck.frame.groups if deck.frame else 1))


def move(deck: Deck, step: int) -> None:
    """Show another group."""
    select(deck, deck.view.group + step)


_KEYS: Final = (
    *up_and_down("group", move),
    Key("enter", "open", "show the selected group", lambda deck: deck.go_back(), "show"),
)
PAGE: Final = PageSpec(
    "groups",
    "Groups",
    Key("t", "groups", "table of groups", lambda deck: deck.toggle("groups")),
    _KEYS,
    wheel=move,
    has_tab=lambda deck: deck.frame is not None and deck.frame.groups > 1,
)
