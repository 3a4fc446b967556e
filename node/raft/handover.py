"""When a leader hands over to another node (thesis §3.10): on request, for its disk, or by preference.

`transfer` describes the steps of a transfer, and `Leadership.replicate` takes them.
"""

from __future__ import annotations

from node.raft.all_roles import heard_peers, heard_voters, wake
from node.raft.cause import Reason
from node.raft.leadership import Leadership
from node.raft.progress import STUCK_CHECKS
from node.raft.quorum import is_quorum
from node.raft.state import State
from node.raft.transfer import Transfer, TransferRefusal, begin_transfer, successor
from node.raft.types import NO_NODE, NodeId

_BACKOFF_FACTORS = (1, 4, 16, 64)
"""After each transfer to the preferred node that does not last, the next one waits so many `transfer_ns`."""
_SLOW_FACTOR = 12
"""A preferred node with a slow disk waits for a fast write, or for so many `transfer_ns` of this term."""
_LASTED_FACTOR = 24
"""A transfer has lasted if no other was needed for so many `transfer_ns` beyond its backoff."""
_PASS_CHANGE_TIMEOUTS = 200
"""The nodes may really be gone, so each leader passes a change on only once a minute, with the default timers."""
_NO_FAILURES = (Reason.CONNECTION, Reason.REQUEST, Reason.STOP)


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
    waits = state.is_busy and reason not in (Reason.DISK, Reason.DISK_FULL, Reason.UNFIT)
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


def is_in_the_way(state: State, leadership: Leadership, now: int) -> bool:
    """Tell whether we cannot serve, while our followers might with the voters that we do not hear (`aside`)."""
    membership, progress = state.membership, leadership.progress
    silent = {peer for peer, its in progress.items() if not its.answers}
    if not silent or not state.config.pre_vote:
        return False
    able = {peer for peer in leadership.working() if not progress[peer].full}
    if is_quorum(membership, able) or not is_quorum(membership, able | silent):
        return False
    if state.disk_full or leadership.stalled_at(now - STUCK_CHECKS * state.timeouts.high):
        return True
    return not is_quorum(membership, {*leadership.working(), state.config.node})


def pass_change_on(state: State, now: int) -> None:
    """Let the next voter lead, because a change of the voters needs nodes that may only be cut off from us."""
    leadership = state.leadership
    assert leadership is not None
    due_at = max(state.passes_change_at, leadership.since + 2 * state.timeouts.high)
    if state.hands_over or now < due_at or not state.wanted_may_run:
        return
    working = leadership.working()
    if state.contacts is not None:  # a quiescent leader has checked no follower
        working &= heard_peers(state, now)
    heirs = [x for x in state.membership.voters if x in working and not leadership.progress[x].full]
    if heirs:
        state.passes_change_at = now + _PASS_CHANGE_TIMEOUTS * state.timeouts.high
        begin(state, min(heirs, key=lambda x: (x < state.config.node, x)), Reason.CHANGE, now)


def forgive_preferred(state: State, now: int) -> None:
    """End the backoff if the preferred node has led, and then has vanished or given the group up on purpose."""
    preferred, cause = state.config.preferred, state.cause
    if cause.leader != preferred or cause.at <= state.preferred_at - state.config.transfer_ns:
        return
    has_vanished = cause.reason is Reason.SILENCE and preferred not in heard_peers(state, now)
    if has_vanished or cause.reason in _NO_FAILURES:
        state.preferred_offers = 0


def _next_offer_at(state: State) -> int:
    factor = _BACKOFF_FACTORS[max(0, state.preferred_offers - 1)]
    return state.preferred_at + (factor - 1) * state.config.transfer_ns


def prefers(state: State, now: int) -> bool:
    """Hand an idle group over to its preferred node, if that node is alive.

    The node may fail to win, or to serve. So the attempts back off.
    """
    if not is_offer_due(state, now):
        return False
    if now > _next_offer_at(state) + _LASTED_FACTOR * state.config.transfer_ns:
        state.preferred_offers = 0
    state.preferred_offers = min(state.preferred_offers + 1, len(_BACKOFF_FACTORS))
    state.preferred_at = now + state.config.transfer_ns
    return begin(state, state.config.preferred, Reason.PREFERENCE, now) is None


def is_offer_due(state: State, now: int) -> bool:
    """Tell whether the preferred node is alive, has a working disk, and was not asked recently."""
    preferred = state.config.preferred
    if state.stays or state.is_busy or state.is_preferred_unfit:
        return False
    if now < _next_offer_at(state) or preferred not in state.peers:
        return False
    if preferred in state.membership.permanent_learners:
        return False
    assert state.leadership is not None
    its = state.leadership.progress[preferred]
    has_given_up = (state.cause.reason, state.cause.leader) == (Reason.DISK, preferred)
    # Its disk delays all its answers at the beginning of a term, so the first entry shows no speed.
    is_slow = its.is_slow or (has_given_up and state.log.term_at(its.match - 1) != state.term)
    if is_slow and now < state.leadership.since + _SLOW_FACTOR * state.config.transfer_ns:
        return False
    return preferred in heard_peers(state, now) and not its.full
