"""Measures the emulated devices from frame to frame, and judges whether the host keeps up with them. Pure.

A full device sets the rate, however busy the host is, because its queue hides late deliveries. Without one, the
figures are the host's in two cases: it delivers late, or writes take much longer than the hardware explains while
the CPU is short. A judgement changes only when the opposite has held for `STEADY_S`.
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
from node.hardware.use import HardwareUse
from wal.common.devices import DeviceUse
from wal.common.quantities import MS, SECOND

WINDOW_NS: Final = 2 * SECOND
STEADY_S: Final = 2.0
FULL: Final = 0.9
STILL_FULL: Final = 0.8
LATE_SHARE: Final = 0.1
LATE_MS_MIN: Final = 3.0
"""A write passes several timers, and even an idle host overruns each by up to a millisecond."""
UNEXPLAINED_SHARE: Final = 0.25
BUSY_PERCENT: Final = 80
"""A node has one main thread, so it is short of CPU even beside idle cores."""
_CPU_BOUND: Final = "its CPU is the limit"
_counters: Final = attrgetter("bytes", "busy_ns", "waits", "waited_ns", "late_ns", "syncing_ns")


class _Reading(NamedTuple):
    starts: int
    uptime_ns: int
    use: HardwareUse


class _Allowed(NamedTuple):
    """The formulas' results for the present leaders."""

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
        self._last = Emulation()
        self._doubted_s: float | None = None

    def marked(self, frame: ClusterFrame, now_s: float) -> ClusterFrame:
        """Return a frame that has hardware with its `emulation`. `now_s` is from a monotonic clock."""
        devices, late_ms = self._measure(frame)
        figures = figures_of(frame)
        allowed = _with_spared_disk(frame, figures, _allowed(frame))
        awaited = _awaited(frame, devices, allowed)
        full = self._full(awaited)
        problem = "" if full else _host_problem(frame, figures, allowed, awaited, late_ms)
        self._last = found = Emulation(
            devices=tuple(devices),
            busiest=full or next(iter(awaited), None),
            full=full,
            late_ms=round(late_ms, 1),
            host_problem=self._steady(problem or "", now_s),
        )
        if allowed is not None:
            rate, device, copies = allowed.limit
            is_near = (figures.user_bytes_per_s or 0) > rate / 2  # else something else fills it
            found = replace(
                found,
                copies=copies
                if is_near and allowed.leader and full and full.device == device
                else None,
                allowed_bytes_per_s=None if rate == inf else round(rate),
                least_write_ms=allowed.commit_ms + min(allowed.client_ms),
            )
        machine = frame.machine
        time = frame.write_time
        if machine is not None:
            machine = replace(
                machine, behind=float(bool(found.host_problem)), is_judged=problem is not None
            )
        if time is not None and found.host_problem == _CPU_BOUND:
            time = replace(
                time, bottleneck="cpu"
            )  # a trace cannot tell an emulated wire from a busy reader
        elif time is not None and full is not None:
            time = replace(time, bottleneck="fsync" if full.device == "disk" else "network")
        disks = {x.node: x for x in devices if x.device == "disk" and x.moving >= FULL}
        nodes = tuple(_at_disk_rate(frame, part, disks.get(part.node)) for part in frame.nodes)
        return replace(frame, nodes=nodes, emulation=found, machine=machine, write_time=time)

    def _measure(self, frame: ClusterFrame) -> tuple[list[DeviceLoad], float]:
        """Return the emulated devices, and the mean lateness of a sync and a round trip together."""
        self._remember(frame)
        hardware = frame.hardware
        devices = []
        late_ns = 0.0
        for device in get_args(DeviceName):
            waits = overrun_ns = 0
            for node, (old, *_, new) in ((n, x) for n, x in self._readings.items() if len(x) > 1):
                if (grown := _growth(old.use, new.use, device)) is None:
                    continue
                waits = waits + grown.waits
                overrun_ns = overrun_ns + grown.late_ns
                has_sync_time = device == "disk" and hardware.disk(node).sync_ns > 0
                if has_sync_time or capacity(hardware, node, device) < inf:
                    devices.append(_load(node, device, grown, new.uptime_ns - old.uptime_ns))
            late_ns += overrun_ns / max(1, waits) * (1 if device == "disk" else 2)
        return devices, late_ns / MS

    def _remember(self, frame: ClusterFrame) -> None:
        earlier = self._readings
        self._readings = {}
        for part in frame.nodes:
            if not (part.fresh and part.snapshot and part.snapshot.hardware):
                continue
            new = _Reading(part.process.starts, part.snapshot.uptime_ns, part.snapshot.hardware)
            own = earlier.get(part.node)
            if own is None or own[0].starts != new.starts:
                own = deque([new])
            if new.uptime_ns > own[-1].uptime_ns + WINDOW_NS // 10:
                own.append(new)
            while len(own) > 2 and own[1].uptime_ns <= new.uptime_ns - WINDOW_NS:
                own.popleft()
            self._readings[part.node] = own

    def _full(self, devices: Sequence[DeviceLoad]) -> DeviceLoad | None:
        """Of equally full devices, keep naming the same one."""
        last = self._last.full
        busiest = max(devices, key=attrgetter("moving"), default=None)
        if busiest is None or busiest.moving < (STILL_FULL if last else FULL):
            return None
        same = (x for x in devices if last and (x.node, x.device) == (last.node, last.device))
        return next((x for x in same if x.moving >= FULL * busiest.moving), busiest)

    def _steady(self, problem: str, now_s: float) -> str:
        last = self._last.host_problem
        if bool(problem) == bool(last):
            self._doubted_s = None
        elif self._doubted_s is None:
            self._doubted_s = now_s
        elif now_s >= self._doubted_s + STEADY_S:
            self._doubted_s = None
            return problem
        return last


