"""Measures the emulated devices from frame to frame, and judges whether the host keeps up with them. Pure.

A saturated device sets the rate, however busy the host is, because its queue hides late deliveries. Without one, the
host limits the results in two cases: it delivers late, or writes take much longer than the hardware explains while
the CPU is short. A judgement changes only when the opposite has held for `STEADY_S`.

The *host* is the real computer. A *device* is a node's disk, or one direction of its NIC. Its `moving` share is the part
of the time in which it transfers data, and it is *saturated* from `FULL` on. The *load* is the cluster's own load
generator, and a *prediction* is what the formulas of `cluster.emulator.status.limits` allow.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from math import inf, sqrt
from operator import attrgetter, sub
from typing import Final, NamedTuple, get_args

from cluster.emulator.status.dlog import partitions
from cluster.emulator.status.emulation import DeviceLoad, Emulation
from cluster.emulator.status.figures import Figures, figures_of
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import LOAD_WINDOW_S, Knobs
from cluster.emulator.status.limits import (
    DeviceName,
    Limit,
    capacity,
    commit_ns,
    exceeds,
    group_limit,
    quorum_limit,
    spread_limit,
)
from cluster.emulator.status.nodes import NodeFrame
from node.dlog.status import PartitionSnapshot
from node.hardware.use import HardwareUse
from wal.common.devices import DeviceUse
from wal.common.quantities import MS, SECOND

WINDOW_NS: Final = 2 * SECOND
STEADY_S: Final = 2.0
FULL: Final = 0.9
STILL_FULL: Final = 0.8
"""Once a device is saturated, this lower threshold applies, so that the diagnosis does not flicker."""
LATE_SHARE: Final = 0.1
LATE_MS_MIN: Final = 3.0
"""A write passes several timers, and even an idle host overruns each by up to a millisecond."""
UNEXPLAINED_SHARE: Final = 0.25
BUSY_PERCENT: Final = 80
"""A node has one main thread, so it is short of CPU even beside idle cores."""
_CPU_BOUND: Final = "its CPU is the limit"
_counters: Final = attrgetter("bytes", "busy_ns", "waits", "waited_ns", "late_ns", "syncing_ns")


class _Reading(NamedTuple):
    """A node's device counters at one time. `starts` counts its processes, and so reveals a restart."""

    starts: int
    uptime_ns: int
    use: HardwareUse


class _WritePath(NamedTuple):
    """The nodes that store a write, the node that sends it to them, and the copies that commit it."""

    nodes: tuple[int, ...]
    leader: int
    quorum: int


class _Prediction(NamedTuple):
    """The throughput and latency that the hardware's formulas give for the present leaders."""

    limit: Limit
    commit_ms: float
    client_ms: Sequence[float]
    """The round trip from each region of the load."""
    leader: int | None
    """Set if one Raft group takes all writes."""
    spares_own_disk: bool = False
    """Whether that leader commits with its followers' copies, ahead of its own slower disk."""


