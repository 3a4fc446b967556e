"""What a node says of itself: gathers a `NodeSnapshot` from the parts that count. Main thread."""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, cast

import msgspec

from node.config import NodeConfig
from node.dlog.service import Dlog
from node.faults.disk import DiskState
from node.kv.machine import KeyValueMachine
from node.policy.readiness import NO_LAG, Lag
from node.policy.state import Tenure
from node.raft.progress import Progress
from node.raft.types import NO_NODE, GroupId, NodeId
from node.runtime.failure_detector import FailureDetector
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.status.catch_up_meter import CatchUpMeter
from node.status.log import log_snapshot
from node.status.metrics import (
    CompressionSnapshot,
    GroupSnapshot,
    LagSnapshot,
    LaneSnapshot,
    LinkSnapshot,
    MapSnapshot,
    NodeSnapshot,
    PeerSnapshot,
    TrafficSnapshot,
    WalSnapshot,
    WritesSnapshot,
)
from node.storage.store import WalStore
from node.transport.admin import AdminChannel
from node.transport.clients import ClientChannel
from node.transport.peers import PeerTransport
from node.wire.compression import BatchCompression
from wal import Recovered
from wal.common.quantities import MS
from wal.zeros import ZEROS_WRITTEN

RUNS_MAX: Final = 16
"""Runs of terms in a snapshot: the last 16 elections."""


class FileBytes:
    """Divides what the process has written into data and zeros, so that neither counter ever falls."""

    def __init__(self) -> None:
        self._data = self._zeros = 0
        """The bytes of real data, and of preallocated zeros, as last reported."""

    def divide(self, writes: WritesSnapshot) -> WritesSnapshot:
        """Return `writes` with `prepared_bytes`: the part of `file_bytes` that is zeros, written to preallocate files.

        The data is `file_bytes`, which the kernel counts, minus `ZEROS_WRITTEN`. Zeros are counted just before they
        are written, so that difference can dip for a moment. The two `max` keep the data and the zeros from falling.
        A negative `file_bytes` means unknown.
        """
        if writes.file_bytes < 0:
            return writes
        self._data = max(self._data, writes.file_bytes - max(self._zeros, ZEROS_WRITTEN.total))
        self._zeros = max(self._zeros, writes.file_bytes - self._data)
        return replace(writes, prepared_bytes=self._zeros)


class StatusSource(msgspec.Struct, frozen=True):
    """Facts that no part of the node counts itself."""

    config: NodeConfig
    start_count: int
    uptime_ns: int
    recovered: Recovered
    recovery_ns: int
    started_ns: int
    disk: DiskState
    hits: dict[int, int]
    clock_offset_ns: int
    catch_up: CatchUpMeter | None = None
    files: FileBytes = msgspec.field(default_factory=FileBytes)


def snapshot(
    source: StatusSource,
    node: MultiRaft,
    store: WalStore,
    channels: tuple[PeerTransport, ClientChannel, AdminChannel],
    *,
    now: int,
) -> NodeSnapshot:
    """Return the node's state at `now`, without its groups. `group_row` returns those."""
    # The node's election settings are taken from group 0, which every node runs.
    detector, config = node.detector, node.groups[GroupId(0)].core.config
    transfer, compactor = node.snapshot_transfer, node.compactor
    fetch = None if transfer is None else transfer.fetch
    return NodeSnapshot(
        node=source.config.node,
        incarnation=source.start_count,
        pid=os.getpid(),
        uptime_ns=source.uptime_ns,
        wal=wal_snapshot(store, source),
        traffic=_traffic(node, *channels),
        loop_lag_p99_ns=detector.stalls.lag_p99_ns,
        election_timeout_ns=detector.timeouts.low,
        election_timeout_max_ns=detector.timeouts.high,
        election_timeout_set_ns=config.election_ns_min,
        pre_vote=config.pre_vote,
        lag=own_lag(node, now),
        return_report=source.catch_up.report() if source.catch_up else None,
        stalls=detector.stalls.count,
        stall_longest_ns=detector.stalls.longest_ns,
        snapshots_taken=0 if node.compactor is None else node.compactor.snapshots_taken,
        snapshots_failed=0 if node.compactor is None else node.compactor.snapshots_failed,
        fetch_bytes=0 if fetch is None else fetch.got,
        fetch_size=0 if fetch is None else fetch.size,
        snapshot_problem=(transfer.problem(now) or compactor.problem)
        if transfer and compactor
        else "",
        strikes=tuple(source.hits.items()),
        clock_offset_ns=source.clock_offset_ns,
        links=links(detector, now, crossing=channels[0].crossing_appends),
        compression=_compression(node.shared.compression),
        map=_map(node, source),
        dlog=node.service.snapshot() if isinstance(node.service, Dlog) else None,
        writes=source.files.divide(writes_snapshot(node, node.meter.file_bytes())),
    )


