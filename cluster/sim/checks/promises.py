"""What a message promises must be on its sender's disk: two rules of `invariants`."""

from __future__ import annotations

from typing import Final

from cluster.sim.checks.onlooker import GroupPicture, Rule, name_of
from node.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    LogSync,
    LogSyncReply,
    Message,
    NodeBeat,
    Parcel,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    SnapshotFetch,
    SnapshotOffer,
    SnapshotPart,
    TimeoutNow,
)
from node.raft.types import NodeId, Role

PROMISES_NOTHING: Final = (
    PreVote, PreVoteReply, NodeBeat, ReadIndex, SnapshotFetch, SnapshotPart, LogSync, LogSyncReply,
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
