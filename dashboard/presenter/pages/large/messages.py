"""The messages of the large view: beside each log, what that node has sent and nobody has received yet.

With a filter, as a lesson sets it, they are the node's last messages of these kinds in the newest term.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import dropwhile
from typing import Final

from cluster.view.messages import GAP, HEARTBEATS, MessageRecord
from cluster.view.raft_messages import discards
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.text import Row, Span, fit, one_cell, width_of, wrapped
from dashboard.presenter.view import Size

NAMES_MAX: Final = 3
RECORDS_MAX: Final = 200
_ARROWS: Final[dict[str, Span]] = {
    "under way": ("┄>", "strong"), "held": ("┄‖", "frozen"), "delivered": ("─>", "text"),
    "dropped": ("─╳", "cut"), "lost": ("─╳", "cut"), "unknown": ("┄?", "dim"),
}  # fmt: skip


def under_way(traffic: Traffic) -> list[MessageRecord]:
    """Return the messages that travel or are held, newest first, and heartbeats last."""
    records = (r for line in traffic.lines for r in line.records if r.fate in ("under way", "held"))
    return sorted(records, key=lambda record: (record.family == HEARTBEATS, -record.at_us))


def latest(traffic: Traffic, term: int) -> list[MessageRecord]:
    """Return the records since the first one of a term, newest first. Events and gaps are left out."""
    found = (r for line in traffic.lines for r in line.records if r.sequence > 0 and r.kind != GAP)
    records = sorted(found, key=lambda record: record.at_us)[-RECORDS_MAX:]
    return list(dropwhile(lambda record: record.fields.get("term", term) < term, records))[::-1]


def arrow_meanings(records: Sequence[MessageRecord]) -> list[Row]:
    """Explain the arrows that the title of the column does not."""
    fates = {record.fate for record in records}
    return [(_ARROWS[f], (f" {f}", "dim")) for f in ("held", "dropped", "lost") if f in fates]


def message_rows(
    records: Sequence[MessageRecord], size: Size, *, with_senders: bool = False
) -> list[Row]:
    """Return the first messages that fit, oldest first, and count the others. Equal ones share a row."""
    equal: dict[tuple[str, ...], list[MessageRecord]] = {}
    for r in records:
        equal.setdefault((r.sender, r.kind, r.words, r.fate), []).append(r)
    width, height = size
    groups = list(equal.values())
    hidden = sum(map(len, groups[height:]))
    rows: list[Row] = []
    for same in reversed(groups[:height]):
        more = [(f" (+{hidden})", "dim")] if hidden and not rows else []
        room = width - width_of(more)
        sender = [(f" {same[0].sender} ", "strong")] if with_senders else []
        forms = [(*sender, *form) for form in _forms(same)]
        fitting = (wrapped(form, room, 3) for form in forms)
        found = next((form for form in fitting if len(form) <= max(1, height // len(groups))), None)
        rows += ((*row, *more) for row in found or [fit(forms[-1], room)])
    return rows


def _forms(same: Sequence[MessageRecord]) -> list[Row]:
    """Return the ways to write equal messages, longest first."""
    first = same[0]
    if not first.receiver:
        words = (
            discards(first.fields)
            if first.kind == "discard" and "term" in first.fields
            else first.words
        )
        return [((one_cell(words), "warn"),)]
    names = sorted({record.receiver for record in same}, key=lambda name: (len(name), name))
    to = ",".join(names) if len(names) <= NAMES_MAX else f"{len(names)} nodes"
    style = {True: "good", False: "cut", None: "text"}[first.accepted]
    style = "dim" if first.family == HEARTBEATS else style
    gist = _gist(first)
    texts = [f"{gist}: {first.reason}"] if first.reason and not first.accepted else []
    texts += gist, {True: "✓", False: "✖", None: ""}[first.accepted]
    head = _ARROWS[first.fate], (one_cell(f" {to} "), "strong")
    return [(*head, (one_cell(f"{first.kind} {text}".strip()), style)) for text in texts]


def _gist(record: MessageRecord) -> str:
    """Return the part of a summary that the boxes beside it do not show."""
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
