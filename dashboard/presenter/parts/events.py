"""The event list: what happened, who caused it, and what followed.

A pane has room for a few events. It takes the last failover first (`_failover`), and then the newest others.

An event's `step` is the step of a scenario that caused it, and its `effect` is a measured result.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final

from cluster.emulator.status.events import Event
from cluster.emulator.status.narrator import clock_text
from cluster.emulator.status.symbols import FAULTS, event_sign
from dashboard.presenter.text import (
    Row,
    Span,
    box,
    cells,
    first_shown,
    fit,
    highlighted,
    padded,
    plain,
    width_of,
    wrapped,
)
from dashboard.presenter.view import Picture, Size, UndoStep, View

STEP_CELLS: Final = 19
"""The longest name of a step of the demo's tour: 3/6 pause followers."""
INDENT: Final = 12
"""The time and the sign."""
STEP_SLACK_MS: Final = 250
"""The event of a verb may be this much earlier than the key on our clock, or later than its answer."""
FAILOVER_MS: Final = 60_000
"""For this time, later events leave a fault and its election on the screen. The charts show as much."""
_OF_ELECTION: Final = ("refused", "repaired")
"""Refused votes and log repairs. However late they come, they do not push a failover off the screen."""
_DETAIL: Final = re.compile(r" \((observed|signal SIGKILL|exit 0 \(clean\)|pid [^)]*)\)$")
_EXIT: Final = re.compile(r"exit -?\d+")
"""An effect that repeats the text of its event."""


def cause_of(event: Event, steps: Sequence[UndoStep], actor: str = "you") -> str:
    """Name who caused an event: a step of a scenario, "system", or a user.

    `steps` are the actions taken on this screen. One that matches the event's time and node names the cause, with the
    keys that were pressed. Any other user's event is attributed to `actor`.
    """
    if event.step:
        return event.by
    if event.cause == "system":
        return "system"
    for step in reversed(steps):
        near = step.start_ms - STEP_SLACK_MS <= event.unix_ms <= step.end_ms + STEP_SLACK_MS
        if near and event.node in step.nodes:
            return step.cause
    return actor


def filtered(events: Sequence[Event], words: str) -> list[Event]:
    """Return the events whose text or kind contains every word."""
    wanted = words.lower().split()
    return [
        event
        for event in events
        if all(word in f"{event.kind} {event.topic} {event.text}".lower() for word in wanted)
    ]


