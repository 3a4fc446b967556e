"""When the next step of a membership change is wise. Any step is safe, but there is no way back from a joint one."""

from collections.abc import Collection

from node.policy.state import PolicyState
from node.raft.leader import next_membership
from node.raft.quorum import is_quorum
from node.raft.types import Membership, NodeId


def change(
    state: PolicyState, wanted: Membership, silent: Collection[int] = (), down: Collection[int] = ()
) -> None:
    """As the leader, begin to change the membership to `wanted`. The caller repeats this until the change is done.

    The group must not be quiescent. `silent` are the nodes that this leader does not hear. If the wanted voters lack a
    quorum without them, the change is only marked as waiting.

    `down` are the nodes that are known to be dead or frozen. Any other silent node may be cut off only from us. So if
    the wanted voters have a quorum without `down`, set `wanted_may_run`, which lets another leader try the change.
    """
    voters = set(wanted.voters)
    present = state.core.membership
    # The target of the change that has already begun, if any. `incoming` lists its voters.
    under_way = Membership(present.incoming, permanent_learners=present.permanent_learners)
    state.wanted_may_run = is_quorum(wanted, voters.difference(down))
    if not is_quorum(wanted, voters.difference(silent)):
        state.tenure.has_waiting_change = True
    elif wanted != under_way:  # else `promote` takes the next step
        _step(state, wanted.voters, wanted.permanent_learners)


def promote(state: PolicyState) -> None:
    """Continue a membership change once all its learners work and have caught up, by making them voters.

    Promoting them earlier would delay commits (thesis §4.2.1). Call this after `lag.measure`, so that the lags are
    fresh.
    """
    present = state.core.membership
    if present.incoming:
        peers = state.tenure.peers
        ready = {
            node for node, peer in peers.items() if peer.works and peer.readiness.lag.is_caught_up
        }
        if ready.issuperset(present.learners):
            _step(state, present.incoming, present.permanent_learners)


def _step(state: PolicyState, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...]) -> None:
    """Take the next step towards these members, unless it is a joint step whose quorum does not work now.

    A joint membership cannot be undone, so without that quorum the group would commit nothing.
    """
    core = state.core
    tenure = state.tenure
    following = next_membership(core, voters, learners)
    if following is None:
        return
    if following.outgoing and not is_quorum(following, {*tenure.working(), core.config.node}):
        tenure.has_waiting_change = True
    else:
        core.change_voters(voters, learners)
