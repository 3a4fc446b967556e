"""`MessageTrace`: a node's bounded record of its messages, until the supervisor has taken them.

Votes, rejections and transfers are rare, and always noted. Appends, heartbeats, syncs, commits and reads are noted
only while somebody watches. A trace that fills up refuses the frequent notes first, and counts what it refused in a
note of its own. A note holds no bytes of entries. `cluster.emulator.status.message_log` joins the notes of all nodes.

Votes and rejections are reported in the same turn, so they survive a kill. A reader watches by renewing a lease of 3 s.

A *note* is one record of the trace. A *gap* is a note that counts missing notes. A *remark* is what a Raft core says
about an action of its own, or about the reason for a reply. A *guest* is a user's program that runs as a node.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable
from itertools import islice
from typing import Any, Final, Literal

import msgspec

from node.raft.messages import (
    Append,
    AppendReply,
    Message,
    PreVote,
    PreVoteReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
)
from node.raft.trace import Explanation, Remarks
from node.raft.types import FOREVER, Batch
from node.wire.messages import NodeBeat, Parcel, SnapshotPart
from wal.common.quantities import MS

NOTES_MAX: Final = 4096
"""About 2 MB."""
FREQUENT_MAX: Final = 1024
"""A message trace with this many notes takes only rare ones."""
BATCH_MAX: Final = 256
NOTE_NS: Final = 400_000
"""Pause after a report, for each of its notes. So a node reports at most 2,500 notes a second."""
FREQUENT_NS: Final = 25 * MS
"""Frequent notes wait this long for others. Rare ones are reported in their own turn."""
EXCERPT_BYTES: Final = 300
"""So much of a guest's message is noted."""
NO_ROUTE: Final = "the receiver is down, or its queue is full"
_RARE: Final = frozenset((PreVote, PreVoteReply, Vote, VoteReply, TimeoutNow, SnapshotOffer))
_RARE_KINDS: Final = frozenset(kind.__name__ for kind in _RARE)
_ROUTINE_DEEDS: Final = frozenset(("sync", "commit", "apply", "read", "answer"))

State = Literal["left", "waiting", "delayed", "held", "dropped", "lost"]
"""Where a sent message is. `waiting`, `delayed` and `held` messages get a later `update`."""


class GuestMessage(Parcel, frozen=True):
    """A message between two guests (`cluster.external.maelstrom`). Its only part is its line, and `kind` is its `type`."""

    kind: str


