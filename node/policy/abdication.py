"""When a leader that cannot serve lets the other nodes try without it.

Theory of operation
-------------------
A leader may hear a quorum and still commit nothing, because a disk of that quorum is stalled or full. The voters that
it does not hear may be dead, or only cut off from it. In the second case a working majority exists, but the leader's
heartbeats keep its followers from joining that majority (thesis §4.2.3).

The leader cannot tell the two cases apart, so it sends no heartbeats or entries for a few election timeouts. If the others are a
quorum, they elect a leader. Otherwise their pre-votes fail, and it goes on in the same term. Its silence is the same
as lost messages. TigerBeetle's primary abdicates in the same way.
"""

from __future__ import annotations

from typing import Final

from node.policy.state import STUCK_CHECKS, PolicyState
from node.raft.quorum import is_quorum

_SILENT_TIMEOUTS: Final = 3
"""The followers' timers expire within one election timeout, and the first campaign may fail."""
_PAUSES: Final = (2, 4, 8, 16, 32)
"""The quorum checks before each silence in a row. Reads wait during a silence: in the end, a tenth of the time."""
_SLOW_PAUSE: Final = 8
"""The first pause of a node that has once taken a slow quorum for a stalled one. Otherwise each of its terms could
end in the same way, before a request completes."""


def check(state: PolicyState, now: int) -> None:
    """Begin a silence if the leader has been in the way for a whole pause. Call this before each quorum check."""
    core, tenure = state.core, state.tenure
    if not _is_in_the_way(state, now):
        tenure.checks_in_the_way = tenure.silences = 0
        return
    tenure.checks_in_the_way += 1
    pause = _PAUSES[min(tenure.silences, len(_PAUSES) - 1)]
    if tenure.checks_in_the_way >= max(pause, _SLOW_PAUSE if state.was_silence_needless else 0):
        tenure.checks_in_the_way, tenure.silences = 0, tenure.silences + 1
        state.commit_at_silence = core.commit
        core.fall_silent(now + _SILENT_TIMEOUTS * core.timeouts.high)


def is_silent(state: PolicyState, now: int) -> bool:
    """Tell whether the leader stands aside, and note if an entry has committed all the same."""
    if now >= state.tenure.leadership.silent_until:
        return False
    state.was_silence_needless |= state.core.commit > state.commit_at_silence
    return True


def _is_in_the_way(state: PolicyState, now: int) -> bool:
    """Tell whether we cannot serve, while our followers might with the voters that we do not reach."""
    core, tenure = state.core, state.tenure
    progress = tenure.leadership.progress
    silent = {node for node, its in progress.items() if its.silent_checks or not its.is_fed}
    membership, own = core.membership, core.config.node
    if not (
        silent and core.config.pre_vote and is_quorum(membership, {own, *tenure.peers} - silent)
    ):
        return False
    working = tenure.working() - silent
    able = {node for node in working if not tenure.peers[node].is_full}
    if is_quorum(membership, able) or not is_quorum(membership, able | silent):
        return False
    if core.disk_full or tenure.leadership.stalled_at(now - STUCK_CHECKS * core.timeouts.high):
        return True
    return not is_quorum(membership, {*working, own})