def event_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the box of events in exactly `size`: the newest up to the shown time, or those around the selected one."""
    inner = size.inner_width
    room = max(0, size.inner_height)
    events = filtered(picture.events, view.filter)
    title: list[Span] = [("Events", "title")]
    if view.filter:
        title.append((f" with {view.filter!r}", "text"))
    if view.chosen is not None:
        rows, note = _list(events, picture, view, Size(inner, room))
    else:
        rows, shown = newest_event_rows(picture, view, Size(inner, room))
        note = f"{shown} of {len(events)}"
    if not rows:
        rows = [fit([(" nothing has happened yet", "dim")], inner)]
    return box(title, rows, size.width, size.height, note)


def news_rows(picture: Picture, view: View, size: Size) -> tuple[Row, ...]:
    """Return the last events as short sentences, in a box of exactly `size`.

    Refused votes are left out once their election is decided, and so are health events of a finished catch-up. While
    an event is selected, a filter is set or a lesson runs, the detailed `event_rows` are returned instead.
    """
    if view.chosen is not None or view.filter or view.slide or not picture.events:
        return event_rows(picture, view, size)
    news: list[Event] = []
    # The groups that have elected a leader after the event in hand. An event without a group counts as group 0.
    decided: set[int] = set()
    for event in reversed(picture.events):
        if event.kind == "leader":
            decided.add(event.group or 0)
        is_decided = event.kind == "refused" and (event.group or 0) in decided
        if not is_decided and not _is_of_finished_catch_up(event, picture):
            news.append(event)
    inner = Size(size.width - 3, size.inner_height)
    rows, _ = _fitted(news, view.group, lambda event: _sentence(event, picture, inner.width), inner)
    return box([("Events", "title")], rows, size.width, size.height, "v: details")


def _failover(newest_first: Sequence[Event], group: int) -> list[Event]:
    """Return the events of the last failover, newest first: its faults, and the election that followed them.

    If the user has acted since, the newest event is put in front, because it shows the action's
    effect.
    """
    events = [event for event in newest_first if event.kind not in _OF_ELECTION]
    found: list[Event] = []
    has_acted = False
    for event in events:
        if event.unix_ms < events[0].unix_ms - FAILOVER_MS:
            break
        if event.kind in FAULTS:
            found.append(event)
        elif event.kind == "leader" and event.group in (None, group):
            # An election before the faults belongs to an earlier failover.
            if found and found[-1].kind in FAULTS:
                break
            found = found or [event]  # keep only the newest election
        if not found and event.cause == "user":
            has_acted = True
    return [events[0], *found] if has_acted else found


def _fitted(
    newest_first: Sequence[Event], group: int, draw: Callable[[Event], list[Row]], size: Size
) -> tuple[list[Row], int]:
    """Choose the events that fit into `size`. Return their rows, oldest first, and the number of these events.

    The events of the last failover come first, and may be cut so that each has a row. Other events follow, newest
    first, as long as they fit whole.
    """
    failover = _failover(newest_first, group) or newest_first[:1]
    spare = max(0, size.height - len(failover))
    shown: dict[Event, list[Row]] = {}
    for event in failover[: max(0, size.height)]:
        shown[event] = _cut(draw(event), 1 + spare, size.width)
        spare -= len(shown[event]) - 1
    for event in (event for event in newest_first if event not in shown):
        if len(rows := draw(event)) > spare:
            break
        shown[event] = rows
        spare = spare - len(rows)
    in_order = sorted(shown, key=newest_first.index, reverse=True)
    return [row for event in in_order for row in shown[event]], len(shown)


def _cut(rows: list[Row], height: int, width: int) -> list[Row]:
    """Keep at most `height` rows. If rows are dropped, the last one ends with an ellipsis."""
    if len(rows) <= height:
        return rows
    # Leave two cells for the ellipsis, and add none if `fit` has just added one.
    kept = fit(rows[height - 1], min(width_of(rows[height - 1]), width - 2))
    last = fit([*kept, (" …" if plain(kept)[-1:] != "…" else "", "dim")], width)
    return [*rows[: height - 1], last]


def _is_of_finished_catch_up(event: Event, picture: Picture) -> bool:
    """Tell whether an event reports a node's health during a catch-up that has since ended well."""
    if (frame := picture.frame) is None or event.kind not in ("hindered", "healed"):
        return False
    catch_up = next(
        (node_frame.way_back for node_frame in frame.nodes if node_frame.node == event.node), None
    )
    # An "obstacle" is anything that still keeps the node from voting or storing entries.
    if catch_up is None or not catch_up.is_over or frame.obstacle(catch_up.node):
        return False
    return 0 <= event.unix_ms - catch_up.began_unix_ms <= 1000 * catch_up.seconds + STEP_SLACK_MS


def _age_text(seconds: int) -> str:
    """Format an age in the largest unit of which it has at least two."""
    if seconds < 2 * 60:
        return f"{seconds} s"
    if seconds < 2 * 3_600:
        return f"{seconds // 60} min"
    return f"{seconds // 3_600} h"


