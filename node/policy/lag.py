"""Feeds `readiness` from the state of a group, once per heartbeat."""

from __future__ import annotations

from node.policy.readiness import LagCause, lag_limit_ns
from node.policy.state import PolicyState
from node.raft.progress import Progress, ProgressState
from node.raft.types import FOREVER, Index


def report(state: PolicyState, commit: Index, now: int) -> None:
    """Estimate a follower's own lag for the leader's `commit`, and put it into the replies to heartbeats."""
    core, lag_ns = state.core, 0
    # Each read causes a heartbeat, so a follower that lacks nothing skips the estimate.
    storing, applying = state.storing, state.applying
    is_level = storing.keeps_up and applying.keeps_up and not (storing.is_busy or applying.is_busy)
    if not (is_level and state.applied >= commit <= core.durable_index):
        lag_ns = _measure_own(state, commit, now)
    if state.has_declined or core.config.node in state.config.leader_nodes:
        # With the lag in this group alone, the leader would pause its writes for us again and again.
        whole_ns = state.own_lags.worst(now).ns
        lag_ns, state.has_declined = max(lag_ns, whole_ns), whole_ns > 0
    apply_ms = lag_ns // 1_000_000 if lag_ns > core.config.heartbeat_ns else 0
    if apply_ms != core.apply_ms:
        core.note_lag(apply_ms)


def _apply_ns(state: PolicyState, commit: int, now: int) -> int:
    """Estimate how long this node needs to apply what it has stored of the log up to `commit`."""
    log, end = state.core.log, min(commit, state.core.durable_index)
    if state.applied >= end:
        state.applying.rest()
        return 0
    # A snapshot that is being loaded has no bytes in the log, but must count as unfinished work.
    goal = log.bytes_up_to(end) + (state.applied < log.start.index)
    limit_ns = lag_limit_ns(state.core.timeouts.low)
    return state.applying.estimate(log.bytes_up_to(state.applied), goal, now, limit_ns)


def _measure_own(state: PolicyState, commit: int, now: int) -> int:
    """Update a follower's entry in `OwnLags`, and return its time to apply."""
    core = state.core
    lag_ns = applying_ns = _apply_ns(state, commit, now)
    limit_ns, stored = lag_limit_ns(core.timeouts.low), core.durable_index
    cause: LagCause = "apply"
    if (store_ns := state.storing.estimate(stored, commit, now, limit_ns)) > limit_ns:
        lag_ns, cause = store_ns, "disk" if stored < core.log.last_index else "network"
    state.own_lags.note(core.config.group, lag_ns, cause, now, limit_ns)
    return applying_ns


def measure(state: PolicyState, now: int) -> None:
    """As the leader, update the readiness of every member."""
    core, log, own = state.core, state.core.log, state.tenure.readiness
    goal = log.bytes_up_to(core.commit)
    beat_ns, limit_ns = core.config.heartbeat_ns, lag_limit_ns(core.timeouts.low)
    state.own_lags.found.pop(core.config.group, None)
    own.apply_ns = _apply_ns(state, core.commit, now)
    store_ns = own.storing.estimate(log.bytes_up_to(core.durable_index), goal, now, limit_ns)
    own.update(store_ns, "disk", now, beat_ns=beat_ns, limit_ns=limit_ns)
    for peer in state.tenure.peers.values():
        its, readiness, done = peer.progress, peer.readiness, goal
        readiness.note_contact(answers=its.answers)
        readiness.apply_ns = its.last_reply.apply_ms * 1_000_000
        cause: LagCause = "network"
        if its.match < core.commit:
            # A new leader knows no match index yet, so what it has not had to send counts as stored.
            done = log.bytes_up_to(its.next - 1) - its.inflight_bytes
            cause = _cause(its, log.bytes_up_to(its.received) - done)
        store_ns = readiness.storing.estimate(done, goal, now, limit_ns)
        readiness.update(store_ns, cause, now, beat_ns=beat_ns, limit_ns=limit_ns)
        if store_ns > core.timeouts.high:  # with such a delay it could not win an election
            readiness.ready_since = FOREVER


def _cause(its: Progress, unsynced_bytes: int) -> LagCause:
    """Name the place where most of the window waits."""
    if its.state is ProgressState.COMPACTED:
        return "snapshot"
    return "disk" if 2 * unsynced_bytes > its.inflight_bytes else "network"
