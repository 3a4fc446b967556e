"""The laboratory: knobs beside the live metrics.

A knob is a setting of the running cluster. `deck` is the controller: the state that all pages share.
A control is a knob, or the button `POWER`, which cuts the power. A figure is a metric, given by its index in
`ALL_FIGURES`. A sweep measures the metrics at several values of a knob.
"""

import re
from dataclasses import replace
from functools import partial
from typing import Final

from cluster.emulator.knobs.table import KNOBS
from dashboard.presenter.pages.lab.effects import changes_of, charted, listed
from dashboard.presenter.pages.lab.knobs import POWER, control_at, controls, selected
from dashboard.presenter.pages.lab.page import figure_at, panel_size
from dashboard.presenter.pages.lab.sweep import measured_figures, swept_figure
from dashboard.presenter.view import Size
from dashboard.screen import log_verbs, sweeps
from dashboard.screen.deck import Deck
from dashboard.screen.keys import Key, PageSpec, up_and_down
from dashboard.screen.tuning import Tuning


def _select(deck: Deck, control: str) -> None:
    """Put the cursor on a knob or button."""
    deck.view = replace(deck.view, lab=deck.view.lab._replace(control=control))


def _move(deck: Deck, step: int) -> None:
    """Move the cursor through the knobs, wrapping around at the ends."""
    shown = controls(deck.frame)
    _select(deck, shown[(shown.index(selected(deck.frame, deck.view)) + step) % len(shown)])


def _turn(deck: Deck, direction: int) -> None:
    """Turn the selected knob to its previous (-1) or next (1) value."""
    control = selected(deck.frame, deck.view)
    # If the user's knob is hidden now, `selected` returns another one. Do not turn that in place of a hardware knob.
    wanted = deck.view.lab.control
    if wanted != control and wanted in KNOBS and KNOBS[wanted].part == "hardware":
        deck.say("that knob is gone with its hardware; to get it back, type :hardware")
    elif control != POWER:
        deck.part(Tuning).turn(KNOBS[control], direction)


def _edit(deck: Deck) -> None:
    """Press the selected button, or edit the selected knob's value."""
    if (control := selected(deck.frame, deck.view)) == POWER:
        deck.part(Tuning).cut_power()
    else:
        deck.part(Tuning).edit(KNOBS[control])


def _chart(deck: Deck, figure: int | None) -> None:
    """Chart the metric with this index; None restores the default."""
    deck.view = replace(deck.view, lab=deck.view.lab._replace(figure=figure))


def _chart_next(deck: Deck) -> None:
    """Chart the next metric, wrapping around. During a sweep, only the metrics that it measures count.

    While the load writes records to a distributed log, the view of the disks (None) follows the last metric.
    """
    frame = deck.frame
    view = deck.view
    changes = changes_of(deck.time.events_around[0])  # the knob changes up to the shown time
    figures: tuple[int | None, ...] = listed(frame, changes)
    shown: int | None = charted(view.lab.figure, changes)
    if frame and frame.sweep:
        figures = measured_figures(frame.sweep)
        shown = swept_figure(frame.sweep, view)
    elif frame and frame.knobs and frame.knobs.writes_records:
        figures = (*figures, None)
        shown = view.lab.figure
    next_index = (figures.index(shown) + 1) % len(figures) if shown in figures else 0
    _chart(deck, figures[next_index])


def _click(deck: Deck, x: int, y: int, size: Size) -> None:
    """Handle a click: select, turn or edit a knob, or choose the metric to chart."""
    if (found := control_at(deck.view, panel_size(size, deck.frame), x, y, deck.frame)) is not None:
        # `direction` is -1 or 1 on an arrow, 0 on the value, and None on the label.
        control, direction = found
        _select(deck, control)
        if direction == 0:
            _edit(deck)
        elif direction is not None:
            _turn(deck, direction)
    elif deck.frame and deck.frame.sweep:
        _chart_next(deck)
    elif (row := figure_at(size, x, y)) is not None:
        # The listed metrics depend on the knob changes up to the shown time.
        figures = listed(deck.frame, changes_of(deck.time.events_around[0]))
        _chart(deck, figures[row] if row < len(figures) else None)


def typed_key(typed: str) -> Key | None:
    """Return the command for a palette line with arguments, such as "split 0" or "sweep nodes=3,5"; else None."""
    text = " ".join(typed.split())
    # Also accept the command line's spelling of a sweep.
    verb, _, rest = re.sub(r"^tune --sweep[ =]", "sweep ", text).partition(" ")
    key = next((key for key in _KEYS if key.command == verb.lower()), None)
    # Text that begins the name of a longer command is not a command with arguments.
    if key is None or not rest or any(other.command.startswith(text.lower()) for other in _KEYS):
        return None
    if key.command in log_verbs.HELP:
        return replace(key, run=lambda deck: log_verbs.run(deck, key.command, rest))
    if key.command == "sweep":
        return replace(key, run=lambda deck: sweeps.sweep(deck, rest))
    return None


_KEYS: Final = (
    *up_and_down("knob", _move),
    Key("left underscore", "turn down", "the knob's previous value", partial(_turn, direction=-1), "less", "act"),
    Key("right plus", "turn up", "the knob's next value", partial(_turn, direction=1), "more", "act"),
    Key("enter", "type value", "type an exact value", _edit, "type", "act"),
    Key("c", "cut power", "cut the power of all nodes, and count the lost writes", lambda deck: deck.part(Tuning).cut_power(), when="act"),
    *sweeps.KEYS,
    *log_verbs.KEYS,
    Key("tab", "chart", "chart the next metric", _chart_next, "chart"),
)  # fmt: skip
_OPENER: Final = Key(
    "K",
    "lab",
    "the laboratory: knobs, and their effect",
    lambda deck: deck.toggle("lab"),
    "laboratory",
)
PAGE: Final = PageSpec("lab", "Laboratory", _OPENER, _KEYS, wheel=_move, click=_click)
