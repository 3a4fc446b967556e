"""When a leader hands over to another node (thesis §3.10): on request, for its disk, or by preference.

`transfer` describes the steps of a transfer, and `Leadership.replicate` takes them.
"""

from __future__ import annotations

from node.raft.all_roles import heard_peers, heard_voters, wake
from node.raft.cause import Reason
from node.raft.leadership import Leadership
from node.raft.state import State
from node.raft.transfer import Transfer, TransferRefusal, begin_transfer, successor
from node.raft.types import NO_NODE, NodeId


def begin(state: State, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
    """Begin a transfer to `target`, or return why that is impossible."""
    if state.leadership is None:
        return TransferRefusal.NOT_LEADER
    if target == state.config.node:
        return TransferRefusal.LEADS_ALREADY
    if target not in state.membership.voters:
        return TransferRefusal.NO_VOTER
    wake(state, now)
    # A failing disk may be the reason why the work does not end.
    waits = state.is_busy and reason not in (Reason.DISK, Reason.DISK_FULL)
    wait_ns = state.timeouts.high if waits else 0
    wanted = Transfer(target, reason, now + wait_ns + state.timeouts.high, wait_until=now + wait_ns)
    state.leadership.transfer = begin_transfer(state.leadership.transfer, wanted)
    return None


def gives_up_for_disk(
    state: State, leadership: Leadership, failed: Reason | None, now: int
) -> bool:
    """Hand over if our disk has stalled for a whole timeout while a quorum of other disks has not.

    Return True if we must step down without a successor: there is none, or a transfer for this
    reason has just `failed`. If the others stall too (all nodes on one disk), only count that. No
    other node could lead better. One disk is always the last to leave such a stall, so the timeout
    begins when the others are ahead.
    """
    behind_ns = leadership.behind_others_ns(now)
    index = leadership.stalled_at(now - state.timeouts.high)
    if index is None:
        return False
    if leadership.shares_stall(now):
        behind_ns = 0
    if behind_ns >= state.timeouts.high + state.queue_ns:
        heir = successor(leadership.progress, heard_voters(state, now))
        if heir == NO_NODE or failed is Reason.DISK:
            return True
        if leadership.transfer is None:
            begin(state, heir, Reason.DISK, now)
        return False
    if not behind_ns and index > state.stall_counted:
        state.stall_counted = index
        state.shared_stalls += 1
    return False


def prefers(state: State, now: int) -> bool:
    """Hand an idle group over to its preferred node, if that node is alive.

    This happens rarely, because the node may fail to win.
    """
    if not is_offer_due(state, now):
        return False
    state.preferred_at = now + state.config.transfer_ns
    return begin(state, state.config.preferred, Reason.PREFERENCE, now) is None


def is_offer_due(state: State, now: int) -> bool:
    """Tell whether the preferred node is alive, has space, and was not asked recently."""
    preferred = state.config.preferred
    if state.stays or state.is_busy or now < state.preferred_at or preferred not in state.peers:
        return False
    assert state.leadership is not None
    return preferred in heard_peers(state, now) and not state.leadership.progress[preferred].full
