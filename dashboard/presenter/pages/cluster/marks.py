"""Marks a chart of the last minute with faults, restarts, new leaders and changes of settings.

A cell is one column of the chart. A mark is the symbol of an event, such as ✖, above the cell of its time.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.figures import new_values
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.symbols import event_sign
from dashboard.presenter.parts.throughput import MARKS, recent_events
from dashboard.presenter.text import Span, clip, one_cell
from dashboard.presenter.view import Picture

_WORDS: Final = MARKS | {TUNED: "setting changed"}
_OWN_TEXT: Final = (TUNED, "fault")
"""The kinds of events whose label comes from the event's text, and not from `_WORDS`."""
_LABEL_CELLS_MIN: Final = 8


def marked_events(picture: Picture, group: int, cells: int, step_ms: int) -> dict[int, Event]:
    """Return the events to mark by their cells, the oldest first.

    A failover is shorter than a cell, so an event moves to the left if a newer one has its cell.
    Events of one kind in one cell get one mark.
    """
    by_cell_and_kind: dict[tuple[int, str], list[Event]] = {}
    # The newest event comes first, so the marks are placed from right to left.
    for cell, event in recent_events(picture, cells, step_ms):
        if event.kind in _WORDS and event.group in (None, group):
            by_cell_and_kind.setdefault((cell, event.kind), []).append(event)
    marks = {}
    leftmost_mark = cells
    for (cell, kind), events in by_cell_and_kind.items():
        mark = events[0]
        node_count = len({event.node for event in events})
        if kind not in _OWN_TEXT and node_count > 1:
            mark = replace(mark, node=None, text=f"{node_count} nodes {_WORDS[kind]}")
        leftmost_mark = min(cell, leftmost_mark - 1)
        if leftmost_mark >= 0:
            marks[leftmost_mark] = mark
    return dict(reversed(marks.items()))


def draw_marks(lines: Sequence[list[Span]], marks: dict[int, Event], picture: Picture) -> None:
    """Draw the marks into the chart's `lines` (top line first), in place.

    Each mark gets its symbol in the top line, a dotted line below it, and a label if the cells to its right are
    blank.
    """
    top = lines[0]
    for cell, event in marks.items():
        top[cell] = event_sign(event.kind)
        for line in lines[1:]:
            line[cell] = ("┊", "dim") if line[cell][0] == " " else line[cell]
    labels: list[str] = []
    for cell, event in marks.items():
        labels.append(_label(event, picture))
        if cell + 1 in marks:  # adjacent marks share their words
            continue
        text_to_the_right = "".join(sign for sign, _ in top[cell + 1 :])
        if (
            room := len(text_to_the_right) - len(text_to_the_right.lstrip()) - 1
        ) >= _LABEL_CELLS_MIN:
            words = clip(f" {one_cell(', '.join(labels))}", room)
            style = "mark" if event.kind == TUNED else "text"
            top[cell + 1 : cell + 1 + len(words)] = [(sign, style) for sign in words]
        labels = []


def _label(event: Event, picture: Picture) -> str:
    """Return the words beside an event's mark, such as "n2 killed"."""
    if event.kind == TUNED:
        return new_values(event.text)
    if event.kind in _OWN_TEXT or event.node is None:
        return event.text
    return f"{picture.names(event.node)} {_WORDS[event.kind]}"


def legend(marks: dict[int, Event], room: int) -> str:
    """Return the legend of the marks: "✖ killed ▲ elected". To fit `room` cells, it drops the oldest kinds first."""
    kinds = dict.fromkeys(event.kind for event in reversed(marks.values()))
    parts = [f"{event_sign(kind)[0]} {_WORDS[kind]}" for kind in kinds]
    while len(" ".join(parts)) > room and parts:
        parts.pop()
    return " ".join(reversed(parts))
