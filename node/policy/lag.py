"""Feeds `readiness` from the state of a group, once per heartbeat.

A node's *lag* is the estimated time that it needs to store and apply the committed entries. A `StageMeter`
estimates it for one of these two stages. `OwnLags` collects the excessive lags of one node across all its Raft
groups.
"""

from node.policy.readiness import LagCause, lag_limit_ns
from node.policy.state import PolicyState
from node.raft.progress import Progress, ProgressState
from node.raft.types import FOREVER, Index


def report(state: PolicyState, commit: Index, now: int) -> None:
    """As a follower, estimate how long we need to apply the log up to the leader's `commit`, and tell the core.

    The core sends that lag with its heartbeat replies. A lag of at most one heartbeat interval is reported as 0.
    """
    core = state.core
    # Each read causes a heartbeat, so a follower that lacks nothing skips the estimate.
    has_everything = state.applied >= commit and core.durable_index >= commit
    keeps_up = state.storing.keeps_up and state.applying.keeps_up
    is_busy = state.storing.is_busy or state.applying.is_busy
    lag_ns = 0 if has_everything and keeps_up and not is_busy else _measure_own(state, commit, now)
    # The leader is likely to offer us the group if we have declined before, or are a chosen leader node.
    if state.has_declined or core.config.node in state.config.leader_nodes:
        # Report the worst lag of all our groups. Otherwise the leader would see no lag in this group,
        # pause its writes for a transfer, be declined, and do all that again.
        node_lag_ns = state.own_lags.worst(now).ns
        lag_ns = max(lag_ns, node_lag_ns)
        state.has_declined = node_lag_ns > 0
    apply_ms = lag_ns // 1_000_000 if lag_ns > core.config.heartbeat_ns else 0
    if apply_ms != core.apply_ms:
        core.note_lag(apply_ms)


def _apply_ns(state: PolicyState, commit: int, now: int) -> int:
    """Estimate how long this node needs to apply what it has stored of the log up to `commit`."""
    log = state.core.log
    end = min(commit, state.core.durable_index)
    if state.applied >= end:
        state.applying.rest()
        return 0
    goal = log.bytes_up_to(end)
    if state.applied < log.start.index:
        goal += 1  # a snapshot that is being loaded has no bytes in the log, but is unfinished work
    limit_ns = lag_limit_ns(state.core.timeouts.low)
    return state.applying.estimate(log.bytes_up_to(state.applied), goal, now, limit_ns)


def _measure_own(state: PolicyState, commit: int, now: int) -> int:
    """As a follower, estimate the times to store and to apply the log up to `commit`. Return the time to apply.

    Also record a lag in `OwnLags`: the time to store if that exceeds the limit, and otherwise the time to apply.
    """
    core = state.core
    limit_ns = lag_limit_ns(core.timeouts.low)
    apply_ns = _apply_ns(state, commit, now)
    store_ns = state.storing.estimate(core.durable_index, commit, now, limit_ns)
    if store_ns > limit_ns:
        # If we have received entries that are not durable yet, the disk is slow. Otherwise they have not arrived.
        cause: LagCause = "disk" if core.durable_index < core.log.last_index else "network"
        state.own_lags.note(core.config.group, store_ns, cause, now, limit_ns)
    else:
        state.own_lags.note(core.config.group, apply_ns, "apply", now, limit_ns)
    return apply_ns


def measure(state: PolicyState, now: int) -> None:
    """As the leader, estimate the lag of every member including ourselves, and update its `Readiness`.

    A follower's time to store comes from its acknowledgements, and its time to apply from its own report.
    """
    core = state.core
    log = core.log
    committed_bytes = log.bytes_up_to(core.commit)
    beat_ns = core.config.heartbeat_ns
    limit_ns = lag_limit_ns(core.timeouts.low)
    state.own_lags.found.pop(core.config.group, None)  # it is from our time as a follower

    own = state.tenure.readiness
    own.apply_ns = _apply_ns(state, core.commit, now)
    stored_bytes = log.bytes_up_to(core.durable_index)
    store_ns = own.storing.estimate(stored_bytes, committed_bytes, now, limit_ns)
    own.update(store_ns, "disk", now, beat_ns=beat_ns, limit_ns=limit_ns)

    for peer in state.tenure.peers.values():
        progress = peer.progress
        readiness = peer.readiness
        readiness.note_contact(answers=progress.answers)
        readiness.apply_ns = progress.last_reply.apply_ms * 1_000_000
        stored_bytes = committed_bytes
        cause: LagCause = "network"
        if progress.match < core.commit:
            # A new leader knows no match index yet, so what it has not had to send counts as stored.
            # That is everything before `next`, less the bytes that are sent and not acknowledged.
            stored_bytes = log.bytes_up_to(progress.next - 1) - progress.inflight_bytes
            cause = _cause(progress, log.bytes_up_to(progress.received) - stored_bytes)
        store_ns = readiness.storing.estimate(stored_bytes, committed_bytes, now, limit_ns)
        readiness.update(store_ns, cause, now, beat_ns=beat_ns, limit_ns=limit_ns)
        if store_ns > core.timeouts.high:  # with such a delay it could not win an election
            readiness.ready_since = FOREVER


def _cause(progress: Progress, unsynced_bytes: int) -> LagCause:
    """Return why a follower lags. It is the disk if most bytes in flight have arrived but are not synced yet."""
    if progress.state is ProgressState.COMPACTED:
        return "snapshot"
    return "disk" if 2 * unsynced_bytes > progress.inflight_bytes else "network"