class DeviceWatch:
    """Remembers the counters of the last seconds, and the last judgement."""

    def __init__(self) -> None:
        self._readings: dict[int, deque[_Reading]] = {}
        """By node, the oldest first."""
        self._last = Emulation()
        """The result for the previous frame."""
        self._differs_since_s: float | None = None
        """Since when the measurements contradict the shown `host_problem`; None while they agree."""

    def marked(self, frame: ClusterFrame, now_s: float) -> ClusterFrame:
        """Return the frame with its `emulation`: the use of each device, and what limits the writes.

        The frame's machine load, write bottleneck and disk rates are corrected to agree with that. The frame must have
        emulated hardware. `now_s` is from a monotonic clock.
        """
        devices, late_ms = self._measure(frame)
        figures = figures_of(frame)
        prediction = _with_spared_disk(frame, figures, _predict(frame))
        awaited = _awaited_devices(frame, devices, prediction)
        saturated = self._saturated_device(awaited)
        problem = "" if saturated else _host_problem(frame, figures, prediction, awaited, late_ms)
        emulation = Emulation(
            devices=tuple(devices),
            busiest=saturated or next(iter(awaited), None),
            full=saturated,
            late_ms=round(late_ms, 1),
            host_problem=self._debounced(problem or "", now_s),
        )
        self._last = emulation
        if prediction is not None:
            emulation = _with_prediction(emulation, prediction, figures)
        machine = frame.machine
        if machine is not None:
            behind = 1.0 if emulation.host_problem else 0.0
            machine = replace(machine, behind=behind, is_judged=problem is not None)
        write_time = frame.write_time
        if write_time is not None and emulation.host_problem == _CPU_BOUND:
            # Override the traced bottleneck: a trace cannot tell emulated network delay from a receiver that lacks CPU.
            write_time = replace(write_time, bottleneck="cpu")
        elif write_time is not None and saturated is not None:
            bottleneck = "fsync" if saturated.device == "disk" else "network"
            write_time = replace(write_time, bottleneck=bottleneck)
        saturated_disks = {
            use.node: use for use in devices if use.device == "disk" and use.moving >= FULL
        }
        nodes = tuple(
            _at_disk_rate(frame, node_frame, saturated_disks.get(node_frame.node))
            for node_frame in frame.nodes
        )
        return replace(
            frame, nodes=nodes, emulation=emulation, machine=machine, write_time=write_time
        )

    def _measure(self, frame: ClusterFrame) -> tuple[list[DeviceLoad], float]:
        """Return the use of each emulated device, and how late the host runs a write's timers, in ms.

        The lateness is the mean overrun of one sync and one round trip together.
        """
        self._remember(frame)
        hardware = frame.hardware
        devices = []
        late_ns = 0.0
        for device in get_args(DeviceName):
            waits = 0
            overrun_ns = 0
            for node, readings in self._readings.items():
                if len(readings) < 2:
                    continue
                oldest = readings[0]
                newest = readings[-1]
                growth = _growth(oldest.use, newest.use, device)
                if growth is None:
                    continue
                waits += growth.waits
                overrun_ns += growth.late_ns
                # List only devices that can limit a write: those with a sync time or a finite rate.
                has_sync_time = device == "disk" and hardware.disk(node).sync_ns > 0
                if has_sync_time or capacity(hardware, node, device) < inf:
                    window_ns = newest.uptime_ns - oldest.uptime_ns
                    devices.append(_device_load(node, device, growth, window_ns))
            # A write has one sync, and passes each direction of a NIC twice: with the request and with the reply.
            passes_per_write = 1 if device == "disk" else 2
            late_ns += overrun_ns / max(1, waits) * passes_per_write
        return devices, late_ns / MS

    def _remember(self, frame: ClusterFrame) -> None:
        """Add each node's device counters to its readings, and keep about ten that span `WINDOW_NS`.

        The readings of a node begin again when it restarts, or has no fresh status.
        """
        earlier = self._readings
        self._readings = {}
        for node_frame in frame.nodes:
            if not (node_frame.fresh and node_frame.snapshot and node_frame.snapshot.hardware):
                continue
            new = _Reading(
                node_frame.process.starts,
                node_frame.snapshot.uptime_ns,
                node_frame.snapshot.hardware,
            )
            readings = earlier.get(node_frame.node)
            if readings is None or readings[0].starts != new.starts:
                readings = deque([new])
            if new.uptime_ns > readings[-1].uptime_ns + WINDOW_NS // 10:
                readings.append(new)
            while len(readings) > 2 and readings[1].uptime_ns <= new.uptime_ns - WINDOW_NS:
                readings.popleft()
            self._readings[node_frame.node] = readings

    def _saturated_device(self, devices: Sequence[DeviceLoad]) -> DeviceLoad | None:
        """Return the most saturated device, if any. If the previous one is nearly as busy, keep it, to avoid flicker."""
        previous = self._last.full
        threshold = STILL_FULL if previous else FULL
        busiest = max(devices, key=attrgetter("moving"), default=None)
        if busiest is None or busiest.moving < threshold:
            return None
        if previous:
            for use in devices:
                is_same = (use.node, use.device) == (previous.node, previous.device)
                if is_same and use.moving >= FULL * busiest.moving:
                    return use
        return busiest

    def _debounced(self, problem: str, now_s: float) -> str:
        """Return the host's problem to show. A problem appears or disappears only after `STEADY_S`."""
        shown = self._last.host_problem
        if bool(problem) == bool(shown):
            self._differs_since_s = None
        elif self._differs_since_s is None:
            self._differs_since_s = now_s
        elif now_s >= self._differs_since_s + STEADY_S:
            self._differs_since_s = None
            return problem
        return shown


def _device_load(node: int, device: str, grown: DeviceUse, window_ns: int) -> DeviceLoad:
    """Return a device's utilization and rate, from the growth of its counters in a window."""

    def share(time_ns: int) -> float:
        return round(min(1, max(0, time_ns / window_ns)), 2)

    moving = share(grown.moving_ns)
    busy = max(moving, share(grown.busy_ns))
    rate = grown.bytes * SECOND // window_ns
    # The time in which the device was busy without moving data is its time in syncs.
    return DeviceLoad(node, device, busy, rate, round(busy - moving, 2))