def _sentence(event: Event, picture: Picture, width: int) -> list[Row]:
    """Return an event as a sentence after its age, with its first effect and as many more as fit on the line."""
    seconds = max(0, max(picture.now_ms, picture.clock_ms) - event.unix_ms) // 1000
    age = _age_text(seconds)
    sign, style = event_sign(event.kind)
    style = "warn" if style == "bad" else style  # inverse colours are for what is broken now
    is_important = event.kind in FAULTS or event.kind == "leader"
    sign = " " if style in ("starting", "text") else sign  # routine events get no sign
    row = [(f"{age:>7} ago ", "dim"), (f"{sign} ", style)]
    row.append((_DETAIL.sub("", event.text), style if is_important else "text"))
    if event.cause == "user" and not event.step:
        row.append((f" by {cause_of(event, picture.steps, picture.actor)}", "text"))
    effects = [text for text in event.effect.split(" · ") if text and not _EXIT.fullmatch(text)]
    for index, effect in enumerate(effects):
        if index and width_of(row) + cells(effect) + 2 > width:
            break
        row.append((f"{',' if index else ':'} {effect}", "dim"))
    return wrapped(row, width, INDENT + 2)


def newest_event_rows(picture: Picture, view: View, size: Size) -> tuple[list[Row], int]:
    """Return the rows of the last failover and of the newest events that fit, and the number of these events."""
    events = filtered(picture.events, view.filter)[::-1]
    return _fitted(events, view.group, lambda event: _rows(event, picture, size.width), size)


def _list(events: list[Event], picture: Picture, view: View, size: Size) -> tuple[list[Row], str]:
    """Return the rows around the selected event, and the note for the box's edge.

    Events after the shown time are dim.
    """
    past_count = len(events)
    events = [*events, *filtered(picture.later, view.filter)]
    numbers = [event.sequence for event in events]
    selected = numbers.index(view.chosen) if view.chosen in numbers else max(0, past_count - 1)
    rows: list[Row] = []
    begin = end = 0
    for index in range(
        max(0, selected - size.height), min(len(events), selected + size.height + 1)
    ):
        event_lines = _rows(events[index], picture, size.width)
        if index >= past_count:
            event_lines = [tuple((text, "dim") for text, _ in row) for row in event_lines]
        if index == selected:
            event_lines = [highlighted(fit(row, size.width)) for row in event_lines]
            (time, time_style), *rest = event_lines[0]
            event_lines[0] = (("▸", "cursor selected"), (time[1:], time_style), *rest)
            begin = len(rows)
            end = len(rows) + len(event_lines)
        rows += event_lines
    # Scroll so that the selected event, rows `begin` to `end`, is visible. If it is too high, show its start.
    first = min(begin, max(end - size.height, first_shown(begin, len(rows), size.height)))
    note = f"{selected + 1} of {len(events)} · enter: go there · esc"
    return rows[first : first + size.height], note


def _rows(event: Event, picture: Picture, inner: int) -> list[Row]:
    """Return an event as one row of columns (time, text, cause, effect), or as wrapped text if that is too wide."""
    sign, style = event_sign(event.kind)
    cause = cause_of(event, picture.steps, picture.actor).removeprefix("step ")
    # The names of a scenario's steps need a wider column for the cause.
    has_steps = any(other.step for other in picture.events)
    if inner >= 100:
        text_cells = 39
        cause_cells = STEP_CELLS if has_steps else 15
    else:
        text_cells = 27 if has_steps else 29
        cause_cells = STEP_CELLS if has_steps else 9
    head: list[Span] = [
        (f"{clock_text(event.unix_ms, picture.epoch_ms):>9} ", "dim"),
        (f"{sign} ", style),
    ]
    text = event.text.removesuffix(" (observed)")
    style = style if event.kind in FAULTS else "text"
    effect: list[Span] = [(f" → {event.effect}", "strong")] if event.effect else []
    columns = [
        *head,
        (padded(text, text_cells), style),
        (f" {padded('' if cause == 'system' else cause, cause_cells)}", "dim"),
        *effect,
    ]
    if width_of(columns) <= inner:
        return [fit(columns, inner)]
    by: list[Span] = [] if cause == "system" else [(f"  {cause}", "dim")]
    return wrapped([*head, (text, style), *by, *effect], inner, INDENT)
