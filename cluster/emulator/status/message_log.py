"""Joins the notes of all nodes (`node.tracing.messages`) into records, and keeps the newest. No clock, no I/O.

Theory of operation. The sender of a message notes its content and what faults did to it, and the receiver notes
its arrival. Messages carry no id, so an arrival belongs to the latest message with the same content that had left
before it. The two notes come in any order. So an arrival waits until the sender has reported that moment.

Each change of a record gets a version. A reader asks for the changes `since` the last version that it has.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from cluster.common.names import NUMBERED
from cluster.emulator.status.messages import GAP, Fate, MessageRecord, gap_at
from cluster.emulator.status.raft_messages import ReadRounds
from cluster.emulator.status.raft_messages import describe as describe_raft
from node.tracing.messages import Note, Report

KEPT_MAX: Final = 10_000
"""Records of each class, rare and routine: 15 MB in all. As many messages may be under way. The sender with the
most records loses its oldest, so a node that campaigns in vain does not displace the votes of the others."""
PAGE_MAX: Final = 4_000
"""Records in one answer."""
SKEW_US: Final = 5_000
"""How far the estimate of another host's clock may be wrong."""
REPORT_TIMEOUT_US: Final = 2_000_000
"""After this time, the other end's note of a message is no longer expected."""
LAST_WORDS_US: Final = 200_000
"""The last report of a process may be read this long after its end."""

Describe = Callable[[str, Mapping[str, Any]], tuple[str, str]]
"""Gives the family and the summary for a kind and its fields."""


@dataclass(slots=True, eq=False)
class _Open:
    """A message whose fate is not known yet."""

    name: tuple[int, int, int]
    """Sender, its life, and its number for the message."""
    receiver: int
    content: Hashable
    record: MessageRecord
    left_us: int | None = None
    fault: str = ""
    """What has hit it. A hold is named only while it lasts."""


