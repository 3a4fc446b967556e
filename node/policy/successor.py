"""Which node should lead next, and the reasons for a handover that come from the log (`handover.RULES`).

The functions `of_…` each test one reason. They return None if it does not apply, and NO_NODE if it applies but no
node can take over.
"""

from collections.abc import Collection
from typing import Final

from node.policy.state import Peer, PolicyState
from node.raft.all_roles import heard_peers, heard_voters
from node.raft.cause import Reason
from node.raft.types import NO_NODE, NodeId

_INHERITED_CHANGE_TIMEOUTS: Final = 8
"""The next leader keeps a change for so long, because a slow voter is silent until it has stored the new term."""


def best(state: PolicyState, alive: Collection[NodeId]) -> NodeId:
    """Return the best successor among the followers in `alive`; NO_NODE if there is none.

    The criteria, in order: it has disk space, its lag allows it to lead, few transfers to it have failed, the user
    has chosen it as a leader node and it has caught up, its lag is small, and its log is long.
    """
    peers = state.tenure.peers

    def rank(node: NodeId) -> tuple[int, ...]:
        """Return the criteria, the most important first. Higher is better."""
        peer = peers[node]
        lag = peer.readiness.lag
        is_chosen = node in state.config.leader_nodes and lag.is_caught_up
        return (
            not peer.is_full,
            lag.can_lead,
            -peer.failed_transfers,
            is_chosen,
            -lag.ns,
            peer.progress.match,
        )

    return max((node for node in sorted(peers) if node in alive), key=rank, default=NO_NODE)


def of_removed(state: PolicyState, now: int) -> NodeId | None:
    """Return a successor if this leader is no longer a voter; else None.

    It leads until its log is committed, because only then can the others elect a leader without it.
    """
    core = state.core
    if core.membership.may_vote(core.config.node) or not core.is_settled:
        return None
    # This leader must leave in any case, so if it hears no voter, it considers all of them.
    return best(state, heard_voters(core, now) or core.membership.voters)


def of_replaying(state: PolicyState, _now: int) -> NodeId | None:
    """Return a successor if this leader still needs long to apply the entries of earlier terms; else None.

    Such a leader cannot answer clients yet. The successor must have reported its own lag in this term, and no
    transfer to it may have failed.
    """
    core = state.core
    own_lag = state.tenure.readiness.lag
    # A node can vote if it stores fast enough. If it still cannot lead, applying is what lags.
    lags_in_applying = own_lag.can_vote and not own_lag.can_lead
    if not lags_in_applying or core.log.term_at(state.applied) == core.term:
        return None
    ready = [
        node
        for node, peer in _fit_voters(state).items()
        # A commit index in our term proves that the peer has reported its own lag for this log.
        if core.log.term_at(peer.progress.last_reply.commit) == core.term
        and not peer.failed_transfers
    ]
    return best(state, ready)


def of_waiting_change(state: PolicyState, now: int) -> NodeId | None:
    """Return a successor if a membership change waits for nodes that we do not hear; else None.

    Those nodes may be cut off only from us. So the voters try the change in turn, in the order of their numbers.
    """
    core = state.core
    tenure = state.tenure
    if not (tenure.has_waiting_change and state.wanted_may_run):
        return None
    # Try the change ourselves for a while first, and for longer if we became the leader in order to try it.
    timeouts = _INHERITED_CHANGE_TIMEOUTS if core.cause.reason is Reason.CHANGE else 2
    if now < tenure.leadership.since + timeouts * core.timeouts.high:
        return None
    heard = heard_peers(core, now)  # a quiescent leader has checked no follower
    if all(node in heard and peer.progress.answers for node, peer in tenure.peers.items()):
        return None  # a slow node is as slow for the next leader
    fit = _fit_voters(state)
    ready = [node for node in fit if node in heard and fit[node].readiness.lag.is_caught_up]
    # Take the next higher node number after ours, wrapping around.
    return min(ready, key=lambda node: (node < core.config.node, node), default=NO_NODE)


def _fit_voters(state: PolicyState) -> dict[NodeId, Peer]:
    """Return the other voters that answer, store entries, and have disk space."""
    voters = state.core.membership.voters
    return {
        node: peer
        for node, peer in state.tenure.peers.items()
        if node in voters and peer.works and not peer.is_full
    }
