"""When a leader gives way because its disk is stalled or full (`handover.RULES`).

If all disks stall, as when the nodes share one, a new leader would not help. That includes disks that are a few
entries ahead, but have been waiting for a quarter as long as the leader's. So a disk that hangs for good still gives
way to slow ones.

One disk is always the last to leave a shared stall, and nodes do not notice at the same moment that their disk is
full. So the others must have been better for a whole election timeout.
"""

from node.policy import successor
from node.policy.state import PolicyState
from node.raft.all_roles import heard_voters
from node.raft.quorum import is_quorum
from node.raft.types import FOREVER, NodeId


def check(state: PolicyState, now: int) -> None:
    """Compare the leader's disk with those of its followers. Call this with every heartbeat."""
    _compare_space(state, now)
    _compare_speed(state, now)


def _compare_space(state: PolicyState, now: int) -> None:
    """Record in `only_full_at` since when our disk has been full while a quorum of the followers has space.

    The value is FOREVER while that is not the case.
    """
    core = state.core
    tenure = state.tenure
    if core.disk_full and is_quorum(core.membership, _voters_with_space(state)):
        tenure.only_full_at = min(tenure.only_full_at, now)
    else:
        tenure.only_full_at = FOREVER


def _compare_speed(state: PolicyState, now: int) -> None:
    """Set `level_at`, the last time at which our disk kept up, to `now` unless a quorum of followers is ahead.

    A follower is ahead if it has stored entries that our disk has not synced yet. If our disk has stalled and no
    quorum is ahead, the disks have stalled together; count each such stall once in `shared_stalls`.
    """
    core = state.core
    leadership = state.tenure.leadership
    stalled_index = leadership.stalled_at(now - core.timeouts.high)
    # The index that a follower must have stored to be ahead. None can be while our disk has synced everything.
    wanted = FOREVER
    if leadership.unsynced:
        wanted, oldest_asked_at = leadership.unsynced[0]
        if stalled_index:
            # The followers may have stalled a few entries later. So they count as faster only if they
            # also have every write that has been waiting a quarter as long as our oldest one.
            asked_until = now - (now - oldest_asked_at) // 4
            wanted = max(index for index, at in leadership.unsynced if at <= asked_until)
    faster = [node for node, progress in leadership.progress.items() if progress.match >= wanted]
    if is_quorum(core.membership, faster):
        return
    state.tenure.level_at = now
    if stalled_index and stalled_index > state.stall_counted:
        state.stall_counted = stalled_index
        state.shared_stalls += 1


def next_leader_of_stalled(state: PolicyState, now: int) -> NodeId | None:
    """Return a successor if our disk has stalled and a quorum of the other disks has not; else None."""
    core = state.core
    tenure = state.tenure
    # A quorum of followers has been ahead of our disk for an election timeout, plus the time for which the
    # settings make any write wait for the disk (`queue_ns`).
    is_behind = now - tenure.level_at >= core.timeouts.high + core.queue_ns
    if is_behind and tenure.leadership.stalled_at(now - core.timeouts.high):
        return successor.best(state, heard_voters(core, now))
    return None


def next_leader_of_full(state: PolicyState, now: int) -> NodeId | None:
    """Return a successor if our disk is full and a quorum of the other disks has space; else None."""
    if now - state.tenure.only_full_at < state.core.timeouts.high:
        return None
    return successor.best(state, _voters_with_space(state))


def _voters_with_space(state: PolicyState) -> list[NodeId]:
    """Return the other voters that answer and have disk space."""
    peers = state.tenure.peers
    return [
        node
        for node in state.core.membership.voters
        if node in peers and peers[node].progress.answers and not peers[node].is_full
    ]
