"""When a leader gives way because its disk is stalled or full (`handover.RULES`).

If all disks stall, as when the nodes share one, a new leader would not help. That includes disks that are a few
entries ahead, but have been waiting for a quarter as long as the leader's. So a disk that hangs for good still gives
way to slow ones.

One disk is always the last to leave a shared stall, and nodes do not notice at the same moment that their disk is
full. So the others must have been better for a whole election timeout.
"""

from __future__ import annotations

from node.policy import successor
from node.policy.state import PolicyState
from node.raft.all_roles import heard_voters
from node.raft.quorum import is_quorum
from node.raft.types import FOREVER, NodeId


def check(state: PolicyState, now: int) -> None:
    """Compare our disk with the others. Call this with every heartbeat."""
    core, tenure = state.core, state.tenure
    is_only_full = core.disk_full and is_quorum(core.membership, _roomy(state))
    tenure.only_full_at = min(tenure.only_full_at, now) if is_only_full else FOREVER
    unsynced = tenure.leadership.unsynced
    wanted = unsynced[0][0] if unsynced else FOREVER
    if stalled := tenure.leadership.stalled_at(now - core.timeouts.high):
        due = now - (now - unsynced[0][1]) // 4
        wanted = max(index for index, asked_at in unsynced if asked_at <= due)
    holders = [node for node, its in tenure.leadership.progress.items() if its.match >= wanted]
    if not is_quorum(core.membership, holders):
        tenure.level_at = now
        if stalled and stalled > state.stall_counted:
            state.stall_counted = stalled
            state.shared_stalls += 1


def next_leader_of_stalled(state: PolicyState, now: int) -> NodeId | None:
    """Our disk has stalled, and a quorum of other disks has not."""
    core, tenure = state.core, state.tenure
    is_behind = now - tenure.level_at >= core.timeouts.high + core.queue_ns
    if not (is_behind and tenure.leadership.stalled_at(now - core.timeouts.high)):
        return None
    return successor.best(state, heard_voters(core, now))


def next_leader_of_full(state: PolicyState, now: int) -> NodeId | None:
    """Our disk is full, and a quorum of other disks has space."""
    if now - state.tenure.only_full_at < state.core.timeouts.high:
        return None
    return successor.best(state, _roomy(state))


def _roomy(state: PolicyState) -> list[NodeId]:
    voters, peers = state.core.membership.voters, state.tenure.peers
    return [x for x in voters if x in peers and peers[x].progress.answers and not peers[x].is_full]