def _load(node: int, device: str, grown: DeviceUse, window_ns: int) -> DeviceLoad:
    def share(time_ns: int) -> float:
        return round(min(1, max(0, time_ns / window_ns)), 2)

    moving = share(grown.moving_ns)
    busy = max(moving, share(grown.busy_ns))
    rate = grown.bytes * SECOND // window_ns
    return DeviceLoad(node, device, busy, rate, round(busy - moving, 2))


def _growth(old: HardwareUse, new: HardwareUse, device: str) -> DeviceUse | None:
    before = getattr(old, device)
    after = getattr(new, device)
    if before is None or after is None or after.bytes < before.bytes:
        return None
    return DeviceUse(*map(sub, _counters(after), _counters(before), strict=False))


def disk_rate(frame: ClusterFrame, use: DeviceLoad) -> float:
    """Return the bytes per second of a busy disk. It counts a request at its start, which may precede the window."""
    most = capacity(frame.hardware, use.node, "disk")
    return min(most, use.bytes_per_s or most * use.moving)


def _at_disk_rate(frame: ClusterFrame, part: NodeFrame, saturated: DeviceLoad | None) -> NodeFrame:
    """A log counts a batch when its sync ends. If that takes seconds, show the disk's rate, and not 0 and then a spike."""
    rates = part.rates
    snapshot = part.snapshot
    if saturated is None or rates is None or snapshot is None:
        return part
    rate = disk_rate(frame, saturated)
    if rates.shown_bytes_per_s and not exceeds(rates.shown_bytes_per_s, rate / saturated.moving):
        return part
    if rates.disk is not None:
        rates = replace(rates, disk=replace(rates.disk, bytes_per_s=rate), file_bytes_per_s=rate)
    elif snapshot.dlog and snapshot.dlog.written_bytes > snapshot.wal.bytes_written:
        rates = replace(rates, wal_bytes_per_s=0, dlog_bytes_per_s=rate)
    else:
        rates = replace(rates, wal_bytes_per_s=rate, dlog_bytes_per_s=0)
    return replace(part, rates=rates)


def _allowed(frame: ClusterFrame) -> _Allowed | None:
    """Apply the formulas. None without a quorum, and for a system whose replication is not known."""
    hardware = frame.hardware
    nodes = frame.present()
    leader = frame.leader()
    if not (frame.kind.runs_raft or frame.server == "etcd"):
        return None
    if leader is None or len(nodes) < frame.quorum():
        return None
    rates = [part.rates for part in frame.nodes if part.rates]
    has_records = sum(x.dlog_bytes_per_s - x.wal_bytes_per_s for x in rates) > 0
    rows = [x for x in partitions(frame) if x.phase == "active"] if has_records else []
    writing = {x.node for x in frame.nodes if x.rates and x.rates.user_bytes_per_s}
    rows = [x for x in rows if x.lag or x.sequencer in writing] or rows
    paths = {(x.nodes, x.sequencer, min(x.quorums[1], len(x.nodes))) for x in rows} or {
        (nodes, part.node, frame.quorum())
        for part in map(frame.node, nodes if frame.groups > 1 else [leader])
        if part.snapshot and any(x.role == "leader" for x in part.snapshot.groups)
    }
    if not (leaders := {node for _, node, _ in paths}):
        return None
    if is_spread := bool(rows) or len(leaders) > 1:
        stores = {node for own, _, _ in paths for node in own}
        copies = min([len(nodes), *(x.quorums[0] for x in rows)])
        limit = spread_limit(hardware, stores, leaders, copies)
    else:
        limit = group_limit(hardware, nodes, leader, frame.quorum())
    if frame.knobs and frame.knobs.compression != "none":
        limit = limit._replace(bytes_per_s=inf)  # it depends on the values
    commit_ms = max(commit_ns(hardware, *path) for path in paths) / MS
    regions = (
        [x.region for x in frame.load.regions if x.region in hardware.regions] if frame.load else []
    )
    trips_ms = [
        2 * max(hardware.client_one_way_ns(node, region) for node in leaders) / MS
        for region in regions or [""]
    ]
    return _Allowed(limit, commit_ms, trips_ms, None if is_spread else leader)


