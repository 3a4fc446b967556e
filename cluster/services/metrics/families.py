"""Turns a `ClusterFrame` into Prometheus's metric families (docs/how-to/metrics.md).

The metrics of a node come from `node.status.metrics.CATALOGUE`. This file adds what only the frame knows, such
as health and quorum. A node that is dead, frozen or silent has only those: its last status proves nothing.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Final, NamedTuple

from prometheus_client import Metric, generate_latest

from cluster.emulator.status import dlog
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import has_roles
from node.status.metrics import MetricSpec, NodeSnapshot, WalSnapshot, samples
from node.transport.peer_sockets import PEER_CHANNELS

GROUPS_MAX: Final = 64
"""Groups with metrics of their own: 15 nodes × 64 groups × about 25 metrics are 24,000 series."""
SYNC_BUCKETS: Final = range(5, 25)
"""Bucket n counts syncs below 2^n µs: from 32 µs to 17 s."""


class Family(NamedTuple):
    """A metric as Prometheus sees it."""

    name: str
    kind: str
    help: str


class Point(NamedTuple):
    """One value. `suffix` names the part of a histogram."""

    family: Family
    labels: Mapping[str, str]
    value: float
    suffix: str = ""


# fmt: off
UP: Final = Family("raftdeck_node_up", "gauge", "1 if the node runs and has answered in the last two seconds.")
STATE: Final = Family("raftdeck_node_state", "gauge", "1 for the state of the node's process, 0 for the other states.")
STARTS: Final = Family("raftdeck_node_starts_total", "counter", "Starts of the node's process by this supervisor.")
MEMORY: Final = Family("raftdeck_node_memory_bytes", "gauge", "Resident memory of the node's process.")
HEALTHY: Final = Family("raftdeck_node_healthy", "gauge", "1 if the node follows the leader or leads, votes, and can store entries.")
LAG: Final = Family("raftdeck_node_lag_seconds", "gauge", "Estimated time that the node needs to catch up.")
OBSTACLE: Final = Family("raftdeck_node_obstacle", "gauge", "1 while this reason keeps a running node from voting or storing entries.")
LED: Final = Family("raftdeck_group_has_leader", "gauge", "1 if a node is known to lead the group.")
VOTERS: Final = Family("raftdeck_group_voters", "gauge", "Nodes that vote in the group.")
NEEDED: Final = Family("raftdeck_group_quorum_voters", "gauge", "Number of voters that a quorum needs.")
ABLE: Final = Family("raftdeck_group_healthy_voters", "gauge", "Voters that are healthy.")
OMITTED: Final = Family("raftdeck_omitted_groups", "gauge", f"Groups without metrics of their own, because at most {GROUPS_MAX} are exported.")
LEADERLESS: Final = Family("raftdeck_leaderless_groups", "gauge", "Groups without a known leader, including the omitted ones.")
FAULTS: Final = Family("raftdeck_faults", "gauge", "Injected faults that are active.")
STOPPED: Final = Family("raftdeck_dlog_stopped_partitions", "gauge", "Partitions of distributed logs that do not accept records now.")
DEVICE_BUSY: Final = Family("raftdeck_device_busy_ratio", "gauge", "Share of the last two seconds in which an emulated disk, or a direction of a NIC, was busy.")
HOST_BEHIND: Final = Family("raftdeck_host_behind", "gauge", "1 while this computer cannot keep up with the emulated hardware.")
SYNCS: Final = Family("raftdeck_wal_sync_duration_seconds", "histogram", "Time of a write to Raft's log with its sync.")

ETCD_HAS_LEADER: Final = Family("etcd_server_has_leader", "gauge", "1 if the node knows a leader.")
ETCD_IS_LEADER: Final = Family("etcd_server_is_leader", "gauge", "1 if the node leads.")
ETCD_SENT: Final = Family("etcd_network_peer_sent_bytes_total", "counter", "Bytes sent to all other nodes.")
ETCD_RECEIVED: Final = Family("etcd_network_peer_received_bytes_total", "counter", "Bytes received from all other nodes.")
ETCD_SYNCS: Final = SYNCS._replace(name="etcd_disk_wal_fsync_duration_seconds")
ETCD_MEMORY: Final = MEMORY._replace(name="process_resident_memory_bytes")
# fmt: on


def all_points(frame: ClusterFrame) -> Iterator[Point]:
    """Yield the metrics under raftdeck's names, and then those under etcd's names."""
    yield from own_points(frame)
    for part in frame.nodes:
        for point in etcd_points(frame, part):
            yield point._replace(labels={"node": f"n{part.node}", **point.labels})


def own_points(frame: ClusterFrame) -> Iterator[Point]:
    """Yield the metrics under raftdeck's names."""
    states = (x.snapshot.groups for x in frame.nodes if x.fresh and x.snapshot)
    led = {state.group for state in chain.from_iterable(states) if state.role == "leader"}
    if any(part.is_overdue for part in frame.nodes):
        led.update(filter(frame.leader, set(range(frame.groups)) - led))
    if has_roles(frame):
        yield Point(LEADERLESS, {}, frame.groups - len(led))
    yield Point(OMITTED, {}, max(0, frame.groups - GROUPS_MAX))
    frame = frame.slimmed(GROUPS_MAX)
    yield Point(FAULTS, {}, len(frame.faults))
    if frame.emulation is not None:
        yield Point(HOST_BEHIND, {}, bool(frame.emulation.host_problem))
        for use in frame.emulation.devices:
            yield Point(DEVICE_BUSY, {"node": f"n{use.node}", "device": use.device}, use.busy)
    if dlog.reports(frame):
        yield Point(STOPPED, {}, len(dlog.stopped(frame)))
    for part in frame.nodes:
        yield from _of_node(part)
    known = (part.snapshot.groups for part in frame.nodes if part.snapshot is not None)
    if frame.kind.is_polled and not has_roles(frame):
        for part in frame.nodes:
            labels = {"group": "0", "node": f"n{part.node}"}
            yield Point(HEALTHY, labels, part.node in frame.healthy())
        return
    for group in sorted({0, *(state.group for state in chain.from_iterable(known))}):
        yield from _of_group(frame, group)


