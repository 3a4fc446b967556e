"""A sequence diagram in text: a track per participant, and a line per message with its label at the right.

    0:03.120   ●───>│───>│   n1→n2,n3 Vote term 2, last 1 of term 1
    0:03.620   │<───●    │   n2→n1 ✓ VoteReply term 2, granted

Equal messages that one participant sends to several others, or gets from several others, share a line, and
so do equal steps within several nodes. So an election among eleven nodes fits on a small screen.
Nothing here knows Raft, except the signs of a few kinds.

A record is a message, or (without a receiver) a step within a node. Its fate is its delivery state: under way, held,
delivered, dropped, lost or unknown. A run of routine records of one `family`, such as heartbeats, is folded into one
line. `opened` has the sequence numbers of the records that the user has expanded. A lane is a participant's track.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cluster.emulator.status.messages import GAP, MessageRecord, MessageRow, fold
from cluster.emulator.status.symbols import event_sign
from dashboard.presenter.text import Row, Span, clip, plain, printable, wrapped

OTHERS: Final = "…"
"""The track of all participants for which there is no room."""
LABEL_ROWS_MAX: Final = 3
NAMES_MAX: Final = 3
JOIN_US: Final = 250_000
JOIN_LINES_MAX: Final = 12
"""Equal records share a line if they are no further apart than these two limits."""
_SIGNS: Final = {
    "timeout": ("◐", "candidate"), "elected": ("▲", "leader"), "sync": ("■", "dim"),
    "commit": ("✓", "commit"), "discard": ("✖", "cut"), "ignore": ("✖", "cut"), GAP: ("…", "dim"),
}  # fmt: skip
_PENDING: Final = ("under way", "held", "unknown")


class Line(NamedTuple):
    """One record, equal messages with a common end, or a run of routine records that is `folded`."""

    records: tuple[MessageRecord, ...]
    folded: bool = False

    def has(self, sequence: int | None) -> bool:
        """Tell whether a record is on this line."""
        return any(record.sequence == sequence for record in self.records)


class Lanes(NamedTuple):
    """The participants from left to right. Each has `pitch` cells."""

    names: tuple[str, ...]
    pitch: int

    @property
    def width(self) -> int:
        """The cells of all tracks."""
        return len(self.names) * self.pitch

    def x(self, name: str) -> int:
        """Return the column of a participant's lifeline. A participant without its own track uses the last one, `OTHERS`."""
        index = self.names.index(name) if name in self.names else len(self.names) - 1
        return index * self.pitch + (self.pitch - 1) // 2


