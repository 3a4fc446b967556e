"""The cluster's own load: a `Load` that follows the knobs, measures the last seconds, and counts lost writes.

A thread runs one `Load` after the other. Each ends when a knob of the load turns, a put fails, or the supervisor
announces a new epoch, which means that a process or a leader has changed. Between two runs no put is under way, so
that is when the keys are read back to count lost writes. This is an *audit* (`cluster.emulator.load.audit`).

The *knobs* are the settings that a user can change while the cluster runs, and the *shape* is what they ask of the load.
A *target* is what the load writes to: a key-value store, or a distributed log, whose *layout* is its own set of knobs.
Rates and latencies cover a sliding *window* of the last seconds, which consists of *slices*.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Final, Literal, NamedTuple, Protocol, runtime_checkable

from cluster.client.api import Client, watch_sends
from cluster.client.types import ClientConfig, ClientError
from cluster.emulator.knobs.load import load_regions
from cluster.emulator.knobs.records import Layout, layout_of
from cluster.emulator.load.arrivals import PoissonArrivals
from cluster.emulator.load.audit import AuditedKeys, key_of
from cluster.emulator.load.plan import OPEN_BYTES_MAX, LoadPlan
from cluster.emulator.load.puts import PutSink, Writable, sink_of
from cluster.emulator.load.reads import MODES, Answers, CheckedReads, ReadsAndWrites
from cluster.emulator.load.regions import Latencies, TimedRegions, region_load
from cluster.emulator.load.run import Load
from cluster.emulator.load.tally import LatencyHistogram
from cluster.emulator.load.timing import WriteTiming
from cluster.emulator.load.window import SendWindow
from cluster.emulator.load.writers import Connect, Placement, Writers
from cluster.emulator.status.knobs import LOAD_WINDOW_S, Audit, Knobs, LoadFigures
from node.kv.model import KeyValue
from node.runtime.backlog import SYNCS_AHEAD

KEYS: Final = 1_024
"""With more writers, each has one key."""
IN_FLIGHT_MIN: Final = 64
OPEN_AHEAD_S: Final = 2.5
OPEN_AHEAD_BYTES: Final = 256 << 10
"""Poisson arrivals in flight: these bytes, plus what the cluster answers in that time. A change must wait for them."""
BYTES_MAX: Final = OPEN_BYTES_MAX
"""The values of one size together, which also bounds those under way."""
WINDOW_S: Final = LOAD_WINDOW_S
PUT_TIMEOUT_S: Final = 300.0
"""A put waits through an outage, or while somebody delivers its messages by hand."""
RETRY_S: Final = 0.25
_IDS_PER_CLIENT: Final = 1 << 40
"""`WriteTiming` knows a write by the id of its request, so each client counts in a range of its own."""


class Target(Writable, Protocol):
    """A store with etcd's data model."""

    def read(self, keys: Sequence[bytes], /) -> Sequence[KeyValue | None]:
        """Read keys linearizably. Raises `ClientError`."""

    def close(self) -> None:
        """Disconnect, and fail the pending puts."""


class LogTarget(Target, Protocol):
    """A distributed log that the load makes for itself (`cluster.emulator.load.records`)."""

    layout: Layout | None

    def lay_out(self, layout: Layout | None) -> None:
        """Make the log, unless it exists; with None, remove it. Raises `ClientError`."""


@runtime_checkable
class SizelessTarget(Protocol):
    """A target that stores something of its own in place of the load's values, so their bytes say nothing."""

    ignores_values: Literal[True]


