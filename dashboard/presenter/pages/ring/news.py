"""What the ring page says below its picture: the followed write, the last messages in words, faults and events.

The followed write is one that the user has sent from the dashboard. A lesson shows slides (`View.slide`), and may
filter the messages by kind. The list then has only those of the newest term and of the lesson's current step.

A record's `family` is set if it is routine (heartbeats, appends, reads), and its `fate` is its delivery
state. A record without a `receiver` is a step within a node.
"""

from collections.abc import Iterable, Sequence
from itertools import dropwhile
from typing import Final

from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import GAP, HEARTBEATS, MessageRecord
from cluster.emulator.status.raft_messages import READS, discards
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.events import newest_event_rows
from dashboard.presenter.parts.nodes import fault_spans
from dashboard.presenter.text import Row, Span, box, fit, one_cell, width_of
from dashboard.presenter.view import Picture, Size, View

NAMES_MAX: Final = 4
PANE_ROWS: Final = 6
_NODE_STEPS: Final = ("discard", "read", "answer")
"""What a node does that the picture does not show."""
RECORDS_MAX: Final = 200
ARROWS: Final[dict[str, Span]] = {
    "under way": ("┄>", "strong"), "held": ("┄‖", "frozen"), "delivered": ("─>", "text"),
    "dropped": ("─╳", "cut"), "lost": ("─╳", "cut"), "unknown": ("┄?", "dim"),
}  # fmt: skip


def shows_each_message(frame: ClusterFrame) -> bool:
    """Tell whether messages are slow enough to be followed one by one."""
    return cells.is_slow(frame) or bool(frame.held())


def news_rows(picture: Picture, view: View, size: Size, traffic: Traffic) -> list[Row]:
    """Return the followed write, the faults, the last messages and the events, in at most `size.height` rows.

    With enough room, events and messages have a pane each. Otherwise they share the rows, and a slide shows only one
    of the two.
    """
    frame = picture.frame
    assert frame is not None
    rows: list[Row] = [((f" {traffic.write}", "mark"),)] if traffic.write else []
    # Routine messages are worth listing if they are slow, have a program's own types, or pass a filter.
    lists_routine = (
        shows_each_message(frame) or frame.kind.names_messages or bool(view.messages.only)
    )
    records = _records_to_list(frame, view, traffic.records, has_all=lists_routine)
    if size.height >= PANE_ROWS:
        events_width = size.width * 9 // 20
        height = size.height - len(rows)
        events, _ = newest_event_rows(picture, view, Size(events_width - 2, height - 2))
        messages = message_rows(records, Size(size.width - events_width - 2, height - 2))
        title = "Last messages" if lists_routine else "Last votes and rare messages"
        panes = (
            box(
                [("Events", "title"), *fault_spans(frame.faults, events_width - 12)],
                events,
                events_width,
                height,
            ),
            box([(title, "title")], messages, size.width - events_width, height),
        )
        return [*rows, *side_by_side(*panes)]
    faults = [fault for fault in frame.faults if fault.action != HOLD]  # the legend says "held"
    # If only one row is left, the messages get it before the faults do.
    if view.slide is None and faults and not (lists_routine and size.height - len(rows) < 2):
        rows.append(tuple(fault_spans(faults, size.width)))
    if lists_routine and (room := size.height - len(rows)) > 0:
        if view.slide is None and not rows and room > 1:
            room -= 1  # keep a row for the events
        rows += message_rows(records, Size(size.width, room))
    if (room := size.height - len(rows)) > 0 and (view.slide is None or not lists_routine):
        rows += newest_event_rows(picture, view, Size(size.width, room))[0]
    return rows[: size.height]


def _records_to_list(
    frame: ClusterFrame, view: View, records: Sequence[MessageRecord], *, has_all: bool
) -> list[MessageRecord]:
    """Choose the records to list, newest first.

    With a filter, rare messages come before routine ones. Without a filter, heartbeats are left out, and so are other
    routine messages unless `has_all` is set. If any of the rest are held, only those are listed.
    """
    # Gaps, and the records that the dashboard adds itself (`sequence` not above 0), do not come from a node.
    found = [
        record for record in records[-RECORDS_MAX:] if record.sequence > 0 and record.kind != GAP
    ]
    if view.messages.only:
        states = (node_frame.last_group(view.group) for node_frame in frame.nodes)
        term = max((state.term for state in states if state), default=0)
        since_us = view.slide.since_ms * 1_000 if view.slide else 0
        # Skip the leading records of older terms, and then what had ended before the lesson's step began.
        found = list(dropwhile(lambda record: record.fields.get("term", term) < term, found))
        found = [
            record
            for record in found
            if record.fate == "held" or (record.ended_us or record.at_us) >= since_us
        ]
        return sorted(found, key=lambda record: (bool(record.family), -record.at_us))
    found = [
        record for record in found if record.family != HEARTBEATS and (has_all or not record.family)
    ]
    listed = [record for record in reversed(found) if record.receiver or record.kind in _NODE_STEPS]
    return [record for record in listed if record.fate == "held"] or listed


