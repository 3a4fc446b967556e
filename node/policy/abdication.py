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
    """Let the leader fall silent once it has been in the others' way for enough quorum checks in a row.

    Each further silence needs more checks (`_PAUSES`). Call this before each quorum check, the leader's periodic
    test of whether it still hears a majority.
    """
    core = state.core
    tenure = state.tenure
    if not _is_in_the_way(state, now):
        tenure.checks_in_the_way = 0
        tenure.silences = 0
        return
    tenure.checks_in_the_way += 1
    checks_needed = _PAUSES[min(tenure.silences, len(_PAUSES) - 1)]
    if state.was_silence_needless:
        checks_needed = max(checks_needed, _SLOW_PAUSE)
    if tenure.checks_in_the_way >= checks_needed:
        tenure.checks_in_the_way = 0
        tenure.silences += 1
        # `is_silent` compares with this index to see whether an entry commits during the silence.
        state.commit_at_silence = core.commit
        core.fall_silent(now + _SILENT_TIMEOUTS * core.timeouts.high)


def is_silent(state: PolicyState, now: int) -> bool:
    """Tell whether the leader is in a silence.

    If an entry has committed during it, the quorum was only slow. Remember that, so that `check` waits longer.
    """
    if now >= state.tenure.leadership.silent_until:
        return False
    if state.core.commit > state.commit_at_silence:
        state.was_silence_needless = True
    return True


def _is_in_the_way(state: PolicyState, now: int) -> bool:
    """Tell whether this leader blocks the group: it cannot commit, but the other nodes might under a new leader.

    They might if the followers that can write form a quorum together with the voters that this leader cannot reach.
    """
    core = state.core
    tenure = state.tenure
    membership = core.membership
    # These followers have not answered since a quorum check, or are not receiving our entries.
    unreached = {
        node
        for node, progress in tenure.leadership.progress.items()
        if progress.silent_checks or not progress.is_fed
    }
    # Without pre-vote, a silence would cost a term even if the others cannot elect a leader.
    if not unreached or not core.config.pre_vote:
        return False
    if not is_quorum(membership, {core.config.node, *tenure.peers} - unreached):
        return False  # the quorum check makes the leader step down anyway
    working = tenure.working() - unreached
    writable = {node for node in working if not tenure.peers[node].is_full}
    if is_quorum(membership, writable):
        return False  # the reachable followers can commit without our disk
    if not is_quorum(membership, writable | unreached):
        return False  # the other nodes could not commit without us either
    # The others might commit without us. We are in their way if our own disk is full or stalled, or if we and our
    # working followers are not a quorum.
    if core.disk_full or tenure.leadership.stalled_at(now - STUCK_CHECKS * core.timeouts.high):
        return True
    return not is_quorum(membership, {*working, core.config.node})