class OwnTarget:
    """raftdeck's own nodes as a `Target`."""

    def __init__(
        self,
        client: Client,
        *,
        open_auditor: Callable[[], Client | None] = lambda: None,
        connect: Connect | None = None,
    ) -> None:
        """Use `client` for reads and writes, unless one of the functions provides a more suitable client.

        `connect` opens the writers' own clients. `open_auditor` opens a client for `read` that bypasses emulated
        hardware; it returns None if the cluster has none.
        """
        self._open_auditor = open_auditor
        self._auditor: Client | None = None
        self._client = client
        self._connect = connect
        self._writers: Writers | None = None
        self._first_ids = count(1, _IDS_PER_CLIENT)
        """The first request id of each client that `_timed` opens."""
        self.put_nowait = client.put_nowait
        self.timing = WriteTiming()

    def read(self, keys: Sequence[bytes]) -> list[KeyValue | None]:
        """Read keys linearizably, bypassing emulated hardware if there is any. Raises `ClientError`."""
        self._auditor = self._auditor or self._open_auditor()
        return [result.item for result in (self._auditor or self._client).get_many(keys)]

    def writers(self, placement: Placement) -> Writers | Client:
        """Return the connections for the writers of a run, and reopen them if their regions or batching have changed.

        Call it only while no operation is under way.
        """
        if self._connect is None:
            return self._client
        if self._writers is None or self._writers.placement != placement:
            if self._writers is not None:
                self._writers.close()
            self._writers = Writers(partial(self._timed, self._connect), placement)
        return self._writers

    def close(self) -> None:
        """Close all clients, which fails the pending puts."""
        for client in (self._writers, self._client, self._auditor):
            if client is not None:
                client.close()

    def _timed(self, connect: Connect, region: str, config: ClientConfig) -> Client:
        """Open a client that reports each request it sends to `timing`, with ids that no other client uses."""
        client = connect(region, config)
        watch_sends(client, self.timing.sending, next(self._first_ids))
        return client


