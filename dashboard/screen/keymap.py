"""All pages in the order of their tabs, and the keys that work on every page.

`deck` is the controller: the state that all pages share.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Final

from cluster.emulator.status.symbols import why_leader_unknown
from dashboard.presenter.view import Page
from dashboard.screen import faults, pace, time_travel, tuning
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Palette
from dashboard.screen.keys import Key, PageSpec, move_node, up_and_down
from dashboard.screen.pages import (
    cluster,
    dlog,
    groups,
    lab,
    messages,
    node,
    ring,
    sql,
    wal,
)
from dashboard.screen.pages import help as help_page
from dashboard.screen.pages import map as map_page
from dashboard.screen.time_travel import TimeTravel

PAGES: Final[dict[Page, PageSpec]] = {
    module.PAGE.name: module.PAGE
    for module in (cluster, lab, messages, ring, node, wal, groups, map_page, dlog, sql, help_page)
}


def _select_leader(deck: Deck) -> None:
    """Select the leader of the shown group, or say why there is none."""
    if deck.leader is None:
        why = deck.frame and why_leader_unknown(deck.frame, deck.view.group)
        deck.say(why or "there is no leader to select")
    else:
        deck.select(deck.leader)


def _open_palette(deck: Deck) -> None:
    """Open the command palette for the selected node."""
    deck.dialog = Palette(deck.view.selected)


def _turn_slide(deck: Deck, step: int) -> None:
    """Move by `step` slides, and show the cluster as it was at that slide. After the last slide, leave."""
    assert deck.slides is not None
    if step > 0:
        # Save the picture for going back, because the next slide may replace the cluster.
        deck.part(TimeTravel).keep_present()
    moment = deck.slides.turn(step)  # None if the slide shows the present
    deck.view = replace(deck.view, notice="")
    if (slide := deck.view.slide) and slide.page != "main" and not deck.view.shows(slide.page):
        deck.turn_to(slide.page)  # the slide's text is about that page
    if deck.slides.is_finished:
        deck.requests.append("leave")
    elif moment is None:
        deck.part(TimeTravel).to_present()
    else:
        deck.part(TimeTravel).recall(moment)


def go_to_slide(deck: Deck, number: int) -> None:
    """Show a slide of the lesson."""
    assert deck.slides is not None
    deck.slides.go_to(number)
    _turn_slide(deck, 0)  # shows the slide without moving on


def _list_slides(deck: Deck) -> None:
    """Open the palette with the list of slides."""
    deck.dialog = Palette(deck.view.selected, "slide ")


_TOUR: Final = (
    Key("n", "tour next", "tour: the next step now", lambda deck: deck.tour.go_on() if deck.tour else None, "next", "demo"),
    Key("p", "tour pause", "tour: pause or resume", lambda deck: deck.tour.pause() if deck.tour else None, "pause tour", "demo"),
    Key("n pagedown", "slide next", "lesson: the next slide", partial(_turn_slide, step=1), "next", "lesson"),
    Key("b pageup", "slide back", "lesson: the previous slide", partial(_turn_slide, step=-1), "previous", "lesson"),
    Key("J", "slides", "lesson: list the slides, and jump to one", _list_slides, "slides", "lesson"),
    Key("right down", "slide next", "lesson: the next slide, except on a page that you opened", partial(_turn_slide, step=1), when="slide"),
    Key("left up", "slide back", "lesson: the previous slide, except on a page that you opened", partial(_turn_slide, step=-1), when="slide"),
)  # fmt: skip
_LOOK: Final = (
    Key("escape backspace", "back", "back to the cluster", lambda deck: deck.go_back(), "back"),
    Key("colon", "palette", "any command, by its name", _open_palette, "commands"),
    *up_and_down("node", move_node),
    *cluster.EVENT_KEYS,
    Key("l", "leader", "select the leader", _select_leader),
    Key("comma", "previous group", "previous group", partial(groups.move, step=-1)),
    Key("full_stop", "next group", "next group", partial(groups.move, step=1)),
)
_SCREEN: Final = (
    Key("L", "large", "the ring and the logs for a projector, and back", lambda deck: deck.toggle_large(), "projector"),
    Key("T", "theme", "dark, light", lambda deck: deck.requests.append("theme")),
    Key("S", "screenshot", "write the screen to an SVG file", lambda deck: deck.requests.append("screenshot"), "screenshot"),
    Key("", "export scenario", "save this run as a test", lambda deck: deck.requests.append("scenario")),
    Key("ctrl+l", "redraw", "paint the whole screen again", lambda deck: deck.requests.append("redraw")),
    Key("ctrl+z", "suspend", "suspend to the shell; fg comes back", lambda deck: deck.requests.append("suspend")),
    Key("q ctrl+c ctrl+q", "leave", "leave the dashboard", lambda deck: deck.leave(), "quit"),
)  # fmt: skip
COMMON: Final = {
    "Tour": _TOUR,
    "Load": tuning.KEYS,
    "Faults": faults.KEYS,
    "Look": _LOOK,
    "Pages": tuple(
        key
        for page in PAGES.values()
        for key in (node.OPENERS if page is node.PAGE else [page.opener])
    ),
    "Time": time_travel.KEYS,
    "Speed": pace.KEYS,
    "Screen": _SCREEN,
}
"""By section of the help."""
KEYS: Final = tuple(
    key for keys in (*COMMON.values(), *(page.keys for page in PAGES.values())) for key in keys
)


@cache
def sections_on(page: Page, features: frozenset[str]) -> Mapping[str, tuple[Key, ...]]:
    """Return the commands that a page has, by section of the help. `features` are those of `Deck.features`.

    If two commands have the same keyboard key, the earlier section gets it: the tour, then the page, then the common
    ones. Commands that change the cluster ("act") are always included, so that a read-only dashboard can say why it
    refuses them.
    """
    found: dict[str, tuple[Key, ...]] = {}
    taken: set[str] = set()
    for section, keys in {"Tour": _TOUR, PAGES[page].title: PAGES[page].keys, **COMMON}.items():
        found[section] = tuple(
            replace(key, keys=" ".join(name for name in key.names if name not in taken))
            for key in keys
            if key.when in {"", "act", *features}
        )
        taken.update(name for key in found[section] for name in key.names)
    return found
