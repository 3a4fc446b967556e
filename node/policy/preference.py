"""When the leadership returns to a preferred node (`handover.RULES`).

A group is *quiescent* when it is idle and has stopped its heartbeats; otherwise it is *under load*. The *backoff*
is the growing delay between attempts to hand the leadership to a preferred node.
"""

from collections.abc import Collection
from typing import Final

from node.policy.state import PolicyState
from node.raft.all_roles import heard_peers, heard_voters
from node.raft.cause import Reason
from node.raft.types import NO_NODE, NodeId

_SLOW_UNITS: Final = 12
"""A preferred node with a slow disk waits for a fast write, or for so many `transfer_ns` of this term."""
_NO_FAILURES: Final = (Reason.CONNECTION, Reason.REQUEST, Reason.STOP)


def preferred_node(group: int, voters: Collection[int], chosen: int) -> NodeId:
    """Return the node that should lead a group when it is idle.

    That is `chosen` if it is a voter. Otherwise the groups are spread evenly over the voters.
    """
    return NodeId(chosen if chosen in voters else sorted(voters)[group % len(voters)])


def next_leader(state: PolicyState, now: int) -> NodeId | None:
    """Return the preferred node that should take over the leadership now.

    Return None if no handover is wanted, and NO_NODE if one is wanted but no preferred node is ready. Under load, a
    node must have been ready for `transfer_ns`, so that one which keeps failing does not pause writes again and
    again. Among the ready nodes, the one with the fewest failed transfers wins.
    """
    core = state.core
    may_move = core.quiescent or _moves_under_load(state)
    if not may_move or state.is_preferred_unfit:
        return None
    preferred = state.preferred_nodes
    # Stay if no node is preferred, if we are preferred ourselves, or if the group only looks idle: `is_busy` means
    # that the distributed log has batches in flight, which Raft does not see.
    if not preferred or core.config.node in preferred or (core.quiescent and core.is_busy):
        return None
    peers = state.tenure.peers
    first = core.config.group % len(preferred)  # so the groups spread over the preferred nodes
    ready = []
    for node in (*preferred[first:], *preferred[:first]):
        if node not in heard_voters(core, now) or not _is_fit(state, node, now):
            continue
        if core.quiescent or peers[node].readiness.ready_since <= now - state.config.transfer_ns:
            ready.append(node)
    return min(ready, key=lambda node: peers[node].failed_transfers, default=NO_NODE)


def _moves_under_load(state: PolicyState) -> bool:
    """Tell whether the leader may hand over to a preferred node although the group is not quiescent.

    It may if the user has chosen the leader nodes, handovers are not turned off, and no joint membership is in
    force.
    """
    config = state.config
    if not config.leader_nodes or config.keeps_leader or state.core.membership.outgoing:
        return False
    # `leader_nodes` is either a list that the user gave, or defaults to the one node of `--preferred-leader`.
    is_default = config.is_chosen and state.preferred_nodes == (config.preferred,)
    if is_default and state.tenure.is_requested:
        # A leader that the user has requested gives way to `--preferred-leader` only when the group is idle.
        return _idles_without_quiescence(state)
    return True


def _idles_without_quiescence(state: PolicyState) -> bool:
    """Tell whether a group that never quiesces (`timers_only`) has appended nothing for a whole quorum check."""
    core = state.core
    tenure = state.tenure
    return core.config.timers_only and tenure.was_idle and tenure.checked_end == core.log.last_index


def _is_fit(state: PolicyState, node: NodeId, now: int) -> bool:
    """Tell whether a node has caught up, has disk space, and is unlikely to give the group back for a slow disk.

    A node counts as slow if its latest writes were slow, or if it gave up the previous term because of its disk and
    has not proved its recovery. A slow node is unfit only during the first `_SLOW_UNITS` × `transfer_ns` of our
    term.
    """
    core = state.core
    peer = state.tenure.peers[node]
    gave_up_for_disk = core.cause.reason is Reason.DISK and core.cause.leader == node
    # The node proves its recovery by storing two entries of our term. The first proves nothing, because a slow disk
    # delays all answers at the beginning of a term.
    has_stored_twice = core.log.term_at(peer.progress.match - 1) == core.term
    # That proof is not enough for one of the user's `leader_nodes`, which must also bear a leader's load.
    has_recovered = has_stored_twice and not state.config.leader_nodes
    is_slow = peer.is_slow or (gave_up_for_disk and not has_recovered)
    if is_slow and now < state.tenure.leadership.since + _SLOW_UNITS * state.config.transfer_ns:
        return False
    return peer.readiness.lag.is_caught_up and not peer.is_full


def forgive(state: PolicyState, now: int) -> None:
    """Reset the backoff if the preferred node did take over, and lost the leadership for a harmless reason.

    The backoff protects against a node that keeps failing as the leader. It is not needed if that node has simply
    gone away, or gave the group up on purpose. The next handover then waits only the minimum time, `transfer_ns`.
    """
    core = state.core
    cause = core.cause  # why the previous leader stopped leading
    backoff = state.backoff
    # Nothing is to be forgiven unless a leader has stopped leading since the latest attempt.
    if not backoff.attempts or cause.at <= backoff.tried_at:
        return
    has_vanished = cause.reason is Reason.SILENCE and cause.leader not in heard_peers(core, now)
    if cause.leader in state.preferred_nodes and (has_vanished or cause.reason in _NO_FAILURES):
        backoff.forgive(Reason.PREFERENCE, backoff.tried_at + state.config.transfer_ns)
