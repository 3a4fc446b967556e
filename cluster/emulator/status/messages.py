"""`MessageRecord`: one message, or one thing that happened within a node, for every reader.

A record's *fate* is its outcome, such as delivered or lost. A *routine* record, such as a heartbeat, has a `family`; any
other is *rare*. To *fold* a *run* of similar routine records is to show them as one row.

Nothing here knows Raft: a record has a kind, a summary, fields and a fate. `raft_messages` has the words for
Raft's messages, and `message_log` makes records from what the nodes report. Like events, records are numbered
by the supervisor and stored beside the frames. Unlike an event, a record changes until its fate is known. A
later version with the same `sequence` replaces the earlier one (`merged`).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from cluster.common.names import NUMBERED, NodeNames

Fate = Literal["", "under way", "held", "delivered", "dropped", "lost", "unknown"]
"""Empty within a node. A fault or the sender *drops* a message. It is *lost* with a process that ended."""

GAP: Final = "gap"
"""The kind of a record that stands for missing ones. No filter removes it."""
HEARTBEATS: Final = "heartbeats"
RUN_MAX: Final = 3
"""A run is folded if one kind occurs more often than this on one link within `PAUSE_US`."""
SLOW_RUN_MAX: Final = 18
"""The same limit for a whole run. In a slow cluster, one `kv cas` sends up to 6 Appends on a link: 3 entries
(it opens a session, writes, and closes it), and a probe after each. So three such commands stay unfolded."""
PAUSE_US: Final = 1_000_000
"""A pause of this length ends a run of appends, so that single writes stay visible."""


class MessageRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A message from `sender` to `receiver`, or without a receiver, something that `sender` did.

    Times are Unix time in microseconds.
    """

    sequence: int
    at_us: int
    """When it was sent, or happened."""
    kind: str
    sender: str
    """A name such as "n1". It is stored as in `NUMBERED`; `named` gives the one that people read."""
    receiver: str = ""
    summary: str = ""
    """A few words, without the kind and the reason: "term 3, last 17 of term 2"."""
    reason: str = ""
    """Why the sender granted or refused, in its own words."""
    fields: dict[str, Any] = {}
    group: int | None = None
    family: str = ""
    """Routine records of one family are folded together. Empty: a rare record, which is never folded."""
    id: str = ""
    """The name by which verbs find a held message: "n1.17". A restarted node uses the names again."""
    fate: Fate = ""
    fault: str = ""
    """What dropped, delayed, duplicated or held it, or why it was lost."""
    delayed: bool = False
    duplicate: bool = False
    """Whether it is an additional copy of another record's message."""
    held_until_us: int | None = None
    """When it was released or dropped, if it was held before."""
    ended_us: int | None = None
    """When it was received, dropped or lost."""

    @property
    def unix_ms(self) -> int:
        """`at_us` on the scale of frames and events."""
        return self.at_us // 1000

    @property
    def received_us(self) -> int | None:
        """When the receiver read it; None if it has not."""
        return self.ended_us if self.fate == "delivered" else None

    @property
    def failed(self) -> bool:
        """Whether it will never arrive."""
        return self.fate in ("dropped", "lost")

    @property
    def accepted(self) -> bool | None:
        """Whether a reply grants a vote or accepts an Append; None for a record that is no such reply."""
        answer = self.fields.get("granted", self.fields.get("ok"))
        return answer if isinstance(answer, bool) else None

    @property
    def words(self) -> str:
        """The summary and the reason: "term 3, refused: I voted for n2"."""
        return ": ".join(filter(None, (self.summary, self.reason)))

    @property
    def fate_text(self) -> str:
        """What happened to the message and why, as in "duplicate, delayed: FAULT"; empty if it simply arrived."""
        words = []
        if self.duplicate:
            words.append("duplicate")
        if self.delayed and not self.failed:
            words.append("delayed")
        if self.fate not in ("", "delivered"):
            words.append(self.fate)
        return ": ".join(filter(None, (", ".join(words), self.fault)))

    @property
    def text(self) -> str:
        """One line: "n3 → n1 VoteReply term 3, refused: I voted for n2"."""
        if not self.receiver:
            line = f"{self.sender} {self.words}".strip()
            return f"gap: {line}" if self.kind == GAP else line
        fate = f" [{self.fate_text}]" if self.fate_text else ""
        return f"{self.sender} → {self.receiver} {self.kind} {self.words}".rstrip() + fate

    def encode(self) -> dict[str, Any]:
        """Return every field as a plain value, for JSON."""
        return msgspec.structs.asdict(self)