class Note(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One observation of a node. `number` counts its sent messages; in a gap, the missing notes."""

    what: Literal["sent", "update", "received", "did", "gap"]
    at_ns: int
    number: int = 0
    kind: str = ""
    peer: int = 0
    group: int | None = None
    fields: dict[str, Any] = {}
    reason: str = ""
    state: State = "left"
    faults: tuple[int, ...] = ()
    why: str = ""
    duplicate: bool = False


class Report(msgspec.Struct, frozen=True):
    """Notes of the process `incarnation`, oldest first. It has no others from before `until_ns`."""

    incarnation: int
    until_ns: int
    notes: list[Note]


class MessageTrace:
    """The notes that were not reported yet. Main thread."""

    def __init__(self, true_ns: Callable[[], int]) -> None:
        """`true_ns` is the machine's monotonic clock, which no fault changes."""
        self.remarks = Remarks()
        """Where the Raft cores leave their remarks, until `take_remarks` moves them into the trace."""
        self.remarks.take = self.take_remarks
        self.watched = False
        """Whether frequent messages are noted now."""
        self.next_ns = FOREVER
        """When `report` is due."""
        self.frequent_ns = FREQUENT_NS
        self._true_ns = true_ns
        self._always = False
        """Whether frequent messages are noted even without a reader (`watch_always`)."""
        self._watched_until = 0
        self._rested_ns = 0
        """When the pause after the last report ends. The next report is not due before then."""
        self._notes: deque[Note] = deque()
        self._reasons: dict[int, Explanation] = {}
        """By the identity of the reply, which may wait for the disk before it is sent."""
        self._number = 0
        """The number of the last sent message that was recorded."""

    def watch(self, for_ns: int) -> None:
        """Record the frequent messages too, for the next `for_ns`.

        A report follows as soon as the rate limit allows. Even without notes, it tells the reader up to which time
        the trace is complete.
        """
        self._watched_until = self._true_ns() + for_ns
        self._check()
        self.next_ns = self._rested_ns

    def watch_always(self, *, always: bool) -> None:
        """Note everything although nobody asks, or end that."""
        self._always = always
        self._check()

    def _check(self) -> None:
        """Update `watched`, because the reader's lease may have begun or ended."""
        self.watched = self._always or self._true_ns() < self._watched_until
        self.remarks.watched = self.watched

    # ---- notes -----------------------------------------------------------------------------

    def chosen(self, messages: Iterable[Message]) -> Iterable[Message]:
        """Return the messages that should be recorded: all while somebody watches, and otherwise only the rare ones."""
        if self.watched:
            return messages
        rare = []
        for m in messages:
            if type(m) in _RARE or (type(m) is AppendReply and not m.ok):
                rare.append(m)
        return rare

    def sent(
        self,
        message: Message,
        state: State = "left",
        faults: Collection[int] = (),
        *,
        why: str = "",
        duplicate: bool = False,
    ) -> int:
        """Record a message, or one copy of it, before it leaves. Return its number for `update`; 0 if unrecorded.

        A held message gets a number even if the trace is full, because a person delivers or drops it by that number.
        """
        rare = state == "held" or _is_rare(message)
        if not (rare or self.watched):
            return 0
        # The cores' waiting remarks happened before this message, and one of them may explain it.
        self.take_remarks()
        if not self._has_room(rare=rare) and state != "held":
            return 0
        self._number += 1
        # Only a held message gets here with a full trace. It then has a number, but no note.
        if len(self._notes) < NOTES_MAX:
            # If the message is a reply, the core may have remarked why it answered in this way.
            known = self._reasons.get(id(message))
            note = Note(
                "sent",
                self._true_ns(),
                number=self._number,
                kind=kind_of(message),
                peer=message.to,
                group=_group_of(message),
                fields=fields_of(message),
                reason=known.reason if known else "",
                state=state,
                faults=tuple(sorted(faults)),
                why=why,
                duplicate=duplicate,
            )
            self._notes.append(note)
        return self._number

    def update(
        self, number: int, state: State, why: str = "", faults: Collection[int] = ()
    ) -> None:
        """Note what became of a sent message. Call it before the message leaves. Number 0 is ignored."""
        if number and self._has_room(rare=True):
            hit = tuple(sorted(faults))
            self._notes.append(
                Note("update", self._true_ns(), number, state=state, faults=hit, why=why)
            )

    def received(self, messages: Iterable[Message]) -> None:
        """Note messages that have arrived."""
        for message in self.chosen(messages):
            if self._has_room(rare=_is_rare(message)):
                head = kind_of(message), message.sender, _group_of(message)
                self._notes.append(Note("received", self._true_ns(), 0, *head, fields_of(message)))

    def passed(
        self, what: Literal["sent", "received"], kind: str, peer: int, fields: dict[str, Any]
    ) -> int:
        """Note a guest's message that no fault has hit. Return its number if it is sent and noted, or else 0."""
        if not self._has_room(rare=False):
            return 0
        number = 0
        if what == "sent":
            self._number += 1
            number = self._number
        self._notes.append(Note(what, self._true_ns(), number, kind, peer, None, fields))
        return number

    def did(
        self,
        kind: str,
        group: int,
        fields: dict[str, Any],
        reason: str = "",
        *,
        routine: bool = False,
    ) -> None:
        """Note something that happened within the node."""
        if self._has_room(rare=not routine and kind not in _ROUTINE_DEEDS):
            self._notes.append(Note("did", self._true_ns(), 0, kind, 0, group, fields, reason))

    def take_remarks(self) -> None:
        """Move the waiting remarks of the Raft cores into the trace.

        An action becomes a note at once. The explanation of a reply is kept until `sent` records that reply. Remarks
        that the cores had no room for become a gap.
        """
        remarks = self.remarks
        if remarks.overflow:
            self._note_gap(remarks.overflow)
            remarks.overflow = 0
        while remarks.waiting:
            remark = remarks.waiting.popleft()
            if isinstance(remark, Explanation):
                self._reasons[id(remark.reply)] = remark
                # Bound the memory, by forgetting the oldest explanation.
                if len(self._reasons) > NOTES_MAX:
                    del self._reasons[next(iter(self._reasons))]
            else:
                self.did(remark.kind, remark.group, remark.fields, remark.reason)

    def _has_room(self, *, rare: bool) -> bool:
        """Schedule the report for a new note, and tell whether the note fits. If not, count it in a gap.

        A rare note, or a full batch, is reported as soon as the pause after the last report ends (`_rested_ns`). The
        first frequent note waits `frequent_ns` for others.
        """
        if rare:
            self.next_ns = min(self.next_ns, self._rested_ns)
        elif self.next_ns == FOREVER:
            self.next_ns = max(self._rested_ns, self._true_ns() + self.frequent_ns)
        elif len(self._notes) == BATCH_MAX:
            self.next_ns = min(self.next_ns, self._rested_ns)
        if len(self._notes) < (NOTES_MAX if rare else FREQUENT_MAX):
            return True
        self._note_gap(1)
        return False

    def _note_gap(self, count: int) -> None:
        """Record that `count` notes are missing. Adjacent gaps become one."""
        if self._notes and self._notes[-1].what == "gap":
            last = self._notes.pop()
            self._notes.append(Note("gap", last.at_ns, last.number + count))
        else:
            self._notes.append(Note("gap", self._true_ns(), count))

    # ---- reports ---------------------------------------------------------------------------

    def report(self, incarnation: int, send: Callable[[Report], bool]) -> bool:
        """Pass one batch of the oldest notes to `send`, schedule the next report, and return the result of `send`.

        The notes are removed only if `send` returns True. A pause follows each attempt, which limits the rate of
        notes.
        """
        self._check()
        now, notes = self._true_ns(), self._notes
        taken = list(islice(notes, BATCH_MAX))
        # The report is complete up to the first note that stays behind, or up to now if none does.
        until_ns = notes[len(taken)].at_ns if len(notes) > len(taken) else now
        if is_sent := send(Report(incarnation, until_ns, taken)):
            for _ in taken:
                notes.popleft()
            self._rested_ns = now + len(taken) * NOTE_NS
        else:
            # The reader is gone or its queue is full, so try again after a longer pause.
            self._rested_ns = now + 4 * FREQUENT_NS
        self.next_ns = self._rested_ns if notes or not is_sent else FOREVER
        return is_sent

    def take_all(self) -> list[Note]:
        """Remove and return every note."""
        notes = list(self._notes)
        self._notes.clear()
        return notes


def thinned(report: Report) -> Report:
    """Return a report with one gap in the place of its frequent notes."""
    kept: list[Note] = []
    missing = 0
    for note in report.notes:
        if note.what == "gap":
            missing += note.number
        elif _is_rare_note(note):
            kept.append(note)
        else:
            missing += 1
    gap = [Note("gap", report.notes[0].at_ns, missing)] if missing else []
    return Report(report.incarnation, report.until_ns, gap + kept)


def _is_rare_note(note: Note) -> bool:
    """Tell whether a note is rare, like that of a vote or a held message. `thinned` keeps only such notes."""
    if note.what == "did":
        return note.kind not in _ROUTINE_DEEDS
    is_refusal = note.kind == AppendReply.__name__ and not note.fields.get("ok", True)
    return note.what == "update" or note.state == "held" or note.kind in _RARE_KINDS or is_refusal


def _is_rare(message: Message) -> bool:
    return type(message) in _RARE or (type(message) is AppendReply and not message.ok)


def kind_of(message: Message) -> str:
    """Return the name under which a message is shown, and by which faults select it."""
    return message.kind if isinstance(message, GuestMessage) else type(message).__name__


def excerpt(text: bytes) -> str:
    """Return the beginning of a guest's JSON."""
    beginning = text[:EXCERPT_BYTES].decode(errors="ignore")
    return f"{beginning}…" if len(text) > EXCERPT_BYTES else beginning


def _group_of(message: Message) -> int | None:
    return None if isinstance(message, (NodeBeat, Parcel)) else message.group


def fields_of(message: Message) -> dict[str, Any]:
    """Return a message's fields without its addresses. Of its payload, only indexes and the size remain."""
    if isinstance(message, GuestMessage):
        # The line is `{"src":…,"dest":…,"body":…,"id":…}`. Cut it at these keys, instead of parsing a large body.
        before, _, rest = bytes(message.parts[0]).partition(b',"dest":')
        body, _, number = rest.partition(b',"body":')[2].rpartition(b',"id":')
        src = excerpt(before.removeprefix(b'{"src":').strip(b'"'))
        return {"src": src, "json": excerpt(body), "id": int(number[:-1])}
    fields = msgspec.structs.asdict(message)
    del fields["group"], fields["sender"], fields["to"]
    if isinstance(message, Append):
        metas = [b.meta if isinstance(b, Batch) else b for b in fields.pop("batches")]
        fields["entries"] = sum(meta.count for meta in metas)
        fields["last_term"] = metas[-1].term if metas else message.prev_term
        fields["bytes"] = sum(meta.size for meta in metas)
    elif isinstance(message, SnapshotPart):
        fields["bytes"] = len(fields.pop("content"))
    elif isinstance(message, Parcel):
        return {"bytes": sum(map(len, message.parts))}
    elif isinstance(message, NodeBeat):
        del fields["term"], fields["pace"]
    elif isinstance(message, TimeoutNow):
        fields["reason"] = int(message.reason)
    return fields