def _growth(old: HardwareUse, new: HardwareUse, device: str) -> DeviceUse | None:
    """Return how much a device's counters have grown; None if a reading lacks it, or they were reset."""
    before = getattr(old, device)
    after = getattr(new, device)
    if before is None or after is None or after.bytes < before.bytes:
        return None
    # Subtract field by field. `_counters` has the order of the fields of `DeviceUse`.
    return DeviceUse(*map(sub, _counters(after), _counters(before), strict=False))


def _with_prediction(emulation: Emulation, prediction: _Prediction, figures: Figures) -> Emulation:
    """Return the measurement with the predicted throughput and latency.

    It names the `copies` of a write only if they explain the saturated device, and one Raft group takes all writes.
    """
    rate, device, copies = prediction.limit
    # Far below the limit, something other than the users' writes saturates the device.
    is_near_limit = (figures.user_bytes_per_s or 0) > rate / 2
    is_as_predicted = emulation.full is not None and emulation.full.device == device
    return replace(
        emulation,
        copies=copies if is_near_limit and prediction.leader and is_as_predicted else None,
        allowed_bytes_per_s=None if rate == inf else round(rate),
        least_write_ms=prediction.commit_ms + min(prediction.client_ms),
    )


def disk_rate(frame: ClusterFrame, use: DeviceLoad) -> float:
    """Return the bytes per second of a busy disk, at most its capacity.

    A disk counts a request's bytes at its start, so a long request that began before the measured window shows as 0
    bytes. Then the rate is estimated from the busy time.
    """
    rate_max = capacity(frame.hardware, use.node, "disk")
    return min(rate_max, use.bytes_per_s or rate_max * use.moving)


def _at_disk_rate(
    frame: ClusterFrame, node_frame: NodeFrame, saturated: DeviceLoad | None
) -> NodeFrame:
    """Return the node with the rate of its saturated disk, if its log reports 0 or an impossible rate.

    A log counts a batch when its sync ends. If that takes seconds, show the disk's rate, and not 0
    and then a spike.
    """
    rates = node_frame.rates
    snapshot = node_frame.snapshot
    if saturated is None or rates is None or snapshot is None:
        return node_frame
    rate = disk_rate(frame, saturated)
    # `rate / moving` is the disk's rate if it never paused. The log's own rate is plausible up to that.
    if rates.shown_bytes_per_s and not exceeds(rates.shown_bytes_per_s, rate / saturated.moving):
        return node_frame
    # Give the rate to the watched files of a server, or else to the log that has written more so far.
    if rates.disk is not None:
        rates = replace(rates, disk=replace(rates.disk, bytes_per_s=rate), file_bytes_per_s=rate)
    elif snapshot.dlog and snapshot.dlog.written_bytes > snapshot.wal.bytes_written:
        rates = replace(rates, wal_bytes_per_s=0, dlog_bytes_per_s=rate)
    else:
        rates = replace(rates, wal_bytes_per_s=rate, dlog_bytes_per_s=0)
    return replace(node_frame, rates=rates)


def _predict(frame: ClusterFrame) -> _Prediction | None:
    """Return the throughput and latency that the hardware allows for the present leaders.

    None without a leader and a quorum, or if the system's replication is unknown: it is neither our Raft nor etcd.
    """
    hardware = frame.hardware
    nodes = frame.present()
    leader = frame.leader()
    if not (frame.kind.runs_raft or frame.server == "etcd"):
        return None
    if leader is None or len(nodes) < frame.quorum():
        return None
    copies = len(nodes)
    paths = set()
    written_partitions = _written_partitions(frame)
    for row in written_partitions:
        record_copies, write_quorum, _read_quorum = row.quorums
        copies = min(copies, record_copies)
        paths.add(_WritePath(row.nodes, row.sequencer, min(write_quorum, len(row.nodes))))
    if not written_partitions:
        # The writes go through Raft, with one path for each node that leads a group.
        candidates = nodes if frame.groups > 1 else [leader]
        paths = {
            _WritePath(nodes, node, frame.quorum())
            for node in candidates
            if _leads_a_group(frame.node(node))
        }
    leaders = {path.leader for path in paths}
    if not leaders:
        return None
    is_spread = bool(written_partitions) or len(leaders) > 1
    if is_spread:
        storage_nodes = {node for path in paths for node in path.nodes}
        limit = spread_limit(hardware, storage_nodes, leaders, copies)
    else:
        limit = group_limit(hardware, nodes, leader, frame.quorum())
    if frame.knobs and frame.knobs.compression != "none":
        # No limit is known, because it depends on how well the values compress.
        limit = limit._replace(bytes_per_s=inf)
    commit_ms = max(commit_ns(hardware, *path) for path in paths) / MS
    trips_ms = _client_trips_ms(frame, leaders)
    return _Prediction(limit, commit_ms, trips_ms, None if is_spread else leader)