def lanes_for(names: Sequence[str], width: int) -> Lanes:
    """Return the tracks for a page of `width` cells. The labels keep at least half of it."""
    tracks_width_max = max(2, width // 2)
    if len(names) > tracks_width_max:
        names = (*names[: tracks_width_max - 1], OTHERS)
    count = max(1, len(names))
    is_narrow = width < 110
    pitch_max = width // (14 if is_narrow else 12)  # at 80 columns, an Append then fits one row
    pitch_min = min(3 if is_narrow else 4, tracks_width_max // count)
    # Aim at a third of the page for all tracks together, within the limits for one track.
    pitch = max(pitch_min, min(pitch_max, width // 3 // count))
    return Lanes(tuple(names), pitch)


def lines_of(records: Iterable[MessageRecord], opened: Collection[int] = ()) -> list[Line]:
    """Group records, which are in the order of time, into lines. Held and `opened` records get a line each."""
    lines: list[Line] = []
    unfolded = (
        replace(record, family="") if record.sequence in opened else record for record in records
    )
    for row in fold(unfolded):
        record = row.first
        needs_own_line = row.folded or record.fate == "held" or record.sequence in opened
        index = None if needs_own_line else _line_to_join(lines, record, opened)
        if index is None:
            lines.append(Line(row.records, row.folded))
        else:
            lines[index] = Line((*lines[index].records, record))
    return lines


def _line_to_join(
    lines: Sequence[Line], record: MessageRecord, opened: Collection[int]
) -> int | None:
    """Return the index of a recent line of equal records that `record` can join; None if it needs a new line.

    The search goes back from the newest line. It stops at a line that may have caused the record, so that no effect
    is drawn above its cause.
    """
    for index in range(len(lines) - 1, max(-1, len(lines) - 1 - JOIN_LINES_MAX), -1):
        line = lines[index]
        first = line.records[0]
        if line.folded:
            continue
        if record.at_us - first.at_us > JOIN_US:
            return None
        if first.fate != "held" and first.sequence not in opened and _joins(line, record):
            return index
        if first.kind == record.kind and first.sender == record.sender and first.receiver:
            continue  # another part of the same broadcast
        # A line may be the cause if it involves the record's sender, or is an event without a sender, such as a fault.
        if any(
            record.sender in (other.sender, other.receiver) or not other.sender
            for other in line.records
        ):
            return None
    return None


def _joins(line: Line, record: MessageRecord) -> bool:
    """Tell whether a record can share a line: all say the same, from one sender or to one receiver."""

    def content(message: MessageRecord) -> tuple[object, ...]:
        """Return what must be equal in records that share a line."""
        return (
            message.kind,
            message.summary,
            message.reason,
            message.failed,
            message.fault,
            message.duplicate,
            message.group,
            not message.receiver,
        )

    if content(line.records[0]) != content(record):
        return False
    records = (*line.records, record)
    sender_count = len({message.sender for message in records})
    receiver_count = len({message.receiver for message in records})
    # Either one sender and all different receivers, or all different senders and one receiver.
    return (sender_count, receiver_count) in ((1, len(records)), (len(records), 1))


def line_rows(line: Line, lanes: Lanes, label_width: int, *, marked: bool = False) -> list[Row]:
    """Draw a line: its arrows over the lifelines, and its label at the right. `marked` highlights it.

    A long label continues on further rows, which have only the lifelines.
    """
    style = "mark" if marked else _style(line)
    width = max(8, label_width)
    label_rows = [plain(row) for row in wrapped([(printable(label(line)), style)], width, indent=2)]
    if len(label_rows) > LABEL_ROWS_MAX:
        label_rows[LABEL_ROWS_MAX - 1 :] = [clip(" ".join(label_rows[LABEL_ROWS_MAX - 1 :]), width)]
    track_rows = [_cells(lanes, _marks(line, lanes, style)), *[_cells(lanes, {})] * len(label_rows)]
    return [
        (*cells, (f" {text}", style))
        for cells, text in zip(track_rows, label_rows or [""], strict=False)
    ]


def label(line: Line) -> str:
    """Return a line in words: "n3→n1 ✖ VoteReply term 3, refused: I voted for n2"."""
    first = line.records[0]
    if line.folded:
        return MessageRow(line.records).summary
    if not first.receiver:
        names = _names(record.sender for record in line.records)
        # A step within nodes. The names of all nodes on the line take the place of the sender: "n1,n2: each …".
        return replace(first, sender=names if len(line.records) == 1 else f"{names}: each").text
    senders_and_receivers = (
        _names(record.sender for record in line.records),
        _names(record.receiver for record in line.records),
    )
    sign = {True: "✓", False: "✖", None: ""}[first.accepted]
    # A fate has a count only if it applies to some of the messages: "[lost]", but "[2 lost]".
    fates = [
        f"[{fate}]" if count == len(line.records) else f"[{count} {fate}]"
        for fate, count in Counter(map(_fate, line.records)).items()
        if fate
    ]
    return " ".join(
        filter(None, ("→".join(senders_and_receivers), sign, first.kind, first.words, *fates))
    )


def _fate(record: MessageRecord) -> str:
    """Return a record's fate for its label, such as "lost" or "delayed"; empty if the arrow already shows it."""
    if record.fate == "lost":
        return "lost"  # the reason would fill a second row for each message to a dead node
    if record.failed or record.fate == "unknown":
        return record.fate_text
    # The arrow shows "held" and "under way", so leave out the fate, and the fault that holds the message.
    return replace(record, fate="", fault="" if record.fate == "held" else record.fault).fate_text


def _names(names: Iterable[str]) -> str:
    """List a few names, as in "n2,n10", or count many: "7 nodes"."""
    found = sorted(set(names), key=lambda name: (len(name), name))
    return ",".join(found) if len(found) <= NAMES_MAX else f"{len(found)} nodes"


def _sign(record: MessageRecord) -> Span:
    """Return the sign of a step within a node, or of an event."""
    return _SIGNS.get(record.kind) or event_sign(record.kind)


def _style(line: Line) -> str:
    """Return the style of a line, by the outcome of its first record."""
    first = line.records[0]
    if first.failed:
        return "stale"
    if line.folded:
        return "dim"
    if not first.receiver:
        return _sign(first)[1]
    # A reply that grants or accepts is "good", and one that refuses is "cut", the colour of failures.
    return {True: "good", False: "cut", None: "text"}[first.accepted]


def _marks(line: Line, lanes: Lanes, style: str) -> dict[int, Span]:
    """Return the symbols that a line draws over the lifelines, by column.

    A folded line is a dotted stretch between its participants, a step or event is a symbol, and a message is an
    arrow.
    """
    first = line.records[0]
    if line.folded:
        ends = {
            lanes.x(name)
            for record in line.records
            for name in (record.sender, record.receiver)
            if name
        }
        dots = dict.fromkeys(range(min(ends), max(ends)), ("·", style))
        return dots | dict.fromkeys(ends, ("╳" if first.failed else "•", style))
    if not first.receiver:
        sign, sign_style = _sign(first)
        named = {record.sender for record in line.records}
        if not first.sender:  # an event: mark the nodes that its text names, or else all
            named = set(re.split(r"\W+", first.summary)) & set(lanes.names) or set(lanes.names)
        return dict.fromkeys(map(lanes.x, named), (sign, style if style == "mark" else sign_style))
    shafts: dict[int, Span] = {}
    tips: dict[int, Span] = {}
    # A message that has arrived is drawn over one that has not.
    for record in sorted(line.records, key=lambda record: record.fate not in _PENDING):
        start, end = lanes.x(record.sender), lanes.x(record.receiver)
        step = 1 if end > start else -1
        shaft = "┄" if record.fate in _PENDING else "─"
        shafts |= dict.fromkeys(range(start, end, step), (shaft, style))
        if lanes.pitch > 2 and start != end:
            # With room, the arrow ends one cell before the receiver's lifeline, which stays visible.
            tips[end] = ("│", "frame")
            end -= step
        tips[end] = _tip(record, step, style)
        tips[start] = ("●", style)
    return shafts | tips


def _tip(record: MessageRecord, step: int, style: str) -> Span:
    """Return the end of a message's arrow. `step` is 1 for an arrow to the right, and -1 to the left."""
    if record.failed:
        return "╳", "cut"
    if record.fate == "held":
        return "‖", "frozen"
    return ">" if step > 0 else "<", style


def _cells(lanes: Lanes, marks: Mapping[int, Span]) -> Row:
    """Draw one row of the lifelines, with `marks` (by column) on top of them."""
    lifelines = dict.fromkeys(map(lanes.x, lanes.names), ("│", "frame"))
    spans: list[Span] = []
    for x in range(lanes.width):
        sign, style = marks.get(x) or lifelines.get(x) or (" ", "frame")
        # Join neighbouring cells of one style into one span.
        if spans and spans[-1][1] == style:
            sign = spans.pop()[0] + sign
        spans.append((sign, style))
    return tuple(spans)