def message_rows(records: Sequence[MessageRecord], size: Size) -> list[Row]:
    """Return a row for each of the first `records` that fit, oldest first.

    Equal messages with a common sender or receiver share a row. The top row counts the held messages that did not
    fit.
    """
    groups: list[list[MessageRecord]] = []
    for record in records:
        if equal := next((group for group in groups if _joins(group, record)), None):
            equal.append(record)
        elif len(groups) < size.height:
            groups.append([record])
    held_total = sum(record.fate == "held" for record in records)
    held_shown = sum(record.fate == "held" for group in groups for record in group)
    held_hidden = held_total - held_shown
    rows: list[Row] = []
    for equal in sorted(groups, key=lambda group: group[0].at_us):
        held_note = [(f" (+{held_hidden} held)", "dim")] if held_hidden and not rows else []
        room = size.width - width_of(held_note)
        forms = [
            ((f" {_names(record.sender for record in equal)} ", "strong"), *wording)
            for wording in _forms(equal)
        ]
        form = next((form for form in forms if width_of(form) <= room), fit(forms[-1], room))
        rows.append((*form, *held_note))
    return rows


def _joins(group: Sequence[MessageRecord], record: MessageRecord) -> bool:
    """Tell whether a record can share a group's row: it says the same, and all have one sender or one receiver."""
    first = group[0]
    records = (*group, record)
    if (first.kind, first.words, first.fate) != (record.kind, record.words, record.fate):
        return False
    if not record.receiver:
        # Steps within nodes share a row only if each is from a different node.
        return len({record.sender for record in records}) == len(records)
    return 1 in (
        len({record.sender for record in records}),
        len({record.receiver for record in records}),
    )


def _names(names: Iterable[str]) -> str:
    """List a few names, as in "n2,n10", or count many: "7 nodes"."""
    # Shorter names first, so that n2 comes before n10.
    found = sorted(set(names), key=lambda name: (len(name), name))
    return ",".join(found) if len(found) <= NAMES_MAX else f"{len(found)} nodes"


def _forms(same: Sequence[MessageRecord]) -> list[Row]:
    """Return the possible texts for a group of equal records, longest first, without the names of the senders."""
    first = same[0]
    if not first.receiver:
        # A step within a node, so there is no arrow and no receiver.
        words = (
            discards(first.fields)
            if first.kind == "discard" and "term" in first.fields
            else first.words
        )
        return [((one_cell(f"each {words}" if len(same) > 1 else words), "warn"),)]
    receivers = _names(record.receiver for record in same)
    style = {True: "good", False: "cut", None: "text"}[first.accepted]
    style = "dim" if first.family == HEARTBEATS else style
    gist = _gist(first)
    texts = [f"{gist}: {first.reason}"] if first.reason and not first.accepted else []
    if first.family == READS and first.reason:
        texts = [first.reason]
    texts += gist, {True: "✓", False: "✖", None: ""}[first.accepted]
    head = ARROWS[first.fate], (one_cell(f" {receivers} "), "strong")
    return [(*head, (one_cell(f"{first.kind} {text}".strip()), style)) for text in texts]


def _gist(record: MessageRecord) -> str:
    """Summarize a message in a few words, such as "index 4-6" or "term 3". The logs beside it show the rest."""
    fields = record.fields
    if "prev_index" in fields:  # an Append
        first, last = fields["prev_index"] + 1, fields["prev_index"] + fields["entries"]
        if last < first:  # it has no entries
            return f"commit {fields['commit']}"
        return f"index {first}" + (f"-{last}" if last > first else "")
    if record.family == HEARTBEATS:
        return ""
    if "term" not in fields:
        return record.summary
    # A summary reads "term 3, …". For a reply that accepts or refuses, the rest matters more than the term.
    term, _, rest = record.summary.partition(", ")
    return term if record.accepted is None else rest