def _written_partitions(frame: ClusterFrame) -> list[PartitionSnapshot]:
    """Return the partitions of distributed logs that take writes; none if Raft's logs take more bytes."""
    rates = [node_frame.rates for node_frame in frame.nodes if node_frame.rates]
    if sum(rate.dlog_bytes_per_s - rate.wal_bytes_per_s for rate in rates) <= 0:
        return []
    active = [row for row in partitions(frame) if row.phase == "active"]
    writing = {
        node_frame.node
        for node_frame in frame.nodes
        if node_frame.rates and node_frame.rates.user_bytes_per_s
    }
    # A partition takes writes if it has records in flight (`lag`), or its sequencer acknowledges some.
    # If none shows either, assume that all do.
    return [row for row in active if row.lag or row.sequencer in writing] or active


def _leads_a_group(node_frame: NodeFrame) -> bool:
    groups = node_frame.snapshot.groups if node_frame.snapshot else ()
    return any(state.role == "leader" for state in groups)


def _client_trips_ms(frame: ClusterFrame, leaders: set[int]) -> list[float]:
    """Return the round trip from each region of the load to its farthest leader."""
    hardware = frame.hardware
    regions = []
    if frame.load:
        regions = [load.region for load in frame.load.regions if load.region in hardware.regions]
    return [
        2 * max(hardware.client_one_way_ns(node, region) for node in leaders) / MS
        for region in regions or [""]  # "" is the default region of clients
    ]


def _with_spared_disk(
    frame: ClusterFrame, figures: Figures, prediction: _Prediction | None
) -> _Prediction | None:
    """Remove the leader's disk from the prediction's limit, if writes are measurably faster than that disk.

    A leader can commit with its followers' copies alone. It waits for its own disk only with an engine on disk, or when
    its log's queue is full, so only a measurement can tell.
    """
    if prediction is None or prediction.leader is None or not figures.writes_per_s:
        return prediction
    leader = prediction.leader
    limit = quorum_limit(frame.hardware, frame.present(), leader, frame.quorum())
    disk_rate_max = capacity(frame.hardware, leader, "disk")
    sync_p50_ns, _ = frame.node(leader).fsync_times_ns or (0, 0)
    beats_disk_rate = exceeds(figures.user_bytes_per_s, disk_rate_max)
    beats_sync_time = exceeds(sync_p50_ns / MS, figures.p50_ms or inf)
    has_lower_rate = disk_rate_max < limit.bytes_per_s
    syncs_slower = frame.hardware.disk(leader).sync_ns / MS > prediction.commit_ms
    # The writes outrun the leader's disk, and the hardware explains it: that disk is slower than the quorum.
    if (beats_disk_rate or beats_sync_time) and (has_lower_rate or syncs_slower):
        # `max` keeps the infinite limit that compression gives.
        return prediction._replace(limit=max(limit, prediction.limit), spares_own_disk=True)
    return prediction


def _awaited_devices(
    frame: ClusterFrame, devices: Sequence[DeviceLoad], prediction: _Prediction | None
) -> list[DeviceLoad]:
    """Return the devices for which writes wait, the busiest first.

    A quorum does not need the slowest followers, so their devices are left out.
    """
    # Nearly saturated devices come first, even if another one is busier with syncs.
    ordered = sorted(devices, key=lambda use: (use.moving >= STILL_FULL, use.busy), reverse=True)
    if prediction is None or prediction.leader is None:
        return ordered
    leader = prediction.leader
    present = frame.present()
    spare_count = len(present) - frame.quorum()
    if prediction.spares_own_disk:
        ordered = [use for use in ordered if (use.node, use.device) != (leader, "disk")]
        spare_count -= 1  # one more follower must supply the leader's copy
    busiest_first = dict.fromkeys(use.node for use in ordered)
    followers = [node for node in busiest_first if node != leader and node in present]
    # The quorum can do without the `spare_count` busiest followers.
    needed = {leader, *followers[spare_count:]}
    return [use for use in ordered if use.node in needed]


