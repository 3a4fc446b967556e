"""A node must be able to keep what its messages promise: three rules of `invariants`."""

from typing import Final

from cluster.testing.sim.checks.shadow_state import GroupPicture, Rule, name_of
from node.raft.core import Core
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
    Wake,
)
from node.raft.types import NodeId, Role
from node.raft.voter import is_sticky
from node.wire.messages import LogSync, LogSyncReply, NodeBeat, Parcel, SnapshotFetch, SnapshotPart

PROMISES_NOTHING: Final = (
    PreVote, PreVoteReply, NodeBeat, ReadIndex, SnapshotFetch, SnapshotPart, LogSync, LogSyncReply, Wake,
)  # fmt: skip
"""Messages whose term need not be durable."""
PROMISES_A_TERM: Final = (
    Append, Heartbeat, HeartbeatReply, TimeoutNow, SnapshotOffer, ReadIndexReply, Parcel,
)  # fmt: skip
"""Messages whose term must be durable, and that promise nothing else."""

# A node that names a term, or votes, has it on the disk. Checked as each message leaves: O(1).
#
# PreVotes and beats promise nothing, so their term need not be durable.

PROMISE_IS_DURABLE: Final = Rule(
    "promise is durable", "Raft figure 2: persistent state is on stable storage before any reply"
)


def check_durable_term(group: GroupPicture, message: Message) -> None:
    """Compare the term in a message with the sender's disk."""
    state = group.nodes[message.sender].durable.hard_state
    if state.term < message.term:
        raise PROMISE_IS_DURABLE.broken(
            f"node {message.sender} sends {type(message).__name__} of term {message.term};"
            f" its disk says {state.term}"
        )


def check_durable_vote(group: GroupPicture, voter: NodeId, term: int, candidate: NodeId) -> None:
    """Compare a vote in a message with the voter's disk."""
    stored = group.durable_votes.get((voter, term))
    # The disk may skip a vote if it stores a later term, in which this vote has no meaning.
    outlived = group.nodes[voter].durable.hard_state.term > term and not stored
    if stored != candidate and not outlived:
        raise PROMISE_IS_DURABLE.broken(
            f"node {voter} votes for {candidate} in term {term}; its disk says {stored}"
        )


# A node that acknowledges entries has them on the disk, and its leader has the same. O(new entries).

ACK_IS_DURABLE: Final = Rule(
    "ack is durable", "Raft §5.3, thesis §10.2.1: an ack names entries that are on the disk"
)


def check_ack(group: GroupPicture, message: AppendReply) -> None:
    """Compare a successful reply with the sender's disk, and with its leader's log."""
    durable = group.nodes[message.sender].durable
    if message.index <= durable.start.index:  # nothing, or covered by a durable snapshot
        return
    batch = durable.ending_at(message.index)
    if batch is None:
        raise ACK_IS_DURABLE.broken(
            f"node {message.sender} acks {message.index}, its disk ends elsewhere: {durable}"
        )
    leader = group.nodes[message.to]
    if leader.role is not Role.LEADER or leader.last_term != message.term:
        return
    for meta in reversed(leader.log):
        if meta.base_index <= batch.base_index:
            if (meta.term, meta.base_index) != (batch.term, batch.base_index):
                raise ACK_IS_DURABLE.broken(
                    f"node {message.sender} acks {name_of(batch)}, its leader has {name_of(meta)}"
                )
            return


# A node that has answered a heartbeat for a lease refuses votes for an election timeout, by its own clock and
# also after a restart. Checked after each turn: O(1). A stale read would need several more coincidences.

LEASE_IS_PROTECTED: Final = Rule(
    "lease is protected", "thesis §6.4.1: no vote while the leader's lease may rely on this node"
)


def check_lease(core: Core, promised_until: int, now: int) -> None:
    """Called while a lease may rely on a node."""
    if not is_sticky(core, now):
        raise LEASE_IS_PROTECTED.broken(
            f"node {core.config.node} would vote {(promised_until - now) / 1e6:.0f} ms before its promise ends"
        )
