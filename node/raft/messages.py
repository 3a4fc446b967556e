"""The messages of Raft. `node.wire.messages` has the other messages between nodes, and the numbers of all in frames."""

import msgspec

from node.raft.types import NO_INDEX, Batch, BatchMeta, GroupId, Index, NodeId, Term


class Message(msgspec.Struct, frozen=True):
    """The fields that every message between nodes starts with."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term


class PreVote(Message, frozen=True):
    """Asks: would you vote for me in `term`? The sender has not entered that term yet. Thesis §9.6."""

    last_index: Index
    last_term: Term


class PreVoteReply(Message, frozen=True):
    """If granted, `term` is the proposed one. If refused, it is the voter's own."""

    granted: bool


class Vote(Message, frozen=True):
    """RequestVote of Raft §5.2. It leaves only after the sender's term and own vote are durable.

    `transfer`: the leader itself asked for this election, so its followers may vote (thesis
    §4.2.3).
    """

    last_index: Index
    last_term: Term
    transfer: bool = False


class VoteReply(Message, frozen=True):
    """Leaves only after the voter's term and vote are durable (Raft figure 2)."""

    granted: bool


class Append(Message, frozen=True):
    """AppendEntries of Raft §5.3 with whole batches. Without batches it is a probe.

    An outgoing Append contains `BatchMeta` only; the runtime adds the bytes before sending. An
    incoming one contains full `Batch` values.
    """

    prev_index: Index
    prev_term: Term
    commit: Index
    batches: tuple[Batch | BatchMeta, ...]


class AppendReply(Message, frozen=True):
    """The answer to an Append (Raft §5.3).

    Accepted: the log matches up to `index`, and this is durable. Refused: `index` is the refused
    prev_index, and (`hint_index`, `hint_term`) is a batch end from which the leader may continue.
    """

    ok: bool
    index: Index
    hint_index: Index
    hint_term: Term


class Heartbeat(Message, frozen=True):
    """Tells the followers that the leader is alive.

    `commit` is the leader's commit index; a follower uses it only as far as it has checked its log.
    `round` numbers read rounds (ReadIndex, thesis §6.4). `release`: as far as the leader knows, no
    voter needs entries up to this index, so nodes may compact their logs that far. `quiesce` offers
    quiescence (see `node.raft.quiescence`). `lease`: the leader will base a lease on the answer, so the
    follower promises to elect nobody else for an election timeout (`Core.promise`).
    """

    commit: Index
    round: int
    release: Index = NO_INDEX
    quiesce: bool = False
    lease: bool = False


class HeartbeatReply(Message, frozen=True):
    """Answers a heartbeat with the same `round`. It proves that the sender still followed this leader.

    `commit` is the sender's commit index. If it is lower than its match, the follower has
    restarted, and the leader must show it again that the logs match. `received`: the sender's log
    matches the leader's up to this index, durable or not. `quiesce` agrees to quiescence.
    `full`: the sender's disk has no space for clients' writes. `apply_ms`: how long it needs
    before it can lead (`node.policy.lag`). `declines`: it does not fetch the snapshot that was last offered.
    """

    round: int
    commit: Index
    received: Index = NO_INDEX
    quiesce: bool = False
    full: bool = False
    apply_ms: int = 0
    declines: bool = False


class TimeoutNow(Message, frozen=True):
    """Tells a node with a complete log to start an election at once, to become the leader (thesis §3.10).

    `reason` is a number of `node.raft.cause.Reason`.
    """

    reason: int


class Wake(Message, frozen=True):
    """Ends a quiescence, for a node that has no leader and cannot campaign. Nobody enters its `term`."""


class SnapshotOffer(Message, frozen=True):
    """Tells a follower that the leader's log no longer has the entries that it needs next (Raft §7).

    The leader has a snapshot of all entries up to `index`, whose term is `last_term`. It repeats the
    offer until the follower has stored that index.
    """

    index: Index
    last_term: Term


class ReadIndex(Message, frozen=True):
    """A follower asks the leader: how far must I have applied the log to serve my reads? Thesis §6.4."""

    round: int


class ReadIndexReply(Message, frozen=True):
    """The leader's commit index, confirmed by a quorum after the question with the same `round` arrived."""

    round: int
    index: Index
