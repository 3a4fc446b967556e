"""Basic types of the Raft core: identifiers, batches and configuration.

All times are integers: nanoseconds of one monotonic clock of the caller. The core only compares and
adds them.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NewType

import msgspec

Term = NewType("Term", int)
Index = NewType("Index", int)
NodeId = NewType("NodeId", int)
GroupId = NewType("GroupId", int)
ReadContext = NewType("ReadContext", int)

NO_NODE = NodeId(0)
NO_TERM = Term(0)
NO_INDEX = Index(0)

LONG_AGO = -(1 << 62)
FOREVER = 1 << 62
"""A time before, and a time after, all others (ns)."""

Buffer = bytes | bytearray | memoryview


class Role(Enum):
    """The role of a node in a group (Raft §5.1; PRE_CANDIDATE: thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class BatchMeta(msgspec.Struct, frozen=True, gc=False):
    """The identity and size of a batch. The core never needs its bytes.

    (term, base_index) identifies a batch in a group, because a leader creates only one batch per
    base index. `size` is header plus body in bytes.
    """

    term: Term
    base_index: Index
    count: int
    size: int

    @property
    def last_index(self) -> Index:
        """Index of the last entry in the batch."""
        return self.base_index + self.count - 1  # type: ignore[return-value]  # `Index()` doubles the time


class Batch(msgspec.Struct, frozen=True):
    """An encoded batch. The bytes are the same in messages, in every log and in memory.

    The core passes on `header`, `body` and `leader_time_ms` (replicated time) without reading them.
    """

    meta: BatchMeta
    leader_time_ms: int
    header: bytes
    body: Buffer
    membership: Membership | None = None
    """Set if this is the entry of a membership."""


class Membership(msgspec.Struct, frozen=True):
    """The nodes of a group (Raft §6).

    A change to other voters takes three steps, each an entry of the log:

    1. `incoming` are the future voters. Those that do not vote yet are learners: they get the log.
    2. When they have caught up, `incoming` become the `voters`, and the voters before are `outgoing`.
       Now elections and commits need a majority of both (joint consensus).
    3. When that is committed, `outgoing` may go.
    """

    voters: tuple[NodeId, ...]
    outgoing: tuple[NodeId, ...] = ()
    incoming: tuple[NodeId, ...] = ()
    permanent_learners: tuple[NodeId, ...] = ()
    """They get the log, and no step gives them a vote. No quorum depends on them, so one entry changes them.
    A promotion moves a node from here to `incoming`."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Every node that gets the log, sorted."""
        return tuple(
            sorted({*self.voters, *self.outgoing, *self.incoming, *self.permanent_learners})
        )

    @property
    def learners(self) -> tuple[NodeId, ...]:
        """The nodes that get the log, and will vote when they have caught up."""
        return tuple(node for node in self.incoming if node not in self.voters)

    @property
    def is_changing(self) -> bool:
        """Whether further steps follow."""
        return bool(self.outgoing or self.incoming)

    def may_vote(self, node: NodeId) -> bool:
        """Tell whether a node may become leader, and whether its vote counts."""
        return node in self.voters or node in self.outgoing


class MembershipChange(msgspec.Struct, frozen=True):
    """A membership and the place of its entry. A node uses it from the moment when it has the entry."""

    index: Index
    term: Term
    membership: Membership


class HardState(msgspec.Struct, frozen=True):
    """Term and vote. They must be durable before any reply that depends on them (Raft figure 2).

    `changes` are the membership entries of the log: the last committed one, and those after it. So a
    start need not read the log for them.
    """

    term: Term = NO_TERM
    vote: NodeId = NO_NODE
    changes: tuple[MembershipChange, ...] = ()


class LogStart(msgspec.Struct, frozen=True):
    """The compaction point: a snapshot contains all entries up to `index` (0, 0: none)."""

    index: Index = NO_INDEX
    term: Term = NO_TERM


BatchBuilder = Callable[[Term, Index, Membership | None], Batch]
"""Encodes a batch of the core itself: a membership, or (None) the empty batch that a new leader appends
(Raft §5.4.2 and §8).
"""


HOLD_BYTES_MAX: Final = 256 << 20


@dataclass(frozen=True, slots=True)
class CoreConfig:
    """Configuration of one group on one node. Times are in ns; windows are in bytes and messages."""

    group: GroupId
    node: NodeId
    voters: tuple[NodeId, ...]
    """The first voters of the group. The log has all later changes."""
    seed: int
    """Seed of the random election timeouts. The same seed gives the same timeouts."""
    rank: int = 0
    ranks: int = 1
    """The timeouts of this node come from part `rank` of `ranks` equal parts of the range. So each
    group can prefer another node as its leader (rank 0).
    """
    heartbeat_ns: int = 50_000_000
    election_ns_min: int = 150_000_000
    election_ns_max: int = 300_000_000
    message_bytes_max: int = 4 << 20
    """Maximum size of the batches in one Append. A single larger batch is sent alone."""
    message_batches_max: int = 16
    """Each batch costs time, however small it is. A window of 64 messages has at most 1,024 batches. By
    bytes alone it could have 80,000, and the leader would send no heartbeat for seconds."""
    window_bytes_max: int = 16 << 20
    window_messages_max: int = 64
    uncommitted_bytes_max: int = 64 << 20
    hold_bytes_max: int = HOLD_BYTES_MAX
    """How much log, of all its groups, a node keeps for voters that are behind. Beyond that it gets a snapshot."""
    incarnation: int = field(default=0, kw_only=True)
    """The number of this process (`node.transport.incarnations`). Read rounds are counted from it, so that an answer
    to an earlier process confirms none of them."""
    announces_commit: bool = field(default=False, kw_only=True)
    """Whether a leader tells its followers at once that the whole log is committed, and not with the next
    heartbeat. Their watches and local reads are then as fresh as etcd's, for one more Append per lone write."""
    pre_vote: bool = field(default=True, kw_only=True)
    """False: elections as in the Raft paper, without PreVote and leader stickiness."""
    timers_only: bool = field(default=False, kw_only=True)
    """Whether the timers always run, and nothing else starts an election: no quiescence, and no campaign because a
    connection broke."""
    stretches: bool = field(default=True, kw_only=True)
    """Whether the election timeouts grow while the caller's loop is slow (`election.timeouts_in_force`)."""
    silent_bytes_max: int = field(default=HOLD_BYTES_MAX, kw_only=True)
    """A lower `hold_bytes_max` for a voter that does not answer. One that answers keeps the full limit, or else it
    could need one snapshot after the other."""

    def __post_init__(self) -> None:
        """Check that the voters are distinct, and that the timers, the rank and the size limits are consistent."""
        assert len(set(self.voters)) == len(self.voters)
        assert 0 < self.heartbeat_ns < self.election_ns_min <= self.election_ns_max
        assert 0 <= self.rank < self.ranks
        assert self.message_bytes_max <= self.window_bytes_max
