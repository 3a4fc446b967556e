"""When a leader hands over to another node (thesis §3.10): on request, for its disk or its lag, or by preference.

`transfer` describes the steps of a transfer, and `Leadership.replicate` takes them.

If all disks stall, a new leader would not help, so the leader stays. That includes disks that are a few entries
ahead, but have been waiting for at least a quarter as long as the leader's.
"""

from __future__ import annotations

from node.raft.all_roles import heard_peers, heard_voters, wake
from node.raft.cause import Reason
from node.raft.leadership import Leadership
from node.raft.progress import STUCK_CHECKS
from node.raft.quorum import is_quorum
from node.raft.readiness import lag_limit_ns
from node.raft.state import State
from node.raft.transfer import URGENT, Transfer, TransferRefusal, begin_transfer, successor
from node.raft.types import NO_NODE, NodeId

_BACKOFF_FACTORS = (1, 4, 16, 64)
"""After each transfer to the preferred node that does not last, the next one waits so many `transfer_ns`."""
_SLOW_FACTOR = 12
"""A preferred node with a slow disk waits for a fast write, or for so many `transfer_ns` of this term."""
_LASTED_FACTOR = 24
"""A transfer has lasted if no other was needed for so many `transfer_ns` beyond its backoff."""
_PASS_CHANGE_TIMEOUTS = 200
"""The nodes may really be gone, so each leader passes a change on only once a minute, with the default timers."""
_INHERITED_CHANGE_TIMEOUTS = 8
"""The next leader keeps the change for so long, because a slow voter is silent until it has stored the new term."""
_NO_FAILURES = (Reason.CONNECTION, Reason.REQUEST, Reason.STOP)


