"""Reads a node's WAL for people: the entries in words, their fates, and the fsyncs that they shared.

Fate. A WAL does not store the commit index. The evidence is the status of the nodes, and the compaction points in
the logs, which are always committed. Log Matching (Raft §5.3) extends it. Only one leader writes the entries of a
term, so a committed entry proves all earlier ones of its term, on every node. The first entry of a term has the same
predecessor in every log, so that one is committed too. Copies on a majority prove nothing (Raft figure 8).

Fsyncs. A WAL does not record them. Each frame has the position up to which the log was durable when it was
written, so an fsync ended at each of these positions. With the driver "pipeline", two fsyncs can end without a write
between them. They look like one.

Memory grows with the terms and truncations of a log and with the fsyncs of one segment, but not with the entries.
"""

import os
import struct
from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from cluster.common.names import NUMBERED
from cluster.common.text.plain import printable
from node.dlog.records import unpack_head, unpack_records
from node.kv.actions import Action, action_of, membership_words
from node.kv.effects import Effect, Effects
from node.limits import BATCH_BODY_BYTES_MAX
from node.raft.types import Buffer
from node.storage.records import hard_state_of
from wal.compression import codec_of, decompress
from wal.errors import FrameError, WalError
from wal.frame import Kind, RecordHeader, body_of_hard_state, split_batch_body
from wal.segment import decode_checkpoint, number_of_position
from wal.tools.survey import Sight

if TYPE_CHECKING:
    from cluster.emulator.status.frames import ClusterFrame
    from cluster.emulator.status.nodes import NodeFrame
    from node.status.metrics import GroupSnapshot

_UNDECODABLE: Final = (WalError, ValueError, struct.error)


class Fate(StrEnum):
    """What became of an entry."""

    COMMITTED = "committed"
    UNCOMMITTED = "uncommitted"
    DISCARDED = "discarded"
    UNKNOWN = "–"