def _with_spared_disk(
    frame: ClusterFrame, figures: Figures, allowed: _Allowed | None
) -> _Allowed | None:
    """Leave out the leader's disk while writes are measurably faster than it.

    No formula can tell: a leader waits for its own disk only with an engine on disk, or when its log's queue is full.
    """
    if allowed is None or allowed.leader is None or not figures.writes_per_s:
        return allowed
    limit = quorum_limit(frame.hardware, frame.present(), allowed.leader, frame.quorum())
    own_rate = capacity(frame.hardware, allowed.leader, "disk")
    sync_ns, _ = frame.node(allowed.leader).fsync_times_ns or (0, 0)
    is_ahead = exceeds(figures.user_bytes_per_s, own_rate) or exceeds(
        sync_ns / MS, figures.p50_ms or inf
    )
    syncs_slower = frame.hardware.disk(allowed.leader).sync_ns / MS > allowed.commit_ms
    if is_ahead and (own_rate < limit.bytes_per_s or syncs_slower):
        return allowed._replace(limit=max(limit, allowed.limit), spares_own_disk=True)
    return allowed


def _awaited(
    frame: ClusterFrame, devices: Sequence[DeviceLoad], allowed: _Allowed | None
) -> list[DeviceLoad]:
    """Return the devices for which writes wait, the busiest first. A quorum can spare the slowest followers."""
    ordered = sorted(devices, key=lambda x: (x.moving >= STILL_FULL, x.busy), reverse=True)
    if allowed is not None and (leader := allowed.leader) is not None:
        present = frame.present()
        spare = len(present) - frame.quorum()
        if allowed.spares_own_disk:
            ordered = [x for x in ordered if (x.node, x.device) != (leader, "disk")]
            spare -= 1
        followers = [
            *dict.fromkeys(x.node for x in ordered if x.node != leader and x.node in present)
        ]
        needed = {leader, *followers[spare:]}
        ordered = [x for x in ordered if x.node in needed]
    return ordered


def _host_problem(
    frame: ClusterFrame,
    figures: Figures,
    allowed: _Allowed | None,
    awaited: Sequence[DeviceLoad],
    late_ms: float,
) -> str | None:
    """Say why the figures are the host's; "" if they are not, and None if its CPU cannot be judged."""
    knobs = frame.knobs or Knobs()
    latency_ms = figures.p50_ms or figures.read_p50_ms
    if frame.kind.runs_raft and not (figures.writes_per_s or figures.reads_per_s):
        return None
    is_judged = reaches_rate(frame)
    is_hindered = any(x.action not in ("kill", "stop", "pause") for x in frame.faults)
    if latency_ms and allowed and not (is_judged or knobs.slow or is_hindered):
        if not (awaited or _usual_ms(knobs, allowed)):
            return "no emulated device is a limit"
        # At worst, the three kinds of devices take turns. `_usual_ms` has the time of the syncs.
        by_share = sorted(awaited, key=attrgetter("moving"))
        busy = sum({x.device: x.moving for x in by_share}.values())
        if (
            knobs.is_poisson
            and (load := frame.load)
            and load.is_overloaded
            and figures.writes_per_s
        ):
            # The wait in the load's queue says nothing about the host. Little's law gives the rest.
            knobs = replace(knobs, writers=max(1, load.writers))
            latency_ms = min(latency_ms, 1000 * knobs.writers / figures.writes_per_s)
        explained = _usual_ms(knobs, allowed) / latency_ms + busy
        if explained < 1 - UNEXPLAINED_SHARE and _lacks_cpu(frame):
            return _CPU_BOUND
        is_judged = bool(figures.writes_per_s)  # a read may need far less than `_usual_ms`
    latency_ms = latency_ms or max(frame.hardware.round_trips.values(), default=0) / MS
    if late_ms > max(LATE_MS_MIN, LATE_SHARE * latency_ms):
        return "its timers run late"
    return "" if is_judged else None


def reaches_rate(frame: ClusterFrame) -> bool:
    """Tell whether the cluster's own load runs at the rate that was set."""
    knobs = frame.knobs
    load = frame.load
    if not (knobs and knobs.load and load and knobs.rate) or load.is_overloaded:
        return False
    least = FULL * knobs.rate
    done = load.writes_per_s + load.reads_per_s
    if knobs.is_poisson:  # three standard deviations of the arrivals in the window
        least = min(least, knobs.rate - 3 * sqrt(knobs.rate / LOAD_WINDOW_S))
    return done > 0 and done >= least


def _usual_ms(knobs: Knobs, allowed: _Allowed) -> float:
    """Return how long a write may take on idle devices. It waits for the batches before it, and then for its own."""
    batch = 1 if knobs.sync == "naive" else knobs.batch or knobs.writers
    rounds = 1 + max(1, knobs.writers / batch)
    return max(allowed.client_ms) + rounds * (allowed.commit_ms + knobs.sync_ms + knobs.wait_ms)


def _lacks_cpu(frame: ClusterFrame) -> bool:
    time = frame.write_time
    return (
        (frame.machine is not None and frame.machine.is_saturated)
        or any((part.process.cpu_percent or 0) >= BUSY_PERCENT for part in frame.nodes)
        or (time is not None and time.at_client and time.bottleneck == "cpu")
    )
