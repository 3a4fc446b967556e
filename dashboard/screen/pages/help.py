"""The help, which explains the page from which it was opened.

`deck` is the controller: the state that all pages share.
"""

from dataclasses import replace
from functools import partial
from typing import Final

from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.keys import Key, PageSpec, paging, scroll, up_and_down


def _toggle(deck: Deck) -> None:
    """Open the help for the present page, or return from the help to that page."""
    view = deck.view
    if view.page == "help":
        deck.view = replace(view, page=view.helped, scroll=0, search="")
    else:
        deck.view = replace(view, helped=view.page, explained=deck.explain(), search="")
        deck.turn_to("help")


def _search(deck: Deck, words: str) -> None:
    """Show only the lines of the help that contain the words."""
    deck.view = replace(deck.view, search=words, scroll=0)


def _ask(deck: Deck) -> None:
    """Ask what to search for."""
    deck.dialog = Prompt("Search the help", deck.view.search, partial(_search, deck), "fsync")


def _back(deck: Deck) -> None:
    """Clear the search, or else close the help."""
    if deck.view.search:
        _search(deck, "")
    else:
        _toggle(deck)


_KEYS: Final = (
    Key("escape backspace", "back", "clear the search, then back to the page", _back, "back"),
    Key("slash", "search", "search the words, signs and keys of all pages", _ask, "search"),
    *up_and_down("line", scroll),
    *paging(scroll),
)
PAGE: Final = PageSpec(
    "help",
    "Help",
    Key("question_mark", "help", "words, signs and keys of this screen, and back", _toggle, "help"),
    _KEYS,
    has_tab=lambda _: False,
)
