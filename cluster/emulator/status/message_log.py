"""Joins the notes of all nodes (`node.tracing.messages`) into records, and keeps the newest. No clock, no I/O.

Theory of operation. The sender of a message notes its content and what faults did to it, and the receiver notes
its arrival. Messages carry no id, so an arrival belongs to the latest message with the same content that had left
before it. The two notes come in any order. So an arrival waits until the sender has reported that moment.

A *note* is one observation of a node, and a *report* is a batch of notes. A *record* is all that is known about one
message, and its *fate* is the outcome, such as delivered or lost.

Each change of a record gets a version. A reader asks for the changes `since` the last version that it has.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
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
LAST_REPORT_US: Final = 200_000
"""The last report of a process may be read this long after its end."""

_RARE: Final = 0
_ROUTINE: Final = 1
"""The two classes of records, as indexes of `MessageLog._kept`."""

Describe = Callable[[str, Mapping[str, Any]], tuple[str, str]]
"""Gives the family and the summary for a kind and its fields."""


@dataclass(slots=True, eq=False)
class _Open:
    """A message whose fate is not known yet."""

    name: tuple[int, int, int]
    """Sender, its incarnation, and its number for the message."""
    receiver: int
    content: Hashable
    record: MessageRecord
    left_us: int | None = None
    fault: str = ""
    """What has hit it. A hold is named only while it lasts."""


class MessageLog:
    """The message records of one cluster. Times are Unix time in microseconds.

    A message is *open* until its fate is known, and has *left* once its sender has given it to the
    socket. A record with a `family`, such as a heartbeat, is *routine*; any other is *rare*.
    """

    def __init__(
        self,
        fault_text: Callable[[int], str] = str,
        describe: Describe = describe_raft,
        on_rare: Callable[[MessageRecord], None] = lambda _: None,
    ) -> None:
        """`fault_text` names a fault by its number, and `describe` gives a record its family and summary."""
        self.version = 0
        self.on_rare = on_rare
        """Gets each new rare record once, before its fate is known."""
        self.reported_us: dict[int, int] = {}
        """For each node, the time up to which it has reported everything."""
        self._fault_text = fault_text
        self._describe = describe
        self._read_rounds = ReadRounds()
        self._sequence = 0
        """The number of the newest record."""
        self._kept: tuple[defaultdict[str, OrderedDict[int, tuple[int, MessageRecord]]], ...]
        self._kept = (defaultdict(OrderedDict), defaultdict(OrderedDict))
        """For `_RARE` and `_ROUTINE`: sender → sequence → (version, record), with the oldest version first."""
        self._counts = [0, 0]
        """How many rare and routine records are kept."""
        self._forgotten = (0, 0)
        """The highest version that is no longer kept, and the time of its record."""
        self._open: OrderedDict[tuple[int, int, int], _Open] = OrderedDict()
        """The open messages by `_Open.name`, oldest first."""
        self._left: defaultdict[int, dict[Hashable, list[_Open]]] = defaultdict(dict)
        """The open messages that have left, by receiver and content."""
        self._arrivals: list[tuple[int, int, Note]] = []
        """Receiver, time and note of each arrival that is not joined with its message yet."""
        self._incarnations: dict[int, int] = {}
        """For each node, the process that sent its last report."""
        self._ended: dict[int, tuple[int, str]] = {}
        """For nodes whose process has ended: when and why."""
        self._started_us: dict[int, int] = {}
        """For nodes that have ended: when their next process began."""

    def since(self, version: int, limit: int | None = PAGE_MAX) -> tuple[list[MessageRecord], int]:
        """Return up to `limit` records that changed after `version`, and the version to ask for next.

        If some of those changes were evicted from memory, a gap record at the end tells the reader so.
        """
        changes: list[tuple[int, MessageRecord]] = []
        for by_sender in self._kept:
            for kept in by_sender.values():
                for record_version, record in reversed(kept.values()):
                    if record_version <= version:
                        break
                    changes.append((record_version, record))
        changes = sorted(changes)[:limit]
        records = [record for _, record in changes]
        reached = self.version
        if changes:
            reached, _ = changes[-1]
        forgotten_version, forgotten_us = self._forgotten
        if version < forgotten_version <= reached:
            records.append(gap_at(forgotten_us, "older records are no longer in memory"))
        return records, reached

    # ---- what nodes report -------------------------------------------------------------------

    def take(self, node: int, report: Report, offset_ns: int = 0) -> None:
        """Turn the notes of a node's report into records. `match` later joins the arrivals with their messages.

        `offset_ns` turns the report's times into Unix time.
        """
        until_us = (report.until_ns + offset_ns) // 1000
        is_new = self._incarnations.get(node) != report.incarnation
        # A new process reports, so the ended one will report no more. Close the messages that ended with it.
        if is_new and node in self._ended and until_us > self._ended[node][0]:
            self._close_for_ended_node(node, *self._ended.pop(node))
        self._incarnations[node] = report.incarnation
        for note in report.notes:
            at_us = (note.at_ns + offset_ns) // 1000
            if note.what == "received":
                self._arrivals.append((node, at_us, note))
            elif note.what == "sent":
                self._sent((node, report.incarnation, note.number), at_us, note)
            elif note.what == "did":  # an action within the node, so it has no receiver
                self._add(self._record(at_us, note, NUMBERED(node), ""))
            elif note.what == "gap":
                self.gap(node, at_us, f"dropped {note.number:,} of its message records")
            elif message := self._open.get((node, report.incarnation, note.number)):
                # An "update" about a message that this node has sent earlier.
                self._apply_state(message, at_us, note)
        self.reported_us[node] = until_us

    def gap(self, node: int, at_us: int, words: str) -> None:
        """Add a record that tells readers that some of a node's messages are missing from the log. `words` say why."""
        self._sequence += 1
        self._add(replace(gap_at(at_us, words), sequence=self._sequence, sender=NUMBERED(node)))

    def _record(self, at_us: int, note: Note, sender: str, receiver: str) -> MessageRecord:
        """Return a new record for a note, with the next sequence number. `receiver` is empty for an action within a node."""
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
        # A heartbeat or a reply that confirms a read moves to the family of reads.
        return self._read_rounds.marked(record)

    def _sent(self, name: tuple[int, int, int], at_us: int, note: Note) -> None:
        """Begin to track a sent message until its fate is known. Beyond `KEPT_MAX` open messages, give up the oldest."""
        sender, _incarnation, _number = name
        record = self._record(at_us, note, NUMBERED(sender), NUMBERED(note.peer))
        message = _Open(name, note.peer, _content_key(sender, note), record)
        self._open[name] = message
        self._apply_state(message, at_us, note)
        if not record.family:  # a record without a family is rare
            self.on_rare(message.record)
        if len(self._open) > KEPT_MAX:
            oldest = next(iter(self._open.values()))
            self._close(oldest, "unknown", at_us, "too many messages were under way")

    def _apply_state(self, message: _Open, at_us: int, note: Note) -> None:
        """Update an open message with the state that its sender reports: held, delayed, left, dropped or lost."""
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
        cause = note.why or ", ".join(filter(None, map(self._fault_text, note.faults)))
        # Remember the cause for later states. A fault that only holds the message is named just while the hold lasts.
        if note.why or (cause and state != "held"):
            message.fault = cause
        message.record = replace(record, fault=cause or message.fault)
        if state in ("dropped", "lost"):
            self._close(message, "lost" if state == "lost" else "dropped", at_us)
        else:
            self._store(message.record)

    # ---- fates -------------------------------------------------------------------------------

    def match(self, now_us: int) -> None:
        """Join each noted arrival with its message, and close that message as delivered.

        An arrival waits while its sender has not reported up to that time, but at most
        `REPORT_TIMEOUT_US`.
        """
        arrivals = self._arrivals
        self._arrivals = []
        for node, at_us, note in arrivals:
            has_sender_reported = self.reported_us.get(note.peer, 0) >= at_us
            may_wait = not has_sender_reported and now_us <= at_us + REPORT_TIMEOUT_US
            # The sender's next report may bring a later message with the same content, which is the better match.
            if may_wait and now_us <= at_us + LAST_REPORT_US:
                self._arrivals.append((node, at_us, note))
                continue
            same_content = self._left[node].get(_content_key(note.peer, note), ())
            sent_before = [message for message in same_content if (message.left_us or 0) <= at_us]
            if sent_before:
                self._close(sent_before[-1], "delivered", at_us)
            elif may_wait:
                self._arrivals.append((node, at_us, note))
            elif same_content and (same_content[0].left_us or 0) <= at_us + SKEW_US:
                self._close(same_content[0], "delivered", at_us)  # the hosts' clocks differ
            else:
                record = self._record(at_us, note, NUMBERED(note.peer), NUMBERED(node))
                fault = "its sending was not recorded"
                self._add(replace(record, fate="delivered", ended_us=at_us, fault=fault))

    def ended(self, node: int, at_us: int, why: str) -> None:
        """Note the end of a node's process. `expire` then gives up its unsent messages, and those sent to it."""
        self._ended[node] = at_us, why
        self._started_us.pop(node, None)

    def started(self, node: int, at_us: int) -> None:
        """Note when an ended node got a new process, so that messages sent after that are not counted as lost."""
        if node in self._ended:
            self._started_us.setdefault(node, at_us)

    def expire(self, now_us: int) -> None:
        """Close the messages whose arrival nobody will report. Call `match` first.

        These are the messages of ended processes, and those whose receiver has reported far beyond their sending.
        """
        for node, (at_us, why) in self._ended.items():
            if now_us > at_us + LAST_REPORT_US:
                self._close_for_ended_node(node, at_us, why)
        for node in self._left:
            overdue_before_us = self.reported_us.get(node, 0) - 2 * REPORT_TIMEOUT_US
            for message in self._in_flight_to(node):
                if (message.left_us or 0) < overdue_before_us:
                    self._close(message, "unknown", now_us, "its arrival was not recorded")

    def lose(self, node: int, at_us: int, why: str) -> None:
        """Close as lost every open message that is on its way to `node`."""
        for message in self._in_flight_to(node):
            self._close(message, "lost", at_us, why)

    def _close_for_ended_node(self, node: int, at_us: int, why: str) -> None:
        """Close the messages that an ended process had not sent yet, and those that were on their way to it."""
        # These messages did arrive, and only wait for `match`.
        arrived = {
            _content_key(note.peer, note)
            for receiver, _, note in self._arrivals
            if receiver == node
        }
        ended_process = (node, self._incarnations.get(node))
        restarted_us = self._started_us.get(node, inf)
        for message in list(self._open.values()):
            if message.left_us is None:
                # Never sent: it is lost if its sender and incarnation are those of the ended process.
                is_lost = message.name[:2] == ended_process
            else:
                is_missing = message.receiver == node and message.content not in arrived
                # A message that left later may still reach the node's next process.
                is_for_ended_process = message.left_us < restarted_us and (
                    node in self._ended or message.left_us < at_us + LAST_REPORT_US
                )
                is_lost = is_missing and is_for_ended_process
            if not is_lost:
                continue
            if message.left_us and message.left_us < at_us:
                # The note of its arrival may have ended with the process.
                self._close(message, "unknown", at_us, f"{why} before it reported an arrival")
            else:
                self._close(message, "lost", at_us, why)

    def _in_flight_to(self, node: int) -> Iterable[_Open]:
        """Return the open messages that have left for a node."""
        return [message for same in self._left[node].values() for message in same]

    def _close(self, message: _Open, fate: Fate, at_us: int, why: str = "") -> None:
        """Give an open message its final fate, and store its record."""
        del self._open[message.name]
        if message.left_us is not None:  # no arrival may match it any more
            left = self._left[message.receiver]
            left[message.content].remove(message)
            if not left[message.content]:
                del left[message.content]
        record = message.record
        # A message cannot end before it was sent, whatever the clocks of two hosts say.
        at_us = max(at_us, message.record.at_us)
        if record.fate == "held":
            record = replace(record, held_until_us=at_us)
        message.record = replace(record, fate=fate, ended_us=at_us, fault=why or record.fault)
        self._store(message.record)

    def _add(self, record: MessageRecord) -> None:
        """Store a record that will not change. Pass it to `on_rare` if it is rare (it has no family) and not a gap."""
        self._store(record)
        if not record.family and record.kind != GAP:
            self.on_rare(record)

    def _store(self, record: MessageRecord) -> None:
        """Keep a record under a new version, in place of its earlier version.

        Rare and routine records each have a limit of `KEPT_MAX`. At the limit, the sender with the most records loses
        its oldest one.
        """
        self.version += 1
        for record_class, by_sender in enumerate(self._kept):
            if by_sender[record.sender].pop(record.sequence, None):
                self._counts[record_class] -= 1
        # A held message counts as rare, so that routine traffic does not evict it while it waits for the user.
        record_class = _ROUTINE if record.family and record.fate != "held" else _RARE
        by_sender = self._kept[record_class]
        by_sender[record.sender][record.sequence] = self.version, record
        if self._counts[record_class] < KEPT_MAX:
            self._counts[record_class] += 1
        else:
            fullest = max(by_sender.values(), key=len)
            _sequence, (version, oldest) = fullest.popitem(last=False)
            self._forgotten = max(self._forgotten, (version, oldest.at_us))


def _content_key(sender: int, note: Note) -> Hashable:
    """Return a key that is equal for the sender's and the receiver's note of one message."""
    return sender, note.kind, note.group, *note.fields.values()
