"""Which node should lead next, and the reasons for a handover that come from the log (`handover.RULES`)."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from node.policy.state import Peer, PolicyState
from node.raft.all_roles import heard_peers, heard_voters
from node.raft.cause import Reason
from node.raft.types import NO_NODE, NodeId

_INHERITED_CHANGE_TIMEOUTS: Final = 8
"""The next leader keeps a change for so long, because a slow voter is silent until it has stored the new term."""


def best(state: PolicyState, alive: Collection[NodeId]) -> NodeId:
    """Return the live follower with space that can lead soonest; NO_NODE if no follower is alive.

    After a transfer has failed, the other followers come first.
    """
    peers = state.tenure.peers

    def rank(node: NodeId) -> tuple[int, ...]:
        its, lag = peers[node], peers[node].readiness.lag
        is_chosen = node in state.config.leader_nodes and lag.is_caught_up
        fitness = not its.is_full, lag.can_lead, -its.failed_transfers, is_chosen
        return *fitness, -lag.ns, its.progress.match

    return max((node for node in sorted(peers) if node in alive), key=rank, default=NO_NODE)


def of_removed(state: PolicyState, now: int) -> NodeId | None:
    """A leader without a vote leads until its log is committed. Only then can the others elect one without it."""
    core = state.core
    if core.membership.may_vote(core.config.node) or not core.is_settled:
        return None
    return best(state, heard_voters(core, now) or core.membership.voters)


def of_replaying(state: PolicyState, _now: int) -> NodeId | None:
    """We were elected long before we can have applied the earlier terms."""
    core, own = state.core, state.tenure.readiness.lag
    if own.can_lead or not own.can_vote or core.log.term_at(state.applied) == core.term:
        return None
    ready = [
        node
        for node, its in _fit_voters(state).items()
        # Its commit index proves that it has reported its own lag for this log.
        if core.log.term_at(its.progress.last_reply.commit) == core.term
        and not its.failed_transfers
    ]
    return best(state, ready)


def of_waiting_change(state: PolicyState, now: int) -> NodeId | None:
    """A change of the voters needs nodes that may only be cut off from us. The next voter should try."""
    core, tenure = state.core, state.tenure
    if not (tenure.has_waiting_change and state.wanted_may_run):
        return None
    timeouts = _INHERITED_CHANGE_TIMEOUTS if core.cause.reason is Reason.CHANGE else 2
    if now < tenure.leadership.since + timeouts * core.timeouts.high:
        return None
    heard = heard_peers(core, now)  # a quiescent leader has checked no follower
    if all(node in heard and its.progress.answers for node, its in tenure.peers.items()):
        return None  # a slow node is as slow for the next leader
    fit = _fit_voters(state)
    ready = [node for node in fit if node in heard and fit[node].readiness.lag.is_caught_up]
    return min(ready, key=lambda node: (node < core.config.node, node), default=NO_NODE)


def _fit_voters(state: PolicyState) -> dict[NodeId, Peer]:
    voters, peers = state.core.membership.voters, state.tenure.peers
    return {
        node: its for node, its in peers.items() if node in voters and its.works and not its.is_full
    }
