"""The laboratory: knobs beside the live figures."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from cluster.knobs.table import KNOBS
from dashboard.presenter.pages.lab.effects import FIGURES, changes_of, charted
from dashboard.presenter.pages.lab.knobs import CONTROLS, POWER, control_at
from dashboard.presenter.pages.lab.page import figure_at, panel_size
from dashboard.presenter.view import Size
from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key, PageSpec, up_and_down
from dashboard.screen.tuning import Tuning


def _select(deck: Deck, control: str) -> None:
    deck.view = replace(deck.view, lab=deck.view.lab._replace(control=control))


def _move(deck: Deck, step: int) -> None:
    _select(deck, CONTROLS[(CONTROLS.index(deck.view.lab.control) + step) % len(CONTROLS)])


def _turn(deck: Deck, direction: int) -> None:
    if deck.view.lab.control != POWER:
        deck.part(Tuning).turn(KNOBS[deck.view.lab.control], direction)


def _edit(deck: Deck) -> None:
    if deck.view.lab.control == POWER:
        deck.part(Tuning).cut_power()
    else:
        deck.part(Tuning).edit(KNOBS[deck.view.lab.control])


def _chart(deck: Deck, figure: int) -> None:
    deck.view = replace(deck.view, lab=deck.view.lab._replace(figure=figure % len(FIGURES)))


def _chart_next(deck: Deck) -> None:
    _chart(deck, charted(deck.view.lab.figure, changes_of(deck.time.events_around[0])) + 1)


def _click(deck: Deck, x: int, y: int, size: Size) -> None:
    if (found := control_at(deck.view, panel_size(size), x, y)) is not None:
        control, part = found
        _select(deck, control)
        if part:
            _turn(deck, part)
        elif part is not None:
            _edit(deck)
    elif (figure := figure_at(size, x, y)) is not None:
        _chart(deck, figure)


_KEYS: Final = (
    *up_and_down("knob", _move),
    Key("left underscore", "turn down", "the knob's previous value", partial(_turn, direction=-1), "less", "act"),
    Key("right plus", "turn up", "the knob's next value", partial(_turn, direction=1), "more", "act"),
    Key("enter", "type value", "type an exact value", _edit, "type", "act"),
    Key("c", "cut power", "cut the power of all nodes, and count the lost writes", lambda deck: deck.part(Tuning).cut_power(), when="act"),
    Key("tab", "chart", "chart the next figure", _chart_next, "chart"),
)  # fmt: skip
_OPENER: Final = Key(
    "K", "lab", "the laboratory: knobs, and their effect", lambda deck: deck.toggle("lab"), "knobs"
)
PAGE: Final = PageSpec("lab", "Lab", _OPENER, _KEYS, wheel=_move, click=_click)