class MessageRow(msgspec.Struct, frozen=True):
    """One line of a sequence diagram: one record, or several routine ones that are folded."""

    records: tuple[MessageRecord, ...]

    @property
    def first(self) -> MessageRecord:
        """The oldest record. Its `sequence` identifies the row while the row grows."""
        return self.records[0]

    @property
    def folded(self) -> bool:
        """Whether the row stands for several records."""
        return len(self.records) > 1

    @property
    def links(self) -> tuple[tuple[str, str], ...]:
        """The distinct (sender, receiver) pairs of the row's messages, in the order in which they first occur."""
        return tuple(
            dict.fromkeys(
                (record.sender, record.receiver) for record in self.records if record.receiver
            )
        )

    @property
    def summary(self) -> str:
        """The record's summary, or what is folded: "12 Heartbeat, 12 HeartbeatReply in 0.6 s"."""
        if not self.folded:
            return self.first.summary
        counts = Counter(record.kind for record in self.records)
        took_s = round((self.records[-1].at_us - self.first.at_us) / 1e6, 1)
        took = f" in {took_s} s" if took_s else ""
        fate = f" [{self.first.fate_text}]" if _fault_effect(self.first) else ""
        return ", ".join(f"{count:,} {kind}" for kind, count in counts.items()) + took + fate

    @property
    def text(self) -> str:
        """The row as one line. A folded row names its nodes: "n1 n2: 12 Heartbeat, 12 HeartbeatReply in 0.6 s"."""
        if not self.folded:
            return self.first.text
        names = dict.fromkeys(
            name for record in self.records for name in (record.sender, record.receiver) if name
        )
        return f"{' '.join(names)}: {self.summary}"


def gap_at(at_us: int, words: str) -> MessageRecord:
    """Return a record that stands for missing ones. Its number is below 0, so it replaces no other."""
    return MessageRecord(sequence=-1 - at_us, at_us=at_us, kind=GAP, sender="", summary=words)


def merged(*batches: Iterable[MessageRecord]) -> list[MessageRecord]:
    """Return the last version of each record, in the order of time."""
    newest = {record.sequence: record for batch in batches for record in batch}
    return sorted(newest.values(), key=lambda record: (record.at_us, record.sequence))


def named(records: Iterable[MessageRecord], names: NodeNames) -> list[MessageRecord]:
    """Return the records with the node names that people read. The content of a message stays as it is.

    Only one name can differ: a user's program calls its last node n0.
    """
    stored_name_of_n0 = NUMBERED(names.zero)
    return [
        replace(
            record,
            sender=names.renamed(record.sender),
            receiver=names.renamed(record.receiver),
            id=".".join(map(names.renamed, record.id.split("."))),
        )
        if stored_name_of_n0 in (record.sender, record.receiver)
        else record
        for record in records
    ]


def as_of(records: Iterable[MessageRecord], unix_ms: int) -> list[MessageRecord]:
    """Return the records as they were at the end of a millisecond: later fates are not known yet."""
    end_us = (unix_ms + 1) * 1000
    return [_before(record, end_us) for record in records if record.at_us < end_us]


