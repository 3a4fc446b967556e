"""When a leader hands over to another node (thesis §3.10): on request, or for one of the reasons in `RULES`."""

from collections.abc import Callable
from typing import Final, Literal, NamedTuple

from node.policy import disk, preference, successor
from node.policy.readiness import lag_limit_ns
from node.policy.state import PolicyState
from node.raft.cause import Reason, reason_of
from node.raft.messages import TimeoutNow
from node.raft.transfer import URGENT, Transfer, TransferRefusal
from node.raft.types import NodeId


class Rule(NamedTuple):
    """One reason for which a leader hands over without a request."""

    reason: Reason
    next_leader: Callable[[PolicyState, int], NodeId | None]
    """None if the reason does not hold now; NO_NODE if it holds, but no node is fit."""
    resigns: Literal["never", "after a timeout", "without a successor"] = "never"
    """A leader that must leave does not wait for a lagging successor. Its heartbeats would prevent an election."""
    waits: tuple[int, ...] = ()
    """For the `Backoff`, in `transfer_ns`."""


PREFERENCE: Final = Rule(Reason.PREFERENCE, preference.next_leader, waits=(1, 4, 16, 64))
RULES: Final = (
    Rule(Reason.DISK, disk.next_leader_of_stalled, resigns="after a timeout"),
    Rule(Reason.DISK_FULL, disk.next_leader_of_full, resigns="without a successor"),
    Rule(Reason.REMOVAL, successor.of_removed, resigns="after a timeout"),
    Rule(Reason.CHANGE, successor.of_waiting_change, waits=(12,)),
    Rule(Reason.REPLAY, successor.of_replaying),
    PREFERENCE,
)
"""By priority. The backoff after one of them delays that one, and those after it that have `waits`."""
_RANKS: Final[dict[Reason | None, int]] = {rule.reason: rank for rank, rule in enumerate(RULES)}


def decide(state: PolicyState, now: int) -> None:
    """Cancel a failed transfer. Then, unless one is still running, act on the first of `RULES` that applies."""
    failed = _end_failed(state, now)
    if state.core.hands_over:
        return
    for rule in RULES:
        if follow(state, rule, failed, now):
            return


def follow(state: PolicyState, rule: Rule, failed: Reason | None, now: int) -> bool:
    """Begin a transfer or resign if `rule` holds now. Return whether the leader did either.

    `failed` is the reason of a transfer that has just timed out, if there is one.
    """
    core = state.core
    backoff = state.backoff
    if rule.waits and now < backoff.until and _RANKS[backoff.reason] <= _RANKS[rule.reason]:
        return False  # the backoff after this rule, or after one of a higher priority, still runs
    next_leader = rule.next_leader(state, now)
    if next_leader is None:
        return False
    # This leader must leave. It steps down without a transfer if there is no successor, a transfer to that
    # successor has failed before, or the rule allows only one timeout and that has just happened.
    if rule.resigns != "never":
        peer = state.tenure.peers.get(next_leader)
        has_timed_out = failed is rule.reason and rule.resigns == "after a timeout"
        if peer is None or peer.failed_transfers or has_timed_out:
            # A stall is noticed only after an election timeout, so it has already lasted that long.
            stalled_ns = core.timeouts.high if rule.reason is Reason.DISK else 0
            core.resign(rule.reason, now, stalled_ns)
        else:
            _transfer(state, next_leader, rule.reason, now)
        return True
    refusal = begin(state, next_leader, rule.reason, now)
    if refusal is not None:
        return False
    if rule.waits:
        backoff.count(rule.reason, rule.waits, state.config.transfer_ns, now)
    return True


