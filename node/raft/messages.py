"""The messages between nodes. `MESSAGE_TYPES` gives each type its number in frames.

Every message has a group, sender, receiver and term. Numbers are never reused.

The first part of a frame is its seal and envelope (`node.lanes.codec`). These messages have further parts. All others
use the control channel.

    Append              data channel       header and body of each batch; the seal covers bytes 0..59 of each header
    Parcel              data channel       two parts for each message of the distributed log
    Relay, RelayReply   data channel       an even number of pieces of at most 8 MiB
    SnapshotPart        snapshot channel   its bytes

Joined, the pieces of a Relay or RelayReply are a msgpack list of:

    [client's connection, life of the relaying node, [part, …], group, index, term]

The last three are 0 except in an OK reply to a WRITE. Network faults affect both messages, but a duplicated or
replayed Relay arrives only once, as over TCP.

On a paced link, a piece whose frame has the size 0 only asks for a receipt (`node.lanes.paced`).
"""

from __future__ import annotations

import msgspec

from node.raft.types import NO_INDEX, Batch, BatchMeta, Buffer, GroupId, Index, NodeId, Term


class PreVote(msgspec.Struct, frozen=True):
    """Asks: would you vote for me in `term`? The sender has not entered that term yet. Thesis §9.6."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    last_index: Index
    last_term: Term


class PreVoteReply(msgspec.Struct, frozen=True):
    """If granted, `term` is the proposed one. If refused, it is the voter's own."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    granted: bool


class Vote(msgspec.Struct, frozen=True):
    """RequestVote of Raft §5.2. It leaves only after the sender's term and own vote are durable.

    `transfer`: the leader itself asked for this election, so its followers may vote (thesis
    §4.2.3).
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    last_index: Index
    last_term: Term
    transfer: bool = False


class VoteReply(msgspec.Struct, frozen=True):
    """Leaves only after the voter's term and vote are durable (Raft figure 2)."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    granted: bool


class Append(msgspec.Struct, frozen=True):
    """AppendEntries of Raft §5.3 with whole batches. Without batches it is a probe.

    An outgoing Append contains `BatchMeta` only; the runtime adds the bytes before sending. An
    incoming one contains full `Batch` values.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    prev_index: Index
    prev_term: Term
    commit: Index
    batches: tuple[Batch | BatchMeta, ...]


class AppendReply(msgspec.Struct, frozen=True):
    """The answer to an Append (Raft §5.3).

    Accepted: the log matches up to `index`, and this is durable. Refused: `index` is the refused
    prev_index, and (`hint_index`, `hint_term`) is a batch end from which the leader may continue.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    ok: bool
    index: Index
    hint_index: Index
    hint_term: Term


class Heartbeat(msgspec.Struct, frozen=True):
    """Tells the followers that the leader is alive.

    `commit` is the leader's commit index; a follower uses it only as far as it has checked its log.
    `round` numbers read rounds (ReadIndex, thesis §6.4). `release`: as far as the leader knows, no
    voter needs entries up to this index, so nodes may compact their logs that far. `quiesce` offers
    quiescence (see `node.raft.quiescence`). `lease`: the leader will base a lease on the answer, so the
    follower promises to elect nobody else for an election timeout (`Core.promise`).
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    commit: Index
    round: int
    release: Index = NO_INDEX
    quiesce: bool = False
    lease: bool = False


class HeartbeatReply(msgspec.Struct, frozen=True):
    """Answers a heartbeat with the same `round`. It proves that the sender still followed this leader.

    `commit` is the sender's commit index. If it is lower than its match, the follower has
    restarted, and the leader must show it again that the logs match. `received`: the sender's log
    matches the leader's up to this index, durable or not. `quiesce` agrees to quiescence.
    `full`: the sender's disk has no space for clients' writes. `apply_ms`: how long it needs to apply its log
    (`node.raft.readiness`). A chosen leader, and a node that declines a transfer, sends its whole lag there.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    round: int
    commit: Index
    received: Index = NO_INDEX
    quiesce: bool = False
    full: bool = False
    apply_ms: int = 0


