"""Feeds `readiness` from the state of a group, once per heartbeat."""

from __future__ import annotations

from node.raft.leadership import Leadership
from node.raft.progress import Progress, ProgressState
from node.raft.readiness import LagCause, lag_limit_ns
from node.raft.state import State
from node.raft.types import FOREVER


def apply_ns(state: State, commit: int, now: int) -> int:
    """Estimate how long this node needs to apply what it has stored of the log up to `commit`."""
    log, end = state.log, min(commit, state.durable_index)
    if state.applied >= end:
        state.applying.rest()
        return 0
    # A snapshot that is being loaded has no bytes in the log, but must count as unfinished work.
    goal = log.bytes_up_to(end) + (state.applied < log.start.index)
    limit_ns = lag_limit_ns(state.timeouts.low)
    return state.applying.estimate(log.bytes_up_to(state.applied), goal, now, limit_ns)


def measure_own(state: State, commit: int, now: int) -> int:
    """Update a follower's entry in `OwnLags`, and return its time to apply."""
    lag_ns = applying_ns = apply_ns(state, commit, now)
    limit_ns, stored = lag_limit_ns(state.timeouts.low), state.durable_index
    cause: LagCause = "apply"
    if (store_ns := state.storing.estimate(stored, commit, now, limit_ns)) > limit_ns:
        lag_ns, cause = store_ns, "disk" if stored < state.log.last_index else "network"
    if lag_ns or state.own_lags.found:
        state.own_lags.note(state.config.group, lag_ns, cause, now, limit_ns)
    state.is_measuring = state.storing.is_busy or state.applying.is_busy
    return applying_ns


def measure(state: State, leadership: Leadership, now: int) -> None:
    """Update the readiness of every member."""
    log, own = state.log, leadership.readiness
    goal = log.bytes_up_to(state.commit)
    beat_ns, limit_ns = state.config.heartbeat_ns, lag_limit_ns(state.timeouts.low)
    state.own_lags.found.pop(state.config.group, None)
    own.apply_ns = apply_ns(state, state.commit, now)
    store_ns = own.storing.estimate(log.bytes_up_to(state.durable_index), goal, now, limit_ns)
    own.update(store_ns, "disk", now, beat_ns=beat_ns, limit_ns=limit_ns)
    for its in leadership.progress.values():
        readiness, done = its.readiness, goal
        readiness.note_contact(answers=its.answers)
        cause: LagCause = "network"
        if its.match < state.commit:
            # A new leader knows no match index yet, so what it has not had to send counts as stored.
            done = log.bytes_up_to(its.next - 1) - its.inflight_bytes
            cause = _cause(its, log.bytes_up_to(its.received) - done)
        store_ns = readiness.storing.estimate(done, goal, now, limit_ns)
        readiness.update(store_ns, cause, now, beat_ns=beat_ns, limit_ns=limit_ns)
        if store_ns > state.timeouts.high:  # with such a delay it could not win an election
            readiness.ready_since = FOREVER


def _cause(its: Progress, unsynced_bytes: int) -> LagCause:
    """Name the place where most of the window waits."""
    if its.state is ProgressState.COMPACTED:
        return "snapshot"
    return "disk" if 2 * unsynced_bytes > its.inflight_bytes else "network"