def writes_snapshot(node: MultiRaft, file_bytes: int = -1) -> WritesSnapshot:
    """Return the counts and latencies of client writes. `file_bytes` is -1 if unknown, as for a simulated node."""
    meter = node.meter
    led = [group for group in node.table.active.values() if group.core.leadership is not None]
    p50_ns, p99_ns = meter.times.quantiles(0.5, 0.99)
    return WritesSnapshot(
        meter.acked,
        meter.user_bytes,
        p50_ns,
        p99_ns,
        file_bytes,
        requests=meter.requests,
        batches=meter.batches,
        gathered_writers=sum(group.writes.gathered_writers for group in led),
    )


def links(
    detector: FailureDetector,
    now: int,
    *,
    crossing: Callable[[int], tuple[int, ...]] = lambda _: (),
) -> tuple[LinkSnapshot, ...]:
    """Return, for each peer, how long it has been silent and its round-trip time; -1 if unknown.

    `crossing` returns the groups whose Appends to a peer are slow but still moving.
    """
    found = []
    for peer in detector.peers:
        heard_ago_ns, excused_ns = -1, 0
        if (contact := detector.contacts.get(peer)) is not None:
            # `arrival` is when the peer's last message came. `contact` is later if the detector excuses some of the
            # silence since then, for example because the peer has announced a pause.
            arrival = min(contact, detector.arrivals.get(peer, contact))
            heard_ago_ns, excused_ns = max(0, now - arrival), contact - arrival
        rtt_ns = -1 if (took := detector.round_trip(peer, now)) is None else took
        found.append(
            LinkSnapshot(peer, heard_ago_ns, rtt_ns, crossing=crossing(peer), excused_ns=excused_ns)
        )
    return tuple(found)


def row_key(group: GroupRuntime) -> tuple[int, ...] | None:
    """Return a fingerprint of a quiescent group. While it stays equal, the group's status need not be built again.

    Return None for an active group, whose status is built every time.
    """
    core = group.core
    if not core.quiescent:
        return None
    return (group.turns, core.term, core.leader, core.commit, group.applied, core.log.start.index)


def group_row(
    group: GroupRuntime, now: int, started_ns: int = 0, contents: tuple[str, ...] = ()
) -> GroupSnapshot:
    """Return one group's state at `now`, of a process that started at `started_ns`."""
    core = group.core
    leadership, cause = core.leadership, core.cause
    return GroupSnapshot(
        group=core.config.group,
        role=core.role.value,
        term=core.term,
        vote=core.vote,
        leader=core.leader,
        last=core.log.last_index,
        commit=core.commit,
        applied=group.applied,
        durable=core.durable_index,
        elections=core.elections_started,
        quiescent=core.quiescent,
        shared_stalls=group.policy.shared_stalls,
        start=core.log.start.index,
        timer_ns=-1 if core.quiescent else max(0, core.timer_at - now),
        votes=core.votes,
        log=core.log.newest_runs(RUNS_MAX),
        led_at_ns=-1 if leadership is None else leadership.since - started_ns,
        voters=core.membership.voters,
        outgoing=core.membership.outgoing,
        incoming=core.membership.incoming,
        learners=core.membership.permanent_learners,
        settled=core.is_settled,
        transfer=leadership.transfer.target if leadership and leadership.transfer else NO_NODE,
        lost_reason=cause.reason.name.lower(),
        lost_leader=cause.leader,
        lost_at_ns=max(0, cause.at - started_ns),
        lost_after_ns=cause.after_ns,
        leaders_seen=core.leaders_seen,
        elected_by=core.elected_by,
        contents=contents,
        lags=None if leadership is None else _lags(core.config.node, group.policy.tenure),
        peers=() if leadership is None else _peers(leadership.progress),
    )


def _peers(progress_by_peer: Mapping[NodeId, Progress]) -> tuple[PeerSnapshot, ...]:
    """Return how far the leader has replicated its log to each peer."""
    return tuple(
        PeerSnapshot(peer, progress.match, progress.next, progress.state.value)
        for peer, progress in progress_by_peer.items()
    )


def _lags(leader: NodeId, tenure: Tenure) -> tuple[LagSnapshot, ...]:
    """Return how far each member is behind, as the leader sees it. Members that are not behind are left out."""
    found = []
    for node in (leader, *tenure.peers):
        # The leader is not among its peers. Its own readiness is in `tenure` itself.
        if (lag := tenure.peers.get(node, tenure).readiness.lag) is not NO_LAG:
            found.append(_lag_snapshot(node, lag))
    return tuple(found)


