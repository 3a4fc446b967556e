"""The messages between nodes that the Raft core never sees, and the numbers of all messages in frames.

The first part of a frame is its seal and envelope (`node.wire.codec`). These messages have further parts. All others
use the control channel.

    Append              data channel       header and body of each batch; the seal covers bytes 0..59 of each header
    Parcel              data channel       two parts for each message of the distributed log
    Relay, RelayReply   data channel       an even number of pieces of at most 8 MiB
    SnapshotPart        snapshot channel   its bytes

Joined, the pieces of a Relay or RelayReply are a msgpack list of:

    [client's connection, incarnation of the relaying node, [part, …], group, index, term]

The last three are 0 except in an OK reply to a WRITE. Network faults affect both messages, but a duplicated or
replayed Relay arrives only once, as over TCP.

On a paced link, a piece whose frame has the size 0 only asks for a receipt (`node.transport.paced`).
"""

from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
    Wake,
)
from node.raft.types import Buffer, Index, Term


class SnapshotFetch(Message, frozen=True):
    """Asks a node for the part of its snapshot at `index` that begins at byte `offset`.

    Fetches and parts only copy a file (see `node.storage.transfer`). Raft takes no part in that, so
    `term` is 0.
    """

    index: Index
    offset: int
    length: int = 0
    """The most bytes to send; 0: the sender decides."""


class SnapshotPart(Message, frozen=True):
    """A part of a snapshot's file, which has `size` bytes. An empty part: the sender no longer has it."""

    index: Index
    offset: int
    size: int
    content: Buffer


class LogSync(Message, frozen=True):
    """Asks a node without syncs to sync its log up to an entry (`node.runtime.quorum_sync`). `term` is 0."""

    index: Index
    last_term: Term


class LogSyncReply(Message, frozen=True):
    """The entry is durable on the sender. A node that lacks it does not answer."""

    index: Index
    last_term: Term


class NodeBeat(Message, frozen=True):
    """Says that the sender's process is alive, for all its quiescent groups.

    `ack` asks for a beat in return. `pace` is `USUAL`, `IDLE` or `ALERTING` (see `node.runtime.failure_detector`).
    `group` and `term` are 0, because every message has these fields.
    """

    ack: bool
    pace: int = 0


USUAL, IDLE, ALERTING = range(3)


class Parcel(Message, frozen=True):
    """Messages of the distributed log, with two parts each. Raft does not read them. `group` and `term` are 0."""

    parts: tuple[Buffer, ...]


class Relay(Parcel, frozen=True):
    """Requests of clients that talk to the sender alone (`node.transport.forwarding`). Raft never sees them."""


class RelayReply(Parcel, frozen=True):
    """Replies for the clients of the receiver, whose requests came in a `Relay`."""


Bulk = Append | SnapshotPart | Parcel
"""Each of these has a frame of its own."""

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
    23: Wake,
}
"""Number in frames → type. Numbers are never reused."""