@dataclass(slots=True)
class Commits:
    """The evidence about one Raft group, from all nodes."""

    last_of: dict[int, int] = field(default_factory=dict)
    """By term: the highest index that is known to be committed."""
    before: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By term: index and term of the entry before its first one."""
    pending: tuple[range, int] = (range(0), 0)
    """The indexes that the newest leader has not committed yet, and its term."""
    effects: Sequence[Effects] = ()
    """What the nodes remember of the entries that they have applied."""

    def effect_of(self, index: int) -> Effect | None:
        """Return what a committed entry did; None if no node knows."""
        return next(filter(None, (known.of(index) for known in self.effects)), None)

    def commit(self, index: int, term: int) -> None:
        """Note a committed entry."""
        while term and self.last_of.get(term, 0) < index:
            self.last_of[term] = index
            index, term = self.before.get(term, (0, 0))

    def link(self, term: int, index: int, earlier_term: int) -> None:
        """Note that the entries of `term` begin after `index`."""
        if 0 < earlier_term < term:
            self.before[term] = index, earlier_term
            if term in self.last_of:
                self.commit(index, earlier_term)

    def excludes(self, index: int, term: int) -> bool:
        """Tell whether an entry conflicts with a committed one, since terms never fall along a log."""
        return any(
            index <= last if other < term else index > self.before.get(other, (last - 1,))[0]
            for other, last in self.last_of.items()
            if other != term
        )


Evidence = defaultdict[int, Commits]
"""By Raft group."""


def take_status(evidence: Evidence, frame: ClusterFrame) -> None:
    """Add what the nodes of a cluster report, or have reported before they died."""
    for group, commits in evidence.items():
        states = [(part, state) for part in frame.nodes if (state := part.last_group(group))]
        newest = max((state.term for _, state in states), default=0)
        commits.pending = range(0), 0
        for part, state in states:
            runs = dict(zip(state.log[::2], state.log[1::2], strict=True))
            for (_, earlier_term), (first, term) in pairwise(runs.items()):
                commits.link(term, first - 1, earlier_term)
            term = max((term for first, term in runs.items() if first <= state.commit), default=0)
            commits.commit(state.commit, term)
            has_led = (state.leader or state.lost_leader) == part.node
            if has_led and part.fresh and term == state.term == newest:
                commits.pending = range(state.commit + 1, state.last + 1), term


def has_entry(state: GroupSnapshot, index: int, term: int) -> bool:
    """Tell whether a status shows that its node has an entry."""
    runs = zip(state.log[::2], state.log[1::2], strict=True)
    own_term = max((own for first, own in runs if first <= index), default=0)
    return index <= state.last and own_term == term


class Decoded(NamedTuple):
    """A frame with its meaning."""

    sight: Sight
    actions: list[tuple[int, Action]]
    """Each with its index; 0 for what is not an entry."""
    fate: Fate | None = None
    """Raft commits and truncates whole batches. None unless this is one."""
    fsync: int | None = None
    """Counted from the start of the segment. None if nothing proves that the frame is durable."""
    effects: Mapping[int, Effect | None] = {}
    """By index, for committed entries."""


@dataclass(slots=True)
class _Group:
    """The outline of one group in one log."""

    last: int = 0
    released: int = 0
    runs: list[tuple[int, int]] = field(default_factory=list)
    """First index and term of each run of equal terms."""
    cuts: list[tuple[int, int]] = field(default_factory=list)
    """Position and index of the truncations that no later one includes. So both ascend."""


class Outline:
    """Learns from the frames of one log, in their order, and then explains each of them."""

    def __init__(self, directory: str, evidence: Evidence) -> None:
        """Several logs of one cluster may share their `evidence`."""
        self.evidence = evidence
        self.groups = defaultdict[int, _Group](_Group)
        self.durable = 0
        """The log is known to be durable up to this position."""
        self.last: Sight | None = None
        """The newest valid frame."""
        self.is_raft = os.path.basename(os.path.realpath(directory)) != "dlog"
        """False for the records of the distributed log, which Raft does not replicate."""
        self.segment = 0
        self._sync_ends = array("Q")

    def take(self, sight: Sight) -> None:
        """Learn from the next frame."""
        if sight.frame is None:
            for group in self.groups.values():
                group.runs.clear()  # the damage may hide a truncation
            return
        self.last = sight
        self.take_sync(sight)
        kind, number, count, term, index, _ = sight.frame.fields
        if kind == Kind.BATCH:
            group, commits = self.groups[number], self.evidence[number]
            if index > group.last + 1:
                group.runs.clear()
            if index > group.last:  # or else it is a copy, which frees an old segment
                if not group.runs or group.runs[-1][1] != term:
                    commits.link(term, index - 1, group.runs[-1][1] if group.runs else 0)
                    group.runs.append((index, term))
                group.last = index + count - 1
        elif kind == Kind.TRUNCATE:
            group = self.groups[number]
            group.last = min(group.last, index - 1)
            group.runs = [run for run in group.runs if run[0] < index]
            group.cuts = [*(cut for cut in group.cuts if cut[1] < index), (sight.position, index)]
        elif kind == Kind.RELEASE:
            self._release(number, index, term)
        elif kind == Kind.CHECKPOINT:
            with suppress(FrameError):  # `decode` reports it
                for each in decode_checkpoint(sight.frame.body).groups:
                    self._release(each.group, each.released_index, each.released_term)
                    if each.last_index > (group := self.groups[each.group]).last:
                        group.last, group.runs = each.last_index, []

    def _release(self, number: int, index: int, term: int) -> None:
        group = self.groups[number]
        self.evidence[number].commit(index, term)
        group.released = max(group.released, index)
        if index and index >= group.last:
            group.last, group.runs = index, [(index, term)]

    def take_sync(self, sight: Sight) -> None:
        """Learn only about fsyncs. Those of the previous segment are forgotten."""
        if (segment := number_of_position(sight.position)) != self.segment:
            self.segment, self._sync_ends = segment, array("Q", [segment << 32])
        if sight.frame is not None and sight.frame.durable_pos > self._sync_ends[-1]:
            self._sync_ends.append(sight.frame.durable_pos)
            self.durable = max(self.durable, sight.frame.durable_pos)
        self.durable = max(self.durable, segment << 32)

    def take_durable(self, node: NodeFrame | None) -> None:
        """Learn from the node's status how far its log is durable."""
        if node and (snapshot := node.snapshot or node.last_snapshot):
            self.durable = max(self.durable, snapshot.wal.durable_position)

    def explain(self, sight: Sight, actions: list[tuple[int, Action]]) -> Decoded:
        """Add fate, effects and fsync. The fsync is known for the segment that `take_sync` saw last."""
        header, position = sight.header, sight.position
        if header is None or sight.damage is not None:
            return Decoded(sight, actions)
        is_synced = position < self.durable and number_of_position(position) == self.segment
        fate = self._fate(header, position) if self.is_raft and header.kind is Kind.BATCH else None
        fsync = bisect_right(self._sync_ends, position) if is_synced else None
        if fate is not Fate.COMMITTED:
            return Decoded(sight, actions, fate, fsync)
        commits = self.evidence[header.group]
        effects = {index: commits.effect_of(index) for index, _ in actions}
        return Decoded(sight, actions, fate, fsync, effects)

    def _fate(self, header: RecordHeader, position: int) -> Fate:
        group, commits = self.groups[header.group], self.evidence[header.group]
        index, term = header.base_index + header.count - 1, header.term
        later = bisect_right(group.cuts, (position,))
        if later < len(group.cuts) and group.cuts[later][1] <= index:
            return Fate.DISCARDED
        if index <= commits.last_of.get(term, 0):
            return Fate.COMMITTED
        if commits.excludes(
            index, term
        ):  # a snapshot from the leader discards without a truncation
            return Fate.DISCARDED if index <= group.released else Fate.UNCOMMITTED
        pending, leaders_term = commits.pending
        return Fate.UNCOMMITTED if index in pending and term == leaders_term else Fate.UNKNOWN

    def decode(self, sight: Sight, entries_max: int | None = None) -> list[tuple[int, Action]]:
        """Return `Decoded.actions`; none for a damaged frame."""
        header, frame = sight.header, sight.frame
        if header is None or frame is None:
            return []
        try:
            if header.kind is not Kind.BATCH:
                return [(0, self._own_action(header, frame.body))]
            body = decompress(codec_of(header.flags), frame.body, BATCH_BODY_BYTES_MAX)
            if not self.is_raft:
                return [(header.base_index, _of_dlog(header, body))]
            entries = islice(split_batch_body(header.count, body), entries_max)
            return list(enumerate(map(action_of, entries), header.base_index))
        except _UNDECODABLE as error:
            return [(0, Action.plain("data", f"cannot be decoded: {printable(str(error))}"))]

    def _own_action(self, header: RecordHeader, body: Buffer) -> Action:
        term, index = header.term, header.base_index
        if header.kind is not Kind.HARD_STATE:
            words = {
                Kind.TRUNCATE: f"truncate: discard the entries from {index} on",
                Kind.RELEASE: f"release the entries up to {index}",
                Kind.CHECKPOINT: f"segment {index} begins",
                Kind.OPEN: "the node opens the log",
                Kind.SEAL: "clean stop",
            }
            return Action(header.kind.name.lower(), words[header.kind])
        if not self.is_raft:
            return Action("hard_state", f"refuse the sequencers before term {term}")
        state = hard_state_of(term, *body_of_hard_state(body))
        vote = f"vote for {NUMBERED(state.vote)}" if state.vote else "no vote"
        members = [membership_words(change.membership) for change in state.changes[-1:]]
        return Action("vote", "; ".join([f"term {term}, {vote}", *members]))


def _of_dlog(header: RecordHeader, body: Buffer) -> Action:
    """Decode the payload or the head of a batch of the distributed log (`node.dlog.storage`)."""
    if not header.term:
        head = unpack_head(body)
        what = f"{head.origin.marker} marker" if head.origin.marker else "the records above"
        place = f"partition {head.partition}, offsets {head.offset}-{head.end - 1}"
        return Action("record", f"{what}: {place}, copies on {NUMBERED.join(head.copyset)}")
    parts = []
    for record in unpack_records(body):
        if record is None:
            parts.append(Action("record", "compacted"))
        else:
            words = "{1}" if record.key is None else "{0} = {1}"
            words = "tombstone {0}" if record.value is None else words
            operands = (record.key or b"", record.value or b"")
            parts.append(Action("record", words, "", operands, record.key))
    return Action("record", "append", parts=parts)