def own_lag(node: MultiRaft, now: int) -> LagSnapshot | None:
    """Return this node's own estimate of its worst lag, or None if it has no lag to report."""
    # `own_lags` covers the whole node, so group 0, which every node runs, serves to reach it.
    policy = node.groups[GroupId(0)].policy
    lag = policy.own_lags.worst(now)
    return _lag_snapshot(policy.core.config.node, lag) if lag.ns else None


def _lag_snapshot(node: int, lag: Lag) -> LagSnapshot:
    return LagSnapshot(node, lag.ns // MS, lag.cause, lag.can_vote, lag.can_lead, lag.is_caught_up)


def wal_snapshot(store: WalStore, source: StatusSource | None = None) -> WalSnapshot:
    """Return the state of a log, and what its recovery found, if that is known."""
    if source is None:
        return log_snapshot(store, DiskState(), None, 0, 0, disk_full=store.space.disk_full)
    return log_snapshot(
        store,
        source.disk,
        source.recovered,
        source.recovery_ns,
        source.started_ns,
        disk_full=store.space.disk_full,
    )


def _map(node: MultiRaft, source: StatusSource) -> MapSnapshot:
    """Return the statistics of the key-value store. Keys and sizes are sums; the other numbers are group 0's."""
    machines = [cast("KeyValueMachine", group.machine) for group in node.groups.values()]
    # The key-value groups come first. The other groups have machines of another type.
    del machines[node.key_groups :]
    engines = [machine.disk.engine.stats() for machine in machines if machine.disk]
    return MapSnapshot(
        engine=source.config.engine,
        keys=sum(machine.state.keys for machine in machines),
        item_bytes=sum(machine.state.item_bytes for machine in machines),
        revision=machines[0].revision,
        oldest=machines[0].state.history.oldest,
        leases=len(machines[0].state.leases),
        watchers=machines[0].watchers.count(source.uptime_ns),
        user_bytes=sum(engine.user_bytes for engine in engines),
        written_bytes=sum(engine.written_bytes for engine in engines),
        file_bytes=sum(machine.disk.file_bytes() for machine in machines if machine.disk),
    )


def _compression(part: BatchCompression) -> CompressionSnapshot:
    return CompressionSnapshot(
        codec=part.codec.name.lower(),
        batches=part.batches,
        skipped=part.skipped,
        bytes_in=part.bytes_in,
        bytes_out=part.bytes_out,
        compress_ns=part.compress_ns,
        decompress_ns=part.decompress_ns,
    )


def _traffic(
    node: MultiRaft, peers: PeerTransport, clients: ClientChannel, admin: AdminChannel
) -> TrafficSnapshot:
    """Return the counters of all channels, and their sums."""
    channels = [
        LaneSnapshot(
            name,
            counters.bytes_in,
            counters.bytes_out,
            counters.frames_in,
            counters.frames_out,
            malformed=counters.malformed,
            foreign=counters.foreign,
            stale=counters.stale + counters.replayed,
        )
        for name, counters in peers.sockets.counters.items()
    ]
    channels.append(_client_traffic(clients))
    channels.append(_admin_traffic(admin))
    read_p50_ns, read_p99_ns = node.meter.reads.times.quantiles(0.5, 0.99)
    return TrafficSnapshot(
        lanes=tuple(channels),
        dropped=peers.sockets.dropped + clients.unsent.dropped + admin.dropped + node.dropped,
        malformed=sum(channel.malformed for channel in channels),
        foreign=sum(channel.foreign + channel.stale for channel in channels),
        reads=node.meter.reads.answered,
        read_p50_ns=read_p50_ns,
        read_p99_ns=read_p99_ns,
        client_requests=clients.requests,
        acks=sum(group.writes.entries_acked for group in node.groups.values()),
    )


def _client_traffic(clients: ClientChannel) -> LaneSnapshot:
    return LaneSnapshot(
        "client",
        clients.socket.bytes_in,
        clients.unsent.bytes_out,
        clients.socket.frames_in,
        clients.unsent.frames_out,
        malformed=clients.malformed,
        foreign=clients.foreign,
        refused=clients.refused,
    )


def _admin_traffic(admin: AdminChannel) -> LaneSnapshot:
    return LaneSnapshot(
        "admin",
        admin.bytes_in,
        admin.bytes_out,
        admin.frames_in,
        admin.frames_out,
        malformed=admin.malformed,
        refused=admin.refused,
    )
