"""The first screen, with its list of events.

`deck` is the controller: the state that all pages share. `view.listing` is true while the list of events is open.
"""

from dataclasses import replace
from typing import Final

from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Prompt
from dashboard.screen.keys import Key, PageSpec, move_node, paging, up_and_down
from dashboard.screen.pages import node
from dashboard.screen.time_travel import TimeTravel


def move(deck: Deck, step: int) -> None:
    """Select another event while their list is open, or else another node."""
    if deck.view.listing:
        _move_event(deck, step)
    else:
        move_node(deck, step)


def _move_event(deck: Deck, step: int) -> None:
    """Select another event, if their list is open."""
    if deck.view.listing:
        deck.view = deck.events.moved(deck.view, step)


def _open(deck: Deck) -> None:
    """Open the selected node's page, or in the list of events, go to the selected event."""
    if not deck.view.listing:
        deck.turn_to("node")
    elif (event := deck.events.chosen(deck.view)) is not None:
        deck.part(TimeTravel).to_event(event)


def _choose_event(deck: Deck) -> None:
    """Open the list of events, or close it."""
    if deck.view.listing:
        deck.view = deck.events.left(deck.view)
    elif (opened := deck.events.opened(deck.view)) is None:
        deck.say("there is no event to choose")
    else:
        deck.view = opened
        deck.turn_to("main")


def _filter(deck: Deck) -> None:
    """Ask for the words by which the events are filtered."""

    def entered(words: str) -> None:
        deck.view = replace(deck.view, filter=words)
        deck.turn_to("main")

    deck.dialog = Prompt("Events with these words", deck.view.filter, entered, "n2 leader")


def _back(deck: Deck) -> None:
    """Close the list of events, or else clear their filter."""
    if deck.view.listing:
        deck.view = deck.events.left(deck.view)
    elif deck.view.filter:
        deck.view = replace(deck.view, filter="")


EVENT_KEYS: Final = (
    Key("v", "choose event", "list the events: j k, enter goes there", _choose_event),
    Key("slash", "filter", "only events with these words", _filter),
)
"""They work on every page, and lead to this one."""
KEYS: Final = (
    *up_and_down("node or event", move),
    *paging(_move_event),
    Key("enter", "open", "open the node; go to the chosen event", _open, "node"),
    replace(node.NEXT_PANE, footer=""),
    replace(node.ZOOM, footer=""),
    Key("escape backspace", "back", "leave the list, then clear the filter", _back),
)
_OPENER: Final = Key("C", "cluster", "the first screen", lambda deck: deck.turn_to("main"))
PAGE: Final = PageSpec("main", "Cluster", _OPENER, KEYS, wheel=move)
