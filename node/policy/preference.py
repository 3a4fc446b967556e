"""When the leadership returns to a preferred node (`handover.RULES`)."""

from __future__ import annotations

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
    """Return the node to which an idle group returns. That is `chosen` for all groups, if it is a voter."""
    return NodeId(chosen if chosen in voters else sorted(voters)[group % len(voters)])


def next_leader(state: PolicyState, now: int) -> NodeId | None:
    """Return the preferred node that should be asked now. The groups spread over several.

    Under load, a node must have been ready for `transfer_ns`. So one that keeps failing costs no pause.
    """
    core = state.core
    if not (core.quiescent or _moves_under_load(state)) or state.is_preferred_unfit:
        return None
    preferred = state.preferred_nodes
    if not preferred or core.config.node in preferred or (core.quiescent and core.is_busy):
        return None
    first, peers = core.config.group % len(preferred), state.tenure.peers
    ready = [
        node
        for node in (*preferred[first:], *preferred[:first])
        if node in heard_voters(core, now) and _is_fit(state, node, now)
        if core.quiescent or peers[node].readiness.ready_since <= now - state.config.transfer_ns
    ]
    return min(ready, key=lambda node: peers[node].failed_transfers, default=NO_NODE)


def _moves_under_load(state: PolicyState) -> bool:
    """A requested leader gives way to `--preferred-leader` only when the group is idle."""
    config = state.config
    if not config.leader_nodes or config.keeps_leader or state.core.membership.outgoing:
        return False
    is_default = config.is_chosen and state.preferred_nodes == (config.preferred,)
    return not (is_default and state.tenure.is_requested) or _idles_without_quiescence(state)


def _idles_without_quiescence(state: PolicyState) -> bool:
    core, tenure = state.core, state.tenure
    return core.config.timers_only and tenure.was_idle and tenure.checked_end == core.log.last_index


def _is_fit(state: PolicyState, node: NodeId, now: int) -> bool:
    """Tell whether a node has caught up, and would not give the group back for its disk."""
    core, its = state.core, state.tenure.peers[node]
    has_given_up = (core.cause.reason, core.cause.leader) == (Reason.DISK, node)
    # Its disk delays all its answers at the beginning of a term, so the first entry shows no speed.
    # A chosen node can keep up as a follower and still fail under a leader's load, so it always waits.
    is_unproven = state.config.leader_nodes or core.log.term_at(its.progress.match - 1) != core.term
    is_slow = its.is_slow or (has_given_up and is_unproven)
    if is_slow and now < state.tenure.leadership.since + _SLOW_UNITS * state.config.transfer_ns:
        return False
    return its.readiness.lag.is_caught_up and not its.is_full


def forgive(state: PolicyState, now: int) -> None:
    """End the backoff if the preferred node has led, and then has vanished or given the group up on purpose."""
    core, cause, backoff = state.core, state.core.cause, state.backoff
    if not backoff.attempts or cause.at <= backoff.tried_at:
        return
    has_vanished = cause.reason is Reason.SILENCE and cause.leader not in heard_peers(core, now)
    if cause.leader in state.preferred_nodes and (has_vanished or cause.reason in _NO_FAILURES):
        backoff.forgive(Reason.PREFERENCE, backoff.tried_at + state.config.transfer_ns)