def _of_node(part: NodeFrame) -> Iterator[Point]:
    labels = {"node": f"n{part.node}"}
    yield Point(UP, labels, part.fresh)
    yield Point(STARTS, labels, part.process.starts)
    for state in ProcessState:
        yield Point(STATE, labels | {"state": state.value}, part.process.state is state)
    if part.process.rss_bytes is not None:
        yield Point(MEMORY, labels, part.process.rss_bytes)
    if part.fresh and part.snapshot is not None:
        for spec, own_labels, value in samples(part.snapshot):
            family = family_of(spec)
            yield Point(family, own_labels, value / 1e9 if "_seconds" in family.name else value)
        if part.server is None:
            yield from _histogram(SYNCS, labels, part.snapshot.wal)


def _of_group(frame: ClusterFrame, group: int) -> Iterator[Point]:
    labels = {"group": str(group)}
    healthy, voters = frame.healthy(group), frame.deciding(group)
    yield Point(LED, labels, frame.leader(group) is not None)
    yield Point(VOTERS, labels, len(voters))
    yield Point(NEEDED, labels, frame.quorum(group))
    yield Point(ABLE, labels, len(set(healthy).intersection(voters)))
    for part in frame.nodes:
        of_node = labels | {"node": f"n{part.node}"}
        yield Point(HEALTHY, of_node, part.node in healthy)
        if frame.kind.runs_raft and part.fresh and frame.leader(group):
            yield Point(LAG, of_node, lag.ms / 1000 if (lag := frame.lag(part.node, group)) else 0)
        if (obstacle := frame.obstacle(part.node, group)) is not None:
            yield Point(OBSTACLE, of_node | {"reason": obstacle.value}, 1)


def family_of(spec: MetricSpec) -> Family:
    """Name a metric by Prometheus's rules: times in seconds, and no suffix that names a type."""
    name = spec.name.replace("_ns", "_seconds").removesuffix("_count").removesuffix("_bool")
    return Family(f"raftdeck_{name}", spec.kind, spec.help)


def etcd_points(frame: ClusterFrame, part: NodeFrame) -> Iterator[Point]:
    """Yield what a member of etcd would say in the place of this node; nothing if it does not answer."""
    if not part.fresh or part.snapshot is None or part.server:  # a real etcd speaks for itself
        return
    if frame.groups == 1:  # etcd has one group, one leader and one revision
        yield from _of_only_group(part.snapshot)
    lanes = [lane for lane in part.snapshot.traffic.lanes if lane.lane in PEER_CHANNELS]
    yield Point(ETCD_SENT, {}, sum(lane.bytes_out for lane in lanes))
    yield Point(ETCD_RECEIVED, {}, sum(lane.bytes_in for lane in lanes))
    yield from _histogram(ETCD_SYNCS, {}, part.snapshot.wal)
    if part.process.rss_bytes is not None:
        yield Point(ETCD_MEMORY, {}, part.process.rss_bytes)


def _of_only_group(snapshot: NodeSnapshot) -> Iterator[Point]:
    if (state := snapshot.group(0)) is not None:
        yield Point(ETCD_HAS_LEADER, {}, state.leader != 0)
        yield Point(ETCD_IS_LEADER, {}, state.role == "leader")
    for spec, _, value in samples(snapshot):
        if spec.etcd_name is not None:
            # Some gauges of etcd end in "_total". promtool accepts that only without a type.
            misnamed = spec.kind == "gauge" and spec.etcd_name.endswith("_total")
            kind = "unknown" if misnamed else spec.kind
            yield Point(Family(spec.etcd_name, kind, spec.help), {}, value)


def _histogram(family: Family, labels: dict[str, str], wal: WalSnapshot) -> Iterator[Point]:
    counts = wal.sync_latency_us
    for bucket in SYNC_BUCKETS:
        bound = {"le": f"{2**bucket / 1e6}"}
        yield Point(family, labels | bound, sum(counts[: bucket + 1]), "_bucket")
    yield Point(family, labels | {"le": "+Inf"}, sum(counts), "_bucket")
    yield Point(family, labels, sum(counts), "_count")
    yield Point(family, labels, wal.fsync_ns / 1e9, "_sum")


@dataclass(frozen=True, slots=True)
class _Collector:
    """What prometheus-client asks for its metrics."""

    metrics: Iterable[Metric]

    def collect(self) -> Iterable[Metric]:
        return self.metrics


def text_of(points: Iterable[Point]) -> bytes:
    """Return the points in Prometheus's text format."""
    metrics: dict[Family, Metric] = {}
    for family, labels, value, suffix in points:
        if family not in metrics:
            name = family.name.removesuffix("_total") if family.kind == "counter" else family.name
            metrics[family] = Metric(name, family.help, family.kind)
        metrics[family].add_sample(family.name + suffix, dict(labels), float(value))
    return generate_latest(_Collector(metrics.values()))