class Shape(NamedTuple):
    """What the load does: the values of its knobs, capped at its limits. Without writers, the load is off."""

    writers: int = 0
    keys: int = 0
    value_bytes: int = 0
    rate: float = 0
    window: int = 0
    """The least number of puts that a `SendWindow` lets through at once; 0: the sync policy lets no long queue form."""
    layout: Layout | None = None
    """The log for records; None: the load writes keys."""
    read_percent: int = 0
    read_mode: str = ""
    is_metered: bool = False
    """Whether disks or NICs are emulated."""
    is_poisson: bool = False
    placement: Placement = Placement()

    @classmethod
    def of(cls, knobs: Knobs) -> Shape:
        """Return the shape that the knobs ask for, within the limits of the load."""
        if not knobs.load:
            return cls(layout=layout_of(knobs))
        if knobs.is_poisson:
            # Random arrivals ignore the knob `writers`. Allow as many in flight as arrive in `OPEN_AHEAD_S`.
            arrivals_ahead = int(OPEN_AHEAD_S * knobs.rate)
            wanted_writers = min(max(IN_FLIGHT_MIN, arrivals_ahead), KEYS)
        else:
            wanted_writers = knobs.writers
        # Each writer needs a key of its own, and all values together must fit into `BYTES_MAX`.
        keys = min(max(KEYS, wanted_writers), BYTES_MAX // knobs.value_bytes)
        writers = min(wanted_writers, keys)
        # Send twice as many puts as the leader proposes ahead. With an unlimited batch (0), or with no more writers
        # than that, no long queue forms, and no window is needed.
        writes_per_sync = 1 if knobs.sync == "naive" else knobs.batch
        window = 2 * SYNCS_AHEAD * writes_per_sync
        return cls(
            writers=writers,
            keys=keys,
            value_bytes=knobs.value_bytes,
            rate=knobs.rate,
            window=window if window < writers else 0,
            layout=layout_of(knobs),
            read_percent=knobs.read_percent if knobs.has_reads else 0,
            read_mode=knobs.read_mode if knobs.has_reads else "",
            is_metered=bool(knobs.disk or knobs.nic),
            is_poisson=knobs.is_poisson,
            placement=Placement(load_regions(knobs), knobs.client_batching),
        )


class _Run(NamedTuple):
    """The `Load` that runs now, and what it was built from."""

    load: Load
    shape: Shape


class _Slice(NamedTuple):
    """The answers between two calls of `LiveLoad.take`. The last few slices form the window of the rates."""

    began_s: float
    latencies: LatencyHistogram
    acked_bytes: int
    reads: Answers
    regions: Latencies


class LiveLoad:
    """Runs the load in a thread of its own. One other thread calls `steer` and `take` about ten times a second."""

    def __init__(self, target: Target, open_log: Callable[[], LogTarget] | None = None) -> None:
        """Start the load's thread, which is idle until `steer` is called.

        `target` stores the keys. `open_log` opens the target for records, when the load first needs it.
        """
        self._target = target
        self._open_log = open_log
        self.timing = target.timing if isinstance(target, OwnTarget) else WriteTiming()
        self._has_sizes = not isinstance(target, SizelessTarget)
        self._log: LogTarget | None = None
        self._audited: dict[Target, AuditedKeys] = {target: AuditedKeys()}
        """For each target that was opened, what the load expects it to hold."""
        self._changed = threading.Condition()
        """Guards the fields below."""
        self._shape = Shape()
        self._epoch = 0
        self._running: _Run | None = None
        self._sender: SendWindow | None = None
        """Holds back the puts of the current run, if it needs that."""
        self._window: deque[_Slice] = deque()
        self._window_s = WINDOW_S
        """The length of the window. It grows on slow devices, which acknowledge a batch only every few seconds."""
        self._sliced_s = time.monotonic()
        """When the newest slice ended."""
        self._acked = 0
        """The writes that were acknowledged since the last `take`."""
        self._checker: CheckedReads | None = None
        """Times the reads of the current run, and counts the stale ones."""
        self._regions: TimedRegions | None = None
        """Times the operations of the current run by region."""
        self._arrivals: PoissonArrivals | None = None
        """The arrivals begin with the first run of a shape, and go on through its outages and audits."""
        self._reads = Answers()
        """The reads that were answered since the last `take`."""
        self.read_mode = ""
        """The mode of the reads that `take` counts."""
        self._audits: list[Audit] = []
        self._problem = ""
        """The last error, until an operation succeeds again."""
        self._crash: Exception | None = None
        """The unexpected error that has ended the thread."""
        self._is_closed = False
        threading.Thread(target=self._work, name="load", daemon=True).start()

    @property
    def layout(self) -> Layout | None:
        """The layout of the distributed log that the load has created; None if there is no such log."""
        return self._log.layout if self._log else None

    def steer(self, knobs: Knobs, epoch: int) -> None:
        """Give the load the current knobs and epoch. If the shape or the epoch has changed, the current run ends.

        The load's thread then starts the next run. A new epoch causes an audit first, also while the load is off.
        """
        with self._changed:
            # Do not count reads of the old mode for the new one.
            if knobs.read_mode != self.read_mode:
                self.read_mode = knobs.read_mode
                self._reads = Answers()
                self._checker = None
            shape = Shape.of(knobs)
            if shape == self._shape and epoch == self._epoch:
                return
            if shape != self._shape:
                self._arrivals = None
            self._shape = shape
            self._epoch = epoch
            self._changed.notify()
            if self._running is not None:
                self._running.load.stop()
            # Fail the unsent puts, so that the run ends soon. But if only the epoch has changed, as after an election,
            # Poisson arrivals keep their places in the queue.
            if self._sender is not None and self._arrivals is None:
                self._sender.withdraw("the load has changed")

    def close(self) -> None:
        """Submit nothing more. The thread ends when the pending operations have ended."""
        with self._changed:
            self._is_closed = True
            # The default knobs switch the load off, and the new epoch wakes the thread even if it is idle.
            self.steer(Knobs(), self._epoch + 1)

    def take(self) -> tuple[LoadFigures, list[Audit]]:
        """Return the load's metrics and audits, and reset the counters. Raises the error if the thread has crashed.

        Rates and latencies cover the window. `acked`, `reads`, `stale` and the audits are those since the last call.
        """
        if self._crash is not None:
            raise self._crash
        with self._changed:
            self._slice()
            figures = self._figures()
            audits = self._audits
            self._audits = []
            self._acked = 0
            self._reads = Answers()
        return figures, audits

    def _figures(self) -> LoadFigures:
        """Return the rates and latencies of the window, and the current counters. The caller holds the lock."""
        seconds = self._sliced_s - self._window[0].began_s
        writes = LatencyHistogram()
        reads = Answers()
        for time_slice in self._window:
            writes.merge(time_slice.latencies)
            reads.merge(time_slice.reads)
        acked_bytes = sum(time_slice.acked_bytes for time_slice in self._window)
        by_region = [time_slice.regions for time_slice in self._window]
        # Only Poisson arrivals queue up. `unsent` counts those that found the queue full.
        queued = unsent = 0
        if self._arrivals is not None:
            queued, unsent = self._arrivals.backlog(time.monotonic_ns())
            if self._sender is not None:
                queued += self._sender.waiting
        return LoadFigures(
            writes_per_s=round(writes.count / seconds, 1),
            bytes_per_s=round(acked_bytes / seconds) if self._has_sizes else None,
            p50_ms=writes.quantile_ms(0.5),
            p99_ms=writes.quantile_ms(0.99),
            writers=self._shape.writers,
            acked=self._acked,
            problem=self._problem if self._shape.writers else "",
            reads_per_s=round(reads.latencies.count / seconds, 1),
            read_p50_ms=reads.latencies.quantile_ms(0.5),
            read_p99_ms=reads.latencies.quantile_ms(0.99),
            stale_per_s=round(reads.stale / seconds, 1),
            reads=self._reads.latencies.count,
            stale=self._reads.stale,
            queued=queued,
            unsent=unsent,
            # A run of an earlier shape still waits for its last answers.
            is_finishing=self._running is not None and self._running.shape != self._shape,
            regions=tuple(
                region_load(region, by_region, seconds) for region in self._shape.placement.regions
            ),
        )

    def _slice(self) -> None:
        """Add the newest answers to the window as one slice. The caller holds the lock."""
        load, shape = self._running or (None, Shape())
        latencies = LatencyHistogram() if load is None else load.take_latencies()
        # All keys have the same length, so any one gives it.
        acked_bytes = latencies.count * (len(key_of(0)) + shape.value_bytes)
        reads = self._checker.take() if self._checker else Answers()
        self._reads.merge(reads)
        regions = self._regions.take() if self._regions else {}
        self._window.append(_Slice(self._sliced_s, latencies, acked_bytes, reads, regions))
        self._sliced_s = time.monotonic()
        self._acked += latencies.count
        if latencies.count or reads.latencies.count:
            self._problem = ""
        self._trim_window(shape, latencies)

    def _trim_window(self, shape: Shape, latencies: LatencyHistogram) -> None:
        """Adapt the length of the window, and drop the slices that have left it.

        Emulated disks and NICs may acknowledge a batch only every few seconds. The window then spans two median
        latencies, so that it always has some answers.
        """
        if not shape.is_metered:
            self._window_s = WINDOW_S
        elif median_ms := latencies.quantile_ms(0.5):
            self._window_s = max(WINDOW_S, 2 * median_ms / 1000)
            # Poisson latencies include queueing, so limit their effect on the window.
            if shape.is_poisson:
                self._window_s = min(self._window_s, 2 * OPEN_AHEAD_S)
        # The oldest slice ends where the second begins. Drop it once that is before the start of the window.
        while len(self._window) > 1 and self._window[1].began_s <= self._sliced_s - self._window_s:
            self._window.popleft()

    def _work(self) -> None:
        """Alternate between audits and runs until the load is closed. Runs in the load's thread."""
        audited_epoch = 0
        while True:
            with self._changed:
                while self._is_idle(audited_epoch):
                    self._changed.wait()
                if self._is_closed:
                    return
                shape = self._shape
                epoch = self._epoch
            try:
                target = self._target_of(shape)
                if epoch != audited_epoch or self._has_keys_to_read(target, shape):
                    self._audit(target, shape.keys, epoch)
                    audited_epoch = epoch
                    continue  # the shape or the epoch may have changed during the audit
                self._update_log(shape)
                if shape.writers:
                    self._write(target, shape, epoch)
            except ClientError as error:
                self._problem = str(error)
                time.sleep(RETRY_S)
            except Exception as error:  # `take` raises it, so the process ends with the cause
                self._crash = error
                return

    def _is_idle(self, audited_epoch: int) -> bool:
        """Tell whether the thread has nothing to do: the load is off, this epoch is audited, and no log must go.

        A distributed log must be removed once the knobs ask for another layout, or for none.
        """
        has_outdated_log = self.layout not in (None, self._shape.layout)
        return not self._shape.writers and self._epoch == audited_epoch and not has_outdated_log

    def _has_keys_to_read(self, target: Target, shape: Shape) -> bool:
        """Tell whether an audit must precede the next run: a put's outcome is unknown, or the shape has new keys."""
        has_unknown = any(keys.has_unknown for keys in self._audited.values())
        return has_unknown or shape.keys > len(self._audited[target])

    def _update_log(self, shape: Shape) -> None:
        """Create, replace or remove the load's distributed log, so that it has the layout that the shape asks for.

        While the load is off, a log with another layout is removed, and no new one is created.
        """
        if self._log is None or not (shape.layout or self.layout):
            return  # no log exists, and none is wanted
        if shape.writers or shape.layout == self.layout:
            self._log.lay_out(shape.layout)
        else:
            self._log.lay_out(None)

    def _target_of(self, shape: Shape) -> Target:
        """Return the target for a shape: the key-value store, or the distributed log, opened at its first use."""
        if shape.layout is None or self._open_log is None:
            return self._target
        if self._log is None:
            self._log = self._open_log()
            self._audited[self._log] = AuditedKeys()
        return self._log

    def _audit(self, used: Target, wanted: int, epoch: int) -> None:
        """Read back the keys of every target, and record how many acknowledged writes are missing.

        `used` is the target of the next run, which needs `wanted` keys. New keys among these are read too, because the
        load must know a key's version before its first put.
        """
        # Read everything first. If a read failed after a comparison, the losses of that comparison would go unreported.
        readings = []
        for target, keys in self._audited.items():
            key_count = max(wanted, len(keys)) if target is used else len(keys)
            names = [key_of(number) for number in range(key_count)]
            items = target.read(names) if names else ()
            readings.append((keys, names, items))
        lost = vanished = 0
        for keys, names, items in readings:
            newly_lost, newly_vanished = keys.compare(names, items)
            lost += newly_lost
            vanished += newly_vanished
        with self._changed:
            self._audits.append(Audit(epoch, lost, vanished))

    def _write(self, target: Target, shape: Shape, epoch: int) -> None:
        """Build a `Load` for the shape, and run it until `steer` stops it or an operation fails."""
        keys = self._audited[target]
        arrivals = None
        if shape.is_poisson:
            arrivals = self._arrivals or PoissonArrivals(shape.rate, time.monotonic_ns())

        def due_ns() -> int:
            """Return when the operation that is being submitted became due."""
            return time.monotonic_ns() if arrivals is None else arrivals.taken_ns

        plan = _plan_of(shape, keys, arrivals)
        # Only raftdeck's own nodes offer reads and the timing of single writes.
        own_client = target.writers(shape.placement) if isinstance(target, OwnTarget) else None
        # Puts pass through the send window, if there is one, to the target.
        sink = sink_of(own_client or target)
        sender = _send_window_of(shape, sink)
        client = sender or sink
        # Each observer of the operations wraps the previous one: the audited keys, stale reads, times by region.
        checker = regions = None
        if shape.read_percent and own_client:
            client = ReadsAndWrites(client, own_client.get_nowait)
            checker = CheckedReads(keys, due_ns)
            plan = _with_reads(plan, shape)
        if shape.placement.regions:
            regions = TimedRegions(checker or keys, shape.placement.regions, due_ns)
        outermost_observer = regions or checker or keys
        load = Load(client, plan, outermost_observer, timing=self.timing if own_client else None)
        with self._changed:
            if shape != self._shape or epoch != self._epoch:
                return  # `steer` was called meanwhile, before it could see this run and stop it
            self._running = _Run(load, shape)
            self._sender = sender
            self._checker = checker
            self._arrivals = arrivals
            self._regions = regions
        try:
            load.run()
        finally:
            with self._changed:
                self._slice()  # collect the last answers of the run
                self._running = None


def _plan_of(shape: Shape, keys: AuditedKeys, arrivals: PoissonArrivals | None) -> LoadPlan:
    """Return the plan for the puts of an endless run."""
    return LoadPlan(
        keys.workload(shape.keys, shape.value_bytes),
        outstanding=shape.writers,
        timeout_s=PUT_TIMEOUT_S,
        rate=shape.rate or None,
        # Without Poisson arrivals, a rate is only an upper limit: a stall leaves no backlog.
        is_ceiling=bool(shape.rate) and arrivals is None,
        arrivals=arrivals,
    )


def _with_reads(plan: LoadPlan, shape: Shape) -> LoadPlan:
    """Return the plan with the shape's percentage of reads mixed in. Each is a separate get of one of the load's keys."""
    return replace(
        plan,
        read_percent=shape.read_percent,
        mode=MODES[shape.read_mode],
        existing=[key_of(number) for number in range(shape.keys)],
        reads_apart=True,
    )


def _send_window_of(shape: Shape, sink: PutSink) -> SendWindow | None:
    """Return a `SendWindow`, which limits the puts in flight; None if no long queue can form in the cluster.

    Puts that wait in the window can be withdrawn, so a change of the knobs need not wait for them.
    """
    if shape.window:
        return SendWindow(sink, shape.window)
    if shape.is_poisson:
        # Allow `OPEN_AHEAD_BYTES` in flight, but enough puts to keep the leader's syncs busy.
        puts_min = max(2 * SYNCS_AHEAD, OPEN_AHEAD_BYTES // shape.value_bytes)
        return SendWindow(sink, puts_min, OPEN_AHEAD_S)
    return None