def begin(state: PolicyState, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
    """Begin a transfer to `target`, or return why not. Unless the reason is `URGENT`, the target must have caught up."""
    core = state.core
    # An urgent transfer skips the check of the lag. If this node does not lead, the core returns the refusal.
    if core.leadership is None or reason in URGENT:
        return _transfer(state, target, reason, now)
    # The user has asked for the node that already leads. Remember that choice, so that `--preferred-leader` does not
    # take over under load.
    if target == core.config.node and reason is Reason.REQUEST:
        state.tenure.is_requested = True
    peer = state.tenure.peers.get(target) if target in core.membership.voters else None
    running = core.leadership.transfer
    # A repeated request for the running transfer is not refused, even if its target has fallen behind since.
    is_running = running is not None and running.target == target
    if peer is not None and not peer.readiness.lag.is_caught_up and not is_running:
        core.wake(now)  # a quiescent leader would not measure the lag again
        return TransferRefusal.BEHIND
    return _transfer(state, target, reason, now)


def _transfer(
    state: PolicyState, target: NodeId, reason: Reason, now: int
) -> TransferRefusal | None:
    """Ask the Raft core to transfer the leadership, and return its refusal, if any.

    If that starts a new transfer, record the current election timeout and the target's lag. `deadline_of` computes
    the transfer's deadline from them.
    """
    before = state.core.leadership and state.core.leadership.transfer
    refusal = state.core.transfer(target, reason, now)
    if refusal is None and state.tenure.leadership.transfer is not before:
        peer = state.tenure.peers[target]
        peer.transfer_times = state.core.timeouts.high, peer.readiness.lag.ns
    return refusal


def deadline_of(state: PolicyState, transfer: Transfer) -> int:
    """Return the time at which the leader gives up a leadership transfer.

    An urgent transfer gets one election timeout from its beginning. For any other, that timeout starts when the target
    should have caught up, and not before `wait_until`. The target's lag is counted from `moved_at`, when the writes
    from before the transfer last made progress. Waiting for those writes costs nothing, because new writes would queue
    behind them even without a transfer.
    """
    timeout_ns, lag_ns = state.tenure.peers[transfer.target].transfer_times
    timeout_ns = max(timeout_ns, state.core.timeouts.high)
    if transfer.reason in URGENT:
        return transfer.began_at + timeout_ns
    caught_up_at = max(transfer.began_at, transfer.moved_at) + lag_ns
    return max(transfer.wait_until, caught_up_at) + timeout_ns


def _end_failed(state: PolicyState, now: int) -> Reason | None:
    """Cancel the running transfer if it has timed out or its target has declined, so that writes resume.

    Return the transfer's reason if it has timed out; else None.

    The failure is counted against the target. The backoff before the next attempt is shortened in two cases: the
    transfer was for a membership change, or a preferred node has declined it.
    """
    core = state.core
    transfer = state.tenure.leadership.transfer
    if transfer is None:
        return None
    peer = state.tenure.peers[transfer.target]
    # A target declines by reporting a lag beyond the limit (`accepts`).
    reported_lag_ns = peer.progress.last_reply.apply_ms * 1_000_000
    has_declined = transfer.reason not in URGENT and reported_lag_ns > lag_limit_ns(
        core.timeouts.low
    )
    if now < deadline_of(state, transfer) and not has_declined:
        return None
    core.cancel_transfer()
    peer.failed_transfers += 1
    # After a failed transfer for a membership change, wait four election timeouts per failure of this target.
    if transfer.reason is Reason.CHANGE:  # no other leader has tried the change, so retry soon
        state.backoff.forgive(Reason.CHANGE, now + 4 * peer.failed_transfers * core.timeouts.high)
    elif transfer.reason is Reason.PREFERENCE and has_declined:  # the attempt has cost no election
        state.backoff.forgive(Reason.PREFERENCE, now + state.config.transfer_ns)
    return None if has_declined else transfer.reason


def accepts(state: PolicyState, message: TimeoutNow, now: int) -> bool:
    """Decide whether this follower takes over when its leader asks.

    It declines if it lags too far in any group, unless the reason is urgent. `lag.report` then tells the leader.
    """
    reason = reason_of(message.reason)
    if message.term != state.core.term:
        return True  # the core ignores it
    # A preferred leader hands over because it cannot serve. Remember that, so that we do not hand straight back.
    if reason is Reason.UNFIT and message.sender in state.preferred_nodes:
        state.is_preferred_unfit = True
    is_accepted = reason in URGENT or state.own_lags.worst(now).can_lead
    state.has_declined = not is_accepted
    return is_accepted


def note_attempt(state: PolicyState, candidate: NodeId, now: int) -> None:
    """As a voter, count a preferred node's attempt to take over in our own backoff.

    If the attempt fails, we may lead next, and should not hand over to that node again at once.
    """
    backoff = state.backoff
    waits_for_change = backoff.reason is Reason.CHANGE and now < backoff.until
    if candidate in state.preferred_nodes and not waits_for_change:
        backoff.count(Reason.PREFERENCE, PREFERENCE.waits, state.config.transfer_ns, now)