def _before(record: MessageRecord, end_us: int) -> MessageRecord:
    """Return a record as it was just before `end_us`: still held or under way, if its fate came later."""
    if (record.held_until_us or 0) >= end_us:
        return replace(record, fate="held", fault="", held_until_us=None, ended_us=None)
    if (record.ended_us or 0) >= end_us:
        # A fault that only delayed the message is known already. The cause of a later drop or loss is not.
        fault = record.fault if record.fate == "delivered" else ""
        return replace(record, fate="under way", fault=fault, ended_us=None)
    return record


def filtered(
    records: Iterable[MessageRecord],
    nodes: Collection[str] = (),
    kinds: Collection[str] = (),
    group: int | None = None,
) -> list[MessageRecord]:
    """Return the records from or to one of `nodes`, of one of `kinds`, and of a group. Empty: any.

    A kind is given in any case, and includes its reply: "vote". The name of a family counts as a kind.
    """
    # The reply to a Vote is a VoteReply. In a user's program, the reply to "read" is "read_ok".
    wanted = {kind.lower() + end for kind in kinds for end in ("", "reply", "_ok")}
    return [
        record
        for record in records
        if record.kind == GAP
        or (
            (not nodes or record.sender in nodes or record.receiver in nodes)
            and (not wanted or record.kind.lower() in wanted or record.family in wanted)
            and (group is None or record.group in (None, group))
        )
    ]


def fold(records: Iterable[MessageRecord]) -> list[MessageRow]:
    """Turn records, in the order of time, into rows. Heartbeats and long runs of routine records share a row.

    A rare or held record has its own row, and nothing is folded across it. Records that different faults have hit are
    not folded together.
    """
    rows: list[MessageRow] = []
    routine: list[MessageRecord] = []
    for record in records:
        if record.family and record.fate != "held":
            routine.append(record)
        else:
            rows += (*_folded(routine), MessageRow((record,)))
            routine = []
    return rows + _folded(routine)


def _folded(routine: Sequence[MessageRecord]) -> list[MessageRow]:
    """Return the rows for routine records. A run of heartbeats or a repetitive run is one row; other records stay single."""
    rows: list[MessageRow] = []
    for run in _runs(routine):
        if run[0].family == HEARTBEATS or _is_repetitive(run):
            rows.append(MessageRow(tuple(run)))
        else:
            rows += (MessageRow((record,)) for record in run)
    return sorted(rows, key=lambda row: (row.first.at_us, row.first.sequence))


def _is_repetitive(run: Sequence[MessageRecord]) -> bool:
    """Tell whether a run of records is too dense or too long to read, so that it should be folded.

    Each kind on each link is counted separately. A run of failed messages is folded sooner.
    """
    count_max = RUN_MAX if run[0].failed else SLOW_RUN_MAX
    times: dict[tuple[str, str, str], list[int]] = {}
    for record in run:
        earlier = times.setdefault((record.sender, record.receiver, record.kind), [])
        is_dense = len(earlier) >= RUN_MAX and record.at_us - earlier[-RUN_MAX] < PAUSE_US
        if is_dense or len(earlier) >= count_max:
            return True
        earlier.append(record.at_us)
    return False


def _runs(routine: Sequence[MessageRecord]) -> Iterator[list[MessageRecord]]:
    """Group records into runs of the same family and fault effect. A long pause ends any run but one of heartbeats."""
    runs: dict[tuple[str, str], list[MessageRecord]] = {}
    for record in routine:
        key = record.family, _fault_effect(record)
        run = runs.get(key)
        if run and record.family != HEARTBEATS and record.at_us - run[-1].at_us > PAUSE_US:
            yield runs.pop(key)
        runs.setdefault(key, []).append(record)
    yield from runs.values()


def _fault_effect(record: MessageRecord) -> str:
    """Return a key that is equal for messages that a fault hit in the same way; empty if no fault hit this one."""
    if record.failed:
        return f"{record.fate} {record.fault}"
    return f"{record.duplicate} {record.fault}" if record.delayed or record.duplicate else ""
