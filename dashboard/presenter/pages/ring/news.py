"""What the ring page says below its picture: the followed write, the last messages in words, faults and events.

With a filter, as a lesson sets it, the messages are those of these kinds in the newest term and in its step.

A record's `family` is set if it is routine (heartbeats, appends, reads), and its `fate` is its delivery
state.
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
    """Return at most `size.height` rows. With enough room, events and messages have a pane each."""
    frame = picture.frame
    assert frame is not None
    rows: list[Row] = [((f" {traffic.write}", "mark"),)] if traffic.write else []
    lists_routine = (
        shows_each_message(frame) or frame.kind.names_messages or bool(view.messages.only)
    )
    records = _records_to_list(frame, view, traffic.records, has_all=lists_routine)
    if size.height >= PANE_ROWS:
        events_width = size.width * 9 // 20
        height = size.height - len(rows)
        events, _ = newest_event_rows(picture, view, Size(events_width - 2, height - 2))
        words = message_rows(records, Size(size.width - events_width - 2, height - 2))
        title = "Last messages" if lists_routine else "Last votes and rare messages"
        panes = (
            box(
                [("Events", "title"), *fault_spans(frame.faults, events_width - 12)],
                events,
                events_width,
                height,
            ),
            box([(title, "title")], words, size.width - events_width, height),
        )
        return [*rows, *side_by_side(*panes)]
    faults = [fault for fault in frame.faults if fault.action != HOLD]  # the legend says "held"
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
    """Choose the records to list, newest first. With a filter, rare messages come before routine ones.

    Without a filter, heartbeats are left out, and unless `has_all` is set, so are other routine
    messages.
    """
    found = [
        record for record in records[-RECORDS_MAX:] if record.sequence > 0 and record.kind != GAP
    ]
    if view.messages.only:
        states = (node_frame.last_group(view.group) for node_frame in frame.nodes)
        term = max((state.term for state in states if state), default=0)
        since_us = view.slide.since_ms * 1_000 if view.slide else 0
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
    """Return the first records that fit, in the order of time. Equal ones with a common end share a row."""
    groups: list[list[MessageRecord]] = []
    for record in records:
        if equal := next((group for group in groups if _joins(group, record)), None):
            equal.append(record)
        elif len(groups) < size.height:
            groups.append([record])
    held_total = sum(record.fate == "held" for record in records)
    held_shown = sum(record.fate == "held" for group in groups for record in group)
    held = held_total - held_shown
    rows: list[Row] = []
    for equal in sorted(groups, key=lambda group: group[0].at_us):
        more = [(f" (+{held} held)", "dim")] if held and not rows else []
        room = size.width - width_of(more)
        forms = [
            ((f" {_names(record.sender for record in equal)} ", "strong"), *wording)
            for wording in _forms(equal)
        ]
        form = next((form for form in forms if width_of(form) <= room), fit(forms[-1], room))
        rows.append((*form, *more))
    return rows


def _joins(group: Sequence[MessageRecord], record: MessageRecord) -> bool:
    """Tell whether a record can share a row with a group: they say the same, and have a common sender or receiver."""
    first = group[0]
    records = (*group, record)
    if (first.kind, first.words, first.fate) != (record.kind, record.words, record.fate):
        return False
    if not record.receiver:
        return len({record.sender for record in records}) == len(records)
    return 1 in (
        len({record.sender for record in records}),
        len({record.receiver for record in records}),
    )


def _names(names: Iterable[str]) -> str:
    """List a few names, as in "n2,n10", or count many: "7 nodes"."""
    found = sorted(set(names), key=lambda name: (len(name), name))
    return ",".join(found) if len(found) <= NAMES_MAX else f"{len(found)} nodes"


def _forms(same: Sequence[MessageRecord]) -> list[Row]:
    """Return the ways to write equal messages, longest first."""
    first = same[0]
    if not first.receiver:
        words = (
            discards(first.fields)
            if first.kind == "discard" and "term" in first.fields
            else first.words
        )
        return [((one_cell(f"each {words}" if len(same) > 1 else words), "warn"),)]
    to = _names(record.receiver for record in same)
    style = {True: "good", False: "cut", None: "text"}[first.accepted]
    style = "dim" if first.family == HEARTBEATS else style
    gist = _gist(first)
    texts = [f"{gist}: {first.reason}"] if first.reason and not first.accepted else []
    if first.family == READS and first.reason:
        texts = [first.reason]
    texts += gist, {True: "✓", False: "✖", None: ""}[first.accepted]
    head = ARROWS[first.fate], (one_cell(f" {to} "), "strong")
    return [(*head, (one_cell(f"{first.kind} {text}".strip()), style)) for text in texts]


def _gist(record: MessageRecord) -> str:
    """Summarize a message in a few words, such as "index 4-6" or "term 3". The logs beside it show the rest."""
    fields = record.fields
    if "prev_index" in fields:
        first, last = fields["prev_index"] + 1, fields["prev_index"] + fields["entries"]
        if last < first:
            return f"commit {fields['commit']}"
        return f"index {first}" + (f"-{last}" if last > first else "")
    if record.family == HEARTBEATS:
        return ""
    if "term" not in fields:
        return record.summary
    term, _, rest = record.summary.partition(", ")
    return term if record.accepted is None else rest