def begin(state: State, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
    """Begin a transfer to `target`, or return why that is impossible."""
    if state.leadership is None:
        return TransferRefusal.NOT_LEADER
    if target == state.config.node:
        state.leadership.is_requested |= reason is Reason.REQUEST
        return TransferRefusal.LEADS_ALREADY
    if target not in state.membership.voters:
        return TransferRefusal.NO_VOTER
    wake(state, now)
    lag, running = state.leadership.progress[target].readiness.lag, state.leadership.transfer
    is_planned = reason not in URGENT
    is_ready = lag.is_caught_up and now >= state.leadership.progress[target].declines_until
    if is_planned and not is_ready and not (running and running.target == target):
        return TransferRefusal.BEHIND
    # A failing disk may be the reason why the work does not end.
    wait_ns = state.timeouts.high if state.is_busy and is_planned else 0
    wanted = Transfer(
        target, reason, now + wait_ns + state.timeouts.high, wait_until=now + wait_ns, commit=state.commit,
        patience_ns=state.timeouts.high + lag.ns if is_planned else 0,
    )  # fmt: skip
    wanted.deadline = max(wanted.deadline, now + wanted.patience_ns)
    state.leadership.transfer = begin_transfer(running, wanted)
    return None


def end_declined(state: State, leadership: Leadership, now: int) -> None:
    """Resume the writes at once if the target of a planned transfer has reported a long lag."""
    transfer, limit_ns = leadership.transfer, lag_limit_ns(state.timeouts.low)
    assert transfer is not None
    its = leadership.progress[transfer.target]
    if transfer.reason not in URGENT and its.readiness.apply_ns > limit_ns:
        leadership.end_late_transfer(transfer.deadline)
        its.declines_until = now + limit_ns
        if transfer.reason is Reason.PREFERENCE:  # it has cost no election, so it needs no backoff
            state.preferred_offers = max(0, state.preferred_offers - 1)


def make_way_while_replaying(state: State, leadership: Leadership, now: int) -> None:
    """Hand over to a ready voter if we were elected long before we can have applied the earlier terms."""
    if state.hands_over or state.log.term_at(state.applied) == state.term:
        return
    ready = [
        peer
        for peer in state.membership.voters
        if (its := leadership.progress.get(peer)) and its.works and not its.full
        # Its commit index proves that it has reported its own lag for this log.
        if state.log.term_at(its.commit) == state.term and not its.failed_transfers
    ]
    if heir := successor(leadership.progress, ready, state.config.leader_nodes):
        begin(state, heir, Reason.REPLAY, now)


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
    timeouts = _INHERITED_CHANGE_TIMEOUTS if state.cause.reason is Reason.CHANGE else 2
    due_at = max(state.passes_change_at, leadership.since + timeouts * state.timeouts.high)
    if state.hands_over or now < due_at or not state.wanted_may_run:
        return
    working = leadership.working()
    if state.contacts is not None:  # a quiescent leader has checked no follower
        working &= heard_peers(state, now)
        answering = {peer for peer, its in leadership.progress.items() if its.answers}
        if leadership.progress.keys() <= answering & heard_peers(state, now):
            return  # a slow node is as slow for the next leader
    heirs = [x for x in state.membership.voters if x in working and not leadership.progress[x].full]
    if heirs := [x for x in heirs if leadership.progress[x].readiness.lag.is_caught_up]:
        state.passes_change_at = now + _PASS_CHANGE_TIMEOUTS * state.timeouts.high
        begin(state, min(heirs, key=lambda x: (x < state.config.node, x)), Reason.CHANGE, now)


def forgive_preferred(state: State, now: int) -> None:
    """End the backoff if the preferred node has led, and then has vanished or given the group up on purpose."""
    cause = state.cause
    if (
        cause.leader not in state.preferred_nodes
        or cause.at <= state.preferred_at - state.config.transfer_ns
    ):
        return
    has_vanished = cause.reason is Reason.SILENCE and cause.leader not in heard_peers(state, now)
    if has_vanished or cause.reason in _NO_FAILURES:
        state.preferred_offers = 0


def _next_offer_at(state: State) -> int:
    factor = _BACKOFF_FACTORS[max(0, state.preferred_offers - 1)]
    return state.preferred_at + (factor - 1) * state.config.transfer_ns


def prefers(state: State, now: int, *, is_idle: bool = True) -> bool:
    """Hand the group over to a preferred node, if one is ready.

    The node may fail to win, or to serve. So the attempts back off.
    """
    heir = preferred_heir(state, now, is_idle=is_idle)
    if not heir or begin(state, heir, Reason.PREFERENCE, now) is not None:
        return False
    count_offer(state, now)
    return True


def count_offer(state: State, now: int) -> None:
    """Note an attempt of a preferred node to take over. The voters count it too, because one may lead next."""
    if now < state.preferred_at:
        return
    if now > _next_offer_at(state) + _LASTED_FACTOR * state.config.transfer_ns:
        state.preferred_offers = 0
    state.preferred_offers = min(state.preferred_offers + 1, len(_BACKOFF_FACTORS))
    state.preferred_at = now + state.config.transfer_ns


def is_offer_due(state: State, now: int) -> bool:
    """Tell whether an idle group should wake up for its preferred node."""
    return preferred_heir(state, now) != NO_NODE


def preferred_heir(state: State, now: int, *, is_idle: bool = True) -> NodeId:
    """Return the preferred node that should be asked now, or NO_NODE. The groups spread over several.

    Under load, a node must have been ready for `transfer_ns`. So one that keeps failing costs no pause.
    A requested leader gives way to `--preferred-leader` only when the group is idle.
    """
    preferred, leadership = state.preferred_nodes, state.leadership
    assert leadership is not None
    if state.stays or (is_idle and state.is_busy) or state.is_preferred_unfit:
        return NO_NODE
    is_default = state.config.is_chosen and preferred == (state.config.preferred,)
    if leadership.is_requested and is_default and not is_idle:
        return NO_NODE
    if not preferred or state.config.node in preferred or now < _next_offer_at(state):
        return NO_NODE
    first, progress = state.config.group % len(preferred), leadership.progress
    ready = [
        node
        for node in (*preferred[first:], *preferred[:first])
        if node in heard_voters(state, now) and _is_fit(state, leadership, node, now)
        if is_idle or progress[node].readiness.ready_since <= now - state.config.transfer_ns
    ]
    return min(ready, key=lambda node: progress[node].failed_transfers, default=NO_NODE)


def _is_fit(state: State, leadership: Leadership, node: NodeId, now: int) -> bool:
    """Tell whether a node has caught up, and would not give the group back for its disk."""
    its = leadership.progress[node]
    has_given_up = (state.cause.reason, state.cause.leader) == (Reason.DISK, node)
    # Its disk delays all its answers at the beginning of a term, so the first entry shows no speed.
    # A chosen node can keep up as a follower and still fail under a leader's load, so it always waits.
    is_unproven = state.config.leader_nodes or state.log.term_at(its.match - 1) != state.term
    is_slow = its.is_slow or (has_given_up and is_unproven)
    if is_slow and now < leadership.since + _SLOW_FACTOR * state.config.transfer_ns:
        return False
    return its.readiness.lag.is_caught_up and not its.full