class MessageLog:
    """The records of one cluster. Times are Unix time in microseconds."""

    def __init__(
        self,
        fault_text: Callable[[int], str] = str,
        describe: Describe = describe_raft,
        on_rare: Callable[[MessageRecord], None] = lambda _: None,
    ) -> None:
        """`fault_text` names a fault by its number."""
        self.version = 0
        self.on_rare = on_rare
        """Gets each new rare record once, before its fate is known."""
        self.reported_us: dict[int, int] = {}
        """For each node, the time up to which it has reported everything."""
        self._fault_text = fault_text
        self._describe = describe
        self._read_rounds = ReadRounds()
        self._sequence = 0
        self._kept: tuple[defaultdict[str, OrderedDict[int, tuple[int, MessageRecord]]], ...]
        self._kept = (defaultdict(OrderedDict), defaultdict(OrderedDict))
        """Rare and routine records by sender and sequence, in the order of their versions."""
        self._counts = [0, 0]
        self._forgotten = (0, 0)
        """The highest version that is no longer kept, and the time of its record."""
        self._open: OrderedDict[tuple[int, int, int], _Open] = OrderedDict()
        self._left: defaultdict[int, dict[Hashable, list[_Open]]] = defaultdict(dict)
        """The open messages that have left, by receiver and content."""
        self._arrivals: list[tuple[int, int, Note]] = []
        self._lives: dict[int, int] = {}
        self._ended: dict[int, tuple[int, str]] = {}
        self._started_us: dict[int, int] = {}
        """For nodes that have ended: when their next process began."""

    def since(self, version: int, limit: int | None = PAGE_MAX) -> tuple[list[MessageRecord], int]:
        """Return the records that changed after a version, and the version to ask for next."""
        changes = sorted(
            change
            for senders in self._kept
            for kept in senders.values()
            for change in takewhile(lambda each: each[0] > version, reversed(kept.values()))
        )[:limit]
        records = [record for _, record in changes]
        reached = changes[-1][0] if changes else self.version
        if version < self._forgotten[0] <= reached:
            records.append(gap_at(self._forgotten[1], "older records are no longer in memory"))
        return records, reached

    # ---- what nodes report -------------------------------------------------------------------

    def take(self, node: int, report: Report, offset_ns: int = 0) -> None:
        """Take a node's report. `offset_ns` turns its times into Unix time. `match` completes it."""
        until_us = (report.until_ns + offset_ns) // 1000
        is_new = self._lives.get(node) != report.incarnation
        if is_new and node in self._ended and until_us > self._ended[node][0]:
            self._bury(node, *self._ended.pop(node))
        self._lives[node] = report.incarnation
        for note in report.notes:
            at_us = (note.at_ns + offset_ns) // 1000
            if note.what == "received":
                self._arrivals.append((node, at_us, note))
            elif note.what == "sent":
                self._sent((node, report.incarnation, note.number), at_us, note)
            elif note.what == "did":
                self._add(self._record(at_us, note, NUMBERED(node), ""))
            elif note.what == "gap":
                self.gap(node, at_us, f"dropped {note.number:,} of its message records")
            elif message := self._open.get((node, report.incarnation, note.number)):
                self._move(message, at_us, note)
        self.reported_us[node] = until_us

    def gap(self, node: int, at_us: int, words: str) -> None:
        """Record that something of a node is missing."""
        self._sequence += 1
        self._add(replace(gap_at(at_us, words), sequence=self._sequence, sender=NUMBERED(node)))

    def _record(self, at_us: int, note: Note, sender: str, receiver: str) -> MessageRecord:
        self._sequence += 1
        family, summary = self._describe(note.kind, note.fields)
        record = MessageRecord(
            sequence=self._sequence,
            at_us=at_us,
            kind=note.kind,
            sender=sender,
            receiver=receiver,
            summary=summary,
            reason=note.reason,
            fields=note.fields,
            group=note.group,
            family=family,
            id=f"{sender}.{note.number}" if note.number else "",
            fate="under way" if receiver else "",
            duplicate=note.duplicate,
        )
        return self._read_rounds.marked(record)

    def _sent(self, name: tuple[int, int, int], at_us: int, note: Note) -> None:
        record = self._record(at_us, note, NUMBERED(name[0]), NUMBERED(note.peer))
        message = self._open[name] = _Open(name, note.peer, _content(name[0], note), record)
        self._move(message, at_us, note)
        if not record.family:
            self.on_rare(message.record)
        if len(self._open) > KEPT_MAX:
            oldest = next(iter(self._open.values()))
            self._close(oldest, "unknown", at_us, "too many messages were under way")

    def _move(self, message: _Open, at_us: int, note: Note) -> None:
        """Apply the state that a sender reports."""
        record = message.record
        state = note.state
        if record.fate == "held" and state != "held":
            record = replace(record, fate="under way", held_until_us=at_us)
        if state == "held":
            record = replace(record, fate="held")
        elif state == "delayed":
            record = replace(record, delayed=True)
        elif state == "left" and message.left_us is None:
            message.left_us = at_us
            self._left[message.receiver].setdefault(message.content, []).append(message)
        named = note.why or ", ".join(filter(None, map(self._fault_text, note.faults)))
        if note.why or (named and state != "held"):
            message.fault = named
        message.record = replace(record, fault=named or message.fault)
        if state in ("dropped", "lost"):
            self._close(message, "lost" if state == "lost" else "dropped", at_us)
        else:
            self._store(message.record)

    # ---- fates -------------------------------------------------------------------------------

    def match(self, now_us: int) -> None:
        """Join arrivals with their messages, as far as the senders have reported."""
        arrivals = self._arrivals
        self._arrivals = []
        for node, at_us, note in arrivals:
            is_known = (
                self.reported_us.get(note.peer, 0) >= at_us or now_us > at_us + REPORT_TIMEOUT_US
            )
            if not is_known and now_us <= at_us + LAST_WORDS_US:
                self._arrivals.append((node, at_us, note))
                continue
            same = self._left[node].get(_content(note.peer, note), ())
            left = [each for each in same if (each.left_us or 0) <= at_us]
            if left:
                self._close(left[-1], "delivered", at_us)
            elif not is_known:
                self._arrivals.append((node, at_us, note))
            elif same and (same[0].left_us or 0) <= at_us + SKEW_US:
                self._close(same[0], "delivered", at_us)
            else:
                record = self._record(at_us, note, NUMBERED(note.peer), NUMBERED(node))
                fault = "its sending was not recorded"
                self._add(replace(record, fate="delivered", ended_us=at_us, fault=fault))

    def ended(self, node: int, at_us: int, why: str) -> None:
        """Note the end of a node's process. `expire` then gives up the messages that it had, or was sent."""
        self._ended[node] = at_us, why
        self._started_us.pop(node, None)

    def started(self, node: int, at_us: int) -> None:
        """Note that a node has a process. It may receive messages long before its first report."""
        if node in self._ended:
            self._started_us.setdefault(node, at_us)

    def expire(self, now_us: int) -> None:
        """Close the messages whose arrival nobody will report. Call `match` first."""
        for node, (at_us, why) in self._ended.items():
            if now_us > at_us + LAST_WORDS_US:
                self._bury(node, at_us, why)
        for node in self._left:
            since_us = self.reported_us.get(node, 0) - 2 * REPORT_TIMEOUT_US
            for message in self._left_for(node):
                if (message.left_us or 0) < since_us:
                    self._close(message, "unknown", now_us, "its arrival was not recorded")

    def lose(self, node: int, at_us: int, why: str) -> None:
        """Give up every message that has left for a node."""
        for message in self._left_for(node):
            self._close(message, "lost", at_us, why)

    def _bury(self, node: int, at_us: int, why: str) -> None:
        arrived = {_content(note.peer, note) for to, _, note in self._arrivals if to == node}
        for message in list(self._open.values()):
            if message.left_us is None:
                is_lost = message.name[:2] == (node, self._lives.get(node))
            else:
                is_lost = message.receiver == node and message.content not in arrived
                is_lost &= message.left_us < self._started_us.get(node, inf)
                is_lost &= node in self._ended or message.left_us < at_us + LAST_WORDS_US
            if is_lost and (message.left_us or at_us) < at_us:
                # The note of its arrival may have ended with the process.
                self._close(message, "unknown", at_us, f"{why} before it reported an arrival")
            elif is_lost:
                self._close(message, "lost", at_us, why)

    def _left_for(self, node: int) -> Iterable[_Open]:
        return [message for same in self._left[node].values() for message in same]

    def _close(self, message: _Open, fate: Fate, at_us: int, why: str = "") -> None:
        del self._open[message.name]
        if message.left_us is not None:
            left = self._left[message.receiver]
            left[message.content].remove(message)
            if not left[message.content]:
                del left[message.content]
        record = message.record
        at_us = max(at_us, message.record.at_us)
        if record.fate == "held":
            record = replace(record, held_until_us=at_us)
        message.record = replace(record, fate=fate, ended_us=at_us, fault=why or record.fault)
        self._store(message.record)

    def _add(self, record: MessageRecord) -> None:
        self._store(record)
        if not record.family and record.kind != GAP:
            self.on_rare(record)

    def _store(self, record: MessageRecord) -> None:
        self.version += 1
        which = int(bool(record.family) and record.fate != "held")
        counts = self._counts
        for place, senders in enumerate(self._kept):
            if senders[record.sender].pop(record.sequence, None):
                counts[place] -= 1
        senders = self._kept[which]
        senders[record.sender][record.sequence] = self.version, record
        if counts[which] < KEPT_MAX:
            counts[which] += 1
        else:
            version, oldest = max(senders.values(), key=len).popitem(last=False)[1]
            self._forgotten = max(self._forgotten, (version, oldest.at_us))


def _content(sender: int, note: Note) -> Hashable:
    return sender, note.kind, note.group, *note.fields.values()