def _host_problem(
    frame: ClusterFrame,
    figures: Figures,
    prediction: _Prediction | None,
    awaited: Sequence[DeviceLoad],
    late_ms: float,
) -> str | None:
    """Say why the host, and not the emulated hardware, limits the results.

    Return "" if the host keeps up, and None if nothing tells whether its CPU is the limit.
    """
    knobs = frame.knobs or Knobs()
    latency_ms = figures.p50_ms or figures.read_p50_ms
    if frame.kind.runs_raft and not (figures.writes_per_s or figures.reads_per_s):
        return None
    # A load that reaches its set rate proves that the CPU suffices.
    is_cpu_judged = reaches_rate(frame)
    # Otherwise, compare the latency with the prediction. The formulas know neither slow motion nor faults,
    # except those that just take a node away.
    has_slowing_fault = any(fault.action not in ("kill", "stop", "pause") for fault in frame.faults)
    if latency_ms and prediction and not (is_cpu_judged or knobs.slow or has_slowing_fault):
        if not (awaited or _idle_write_ms(knobs, prediction)):
            return "no emulated device is a limit"
        load = frame.load
        if knobs.is_poisson and load and load.is_overloaded and figures.writes_per_s:
            # The wait in the load's queue says nothing about the host. By Little's law, the latency
            # without that wait is the writes in flight, divided by the throughput.
            knobs = replace(knobs, writers=max(1, load.writers))
            latency_ms = min(latency_ms, 1000 * knobs.writers / figures.writes_per_s)
        # The share of the latency that distances, syncs and data transfer account for.
        explained_share = _idle_write_ms(knobs, prediction) / latency_ms + _moving_share(awaited)
        if explained_share < 1 - UNEXPLAINED_SHARE and _lacks_cpu(frame):
            return _CPU_BOUND
        # The prediction is for writes. A read may take far less time, so reads alone do not clear the CPU.
        is_cpu_judged = bool(figures.writes_per_s)
    # Late timers matter in proportion to the latency. Without a measured one, use the longest round trip.
    latency_ms = latency_ms or max(frame.hardware.round_trips.values(), default=0) / MS
    if late_ms > max(LATE_MS_MIN, LATE_SHARE * latency_ms):
        return "its timers run late"
    return "" if is_cpu_judged else None


def _moving_share(devices: Sequence[DeviceLoad]) -> float:
    """Return the largest share of a write's time that moving data can explain.

    At worst, the busiest disk, sending NIC and receiving NIC work one after the other, so their shares add up.
    """
    # In ascending order, the busiest device of each kind is the last to enter the dictionary.
    ascending = sorted(devices, key=attrgetter("moving"))
    highest_by_kind = {use.device: use.moving for use in ascending}
    return sum(highest_by_kind.values())


def reaches_rate(frame: ClusterFrame) -> bool:
    """Tell whether the cluster's own load gets answers at nearly the rate that was set; False if no rate is set."""
    knobs = frame.knobs
    load = frame.load
    if not (knobs and knobs.load and load and knobs.rate) or load.is_overloaded:
        return False
    rate_min = FULL * knobs.rate
    answered_per_s = load.writes_per_s + load.reads_per_s
    if knobs.is_poisson:  # random arrivals may fall short by three standard deviations
        rate_min = min(rate_min, knobs.rate - 3 * sqrt(knobs.rate / LOAD_WINDOW_S))
    return answered_per_s > 0 and answered_per_s >= rate_min


def _idle_write_ms(knobs: Knobs, prediction: _Prediction) -> float:
    """Return how long a write may take on idle devices: one commit for each batch ahead, and one for its own."""
    # The writes in one commit: one with naive syncs, else the batch limit, or all writers if there is no limit (0).
    batch = 1 if knobs.sync == "naive" else knobs.batch or knobs.writers
    commits = 1 + max(1, knobs.writers / batch)
    return max(prediction.client_ms) + commits * (
        prediction.commit_ms + knobs.sync_ms + knobs.wait_ms
    )


def _lacks_cpu(frame: ClusterFrame) -> bool:
    """Tell whether the machine, a node or the cluster's own load is short of CPU."""
    write_time = frame.write_time
    return (
        (frame.machine is not None and frame.machine.is_saturated)
        or any((node_frame.process.cpu_percent or 0) >= BUSY_PERCENT for node_frame in frame.nodes)
        or (write_time is not None and write_time.at_client and write_time.bottleneck == "cpu")
    )