class TimeoutNow(msgspec.Struct, frozen=True):
    """Tells a node with a complete log to start an election at once, to become the leader (thesis §3.10).

    `reason` is a number of `node.raft.cause.Reason`.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    reason: int


class SnapshotOffer(msgspec.Struct, frozen=True):
    """Tells a follower that the leader's log no longer has the entries that it needs next (Raft §7).

    The leader has a snapshot of all entries up to `index`, whose term is `last_term`. It repeats the
    offer until the follower has stored that index.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    index: Index
    last_term: Term


class SnapshotFetch(msgspec.Struct, frozen=True):
    """Asks a node for the part of its snapshot at `index` that begins at byte `offset`.

    Fetches and parts only copy a file (see `node.storage.transfer`). Raft takes no part in that, so
    `term` is 0.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    index: Index
    offset: int
    length: int = 0
    """The most bytes to send; 0: the sender decides."""


class SnapshotPart(msgspec.Struct, frozen=True):
    """A part of a snapshot's file, which has `size` bytes. An empty part: the sender no longer has it."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    index: Index
    offset: int
    size: int
    content: Buffer


class LogSync(msgspec.Struct, frozen=True):
    """Asks a node without syncs to sync its log up to an entry (`node.storage.quorum_sync`). `term` is 0."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    index: Index
    last_term: Term


class LogSyncReply(msgspec.Struct, frozen=True):
    """The entry is durable on the sender. A node that lacks it does not answer."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    index: Index
    last_term: Term


class ReadIndex(msgspec.Struct, frozen=True):
    """A follower asks the leader: how far must I have applied the log to serve my reads? Thesis §6.4."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    round: int


class ReadIndexReply(msgspec.Struct, frozen=True):
    """The leader's commit index, confirmed by a quorum after the question with the same `round` arrived."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    round: int
    index: Index


class NodeBeat(msgspec.Struct, frozen=True):
    """Says that the sender's process is alive, for all its quiescent groups.

    `ack` asks for a beat in return. `pace` is `USUAL`, `DOZING` or `ROUSING` (see `node.pulse`).
    `group` and `term` are 0, because every message has these fields.
    """

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    ack: bool
    pace: int = 0


USUAL, DOZING, ROUSING = range(3)


class Parcel(msgspec.Struct, frozen=True):
    """Messages of the distributed log, with two parts each. Raft does not read them. `group` and `term` are 0."""

    group: GroupId
    sender: NodeId
    to: NodeId
    term: Term
    parts: tuple[Buffer, ...]


class Relay(Parcel, frozen=True):
    """Requests of clients that talk to the sender alone (`node.lanes.relay`). Raft never sees them."""


class RelayReply(Parcel, frozen=True):
    """Replies for the clients of the receiver, whose requests came in a `Relay`."""


Bulk = Append | SnapshotPart | Parcel
"""Each of these has a frame of its own."""

Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | NodeBeat
    | TimeoutNow
    | SnapshotOffer
    | SnapshotFetch
    | SnapshotPart
    | LogSync
    | LogSyncReply
    | ReadIndex
    | ReadIndexReply
    | Parcel
)

MESSAGE_TYPES: dict[int, type[Message]] = {
    1: PreVote,
    2: PreVoteReply,
    3: Vote,
    4: VoteReply,
    5: Append,
    6: AppendReply,
    7: Heartbeat,
    8: HeartbeatReply,
    9: NodeBeat,
    10: TimeoutNow,
    11: SnapshotOffer,
    12: SnapshotFetch,
    13: SnapshotPart,
    16: ReadIndex,
    17: ReadIndexReply,
    18: Parcel,
    19: Relay,
    20: RelayReply,
    21: LogSync,
    22: LogSyncReply,
}
"""Number in frames → type."""
