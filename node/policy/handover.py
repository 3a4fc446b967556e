"""When a leader hands over to another node (thesis §3.10): on request, or for one of the reasons in `RULES`."""

from __future__ import annotations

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
    """End a transfer that has failed. Then, unless one is running, follow the first rule that holds."""
    failed = _end_failed(state, now)
    if not state.core.hands_over:
        any(follow(state, rule, failed, now) for rule in RULES)


def follow(state: PolicyState, rule: Rule, failed: Reason | None, now: int) -> bool:
    """Hand over or resign if a rule says so, and tell whether it did. `failed`: a transfer has just timed out."""
    core, backoff = state.core, state.backoff
    if rule.waits and now < backoff.until and _RANKS[backoff.reason] <= _RANKS[rule.reason]:
        return False
    if (next_leader := rule.next_leader(state, now)) is None:
        return False
    if rule.resigns != "never":
        peer = state.tenure.peers.get(next_leader)
        is_late = failed is rule.reason and rule.resigns == "after a timeout"
        if peer is None or peer.failed_transfers or is_late:
            core.resign(rule.reason, now, core.timeouts.high if rule.reason is Reason.DISK else 0)
        else:
            _transfer(state, next_leader, rule.reason, now)
        return True
    if begin(state, next_leader, rule.reason, now) is not None:
        return False
    if rule.waits:
        backoff.count(rule.reason, rule.waits, state.config.transfer_ns, now)
    return True


def begin(state: PolicyState, target: NodeId, reason: Reason, now: int) -> TransferRefusal | None:
    """Begin a transfer to `target`, or return why not. Unless that is `URGENT`, it must have caught up."""
    core = state.core
    if core.leadership is not None and reason not in URGENT:
        state.tenure.is_requested |= target == core.config.node and reason is Reason.REQUEST
        if target in core.membership.voters and (peer := state.tenure.peers.get(target)):
            running, lag = core.leadership.transfer, peer.readiness.lag
            if not (lag.is_caught_up or (running and running.target == target)):
                core.wake(now)
                return TransferRefusal.BEHIND
    return _transfer(state, target, reason, now)


def _transfer(
    state: PolicyState, target: NodeId, reason: Reason, now: int
) -> TransferRefusal | None:
    before = state.core.leadership and state.core.leadership.transfer
    refusal = state.core.transfer(target, reason, now)
    if refusal is None and state.tenure.leadership.transfer is not before:
        peer = state.tenure.peers[target]
        peer.transfer_times = state.core.timeouts.high, peer.readiness.lag.ns
    return refusal


def deadline_of(state: PolicyState, transfer: Transfer) -> int:
    """Return when the leader gives a transfer up.

    While earlier writes make progress, it goes on: new ones would wait behind them even without a transfer.
    """
    timeout_ns, lag_ns = state.tenure.peers[transfer.target].transfer_times
    timeout_ns = max(timeout_ns, state.core.timeouts.high)
    if transfer.reason in URGENT:
        return transfer.began_at + timeout_ns
    return timeout_ns + max(transfer.wait_until, max(transfer.began_at, transfer.moved_at) + lag_ns)


def _end_failed(state: PolicyState, now: int) -> Reason | None:
    """Resume the writes if a transfer is late, or its target has declined. Return the reason of a late one."""
    core, tenure = state.core, state.tenure
    if (transfer := tenure.leadership.transfer) is None:
        return None
    peer = tenure.peers[transfer.target]
    lag_ns = 0 if transfer.reason in URGENT else peer.progress.last_reply.apply_ms * 1_000_000
    has_declined = lag_ns > lag_limit_ns(core.timeouts.low)
    if now < deadline_of(state, transfer) and not has_declined:
        return None
    core.cancel_transfer()
    peer.failed_transfers += 1
    if transfer.reason is Reason.CHANGE:  # nobody else has tried yet
        state.backoff.forgive(Reason.CHANGE, now + 4 * peer.failed_transfers * core.timeouts.high)
    elif transfer.reason is Reason.PREFERENCE and has_declined:  # it has cost no election
        state.backoff.forgive(Reason.PREFERENCE, now + state.config.transfer_ns)
    return None if has_declined else transfer.reason


def accepts(state: PolicyState, message: TimeoutNow, now: int) -> bool:
    """Decide whether to take over. A node that other work has left far behind declines, and reports that lag."""
    reason = reason_of(message.reason)
    if message.term != state.core.term:
        return True  # the core ignores it
    state.is_preferred_unfit |= reason is Reason.UNFIT and message.sender in state.preferred_nodes
    state.has_declined = not (reason in URGENT or state.own_lags.worst(now).can_lead)
    return not state.has_declined


def note_attempt(state: PolicyState, candidate: NodeId, now: int) -> None:
    """Count a preferred node's attempt to take over as a voter too, because we may lead next."""
    config, backoff = state.config, state.backoff
    if candidate in state.preferred_nodes and (
        backoff.reason is not Reason.CHANGE or now >= backoff.until
    ):
        backoff.count(Reason.PREFERENCE, PREFERENCE.waits, config.transfer_ns, now)
