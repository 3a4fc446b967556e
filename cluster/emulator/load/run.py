"""`Load` writes and reads through a client, and measures it. It is the load generator for throughput.

A **closed loop** keeps a fixed number of operations outstanding. The next operation follows an answer,
so a cluster that stalls is not buried. An **open loop** (`LoadPlan.rate`) submits each operation when
it is due, even if earlier ones are not answered yet. Its latencies count from that moment, so a stall
shows in every operation that it delays. The operations that wait for an answer are limited in number
and in bytes. Others that are due take no memory, and are submitted as soon as there is room. With
`LoadPlan.arrivals`, the operations of an open loop become due at random times.

`cluster.emulator.load.probe` measures availability instead, with one write at a time.

Threads. `run` belongs to the caller's thread. It submits the first operations, and in an open loop
those that become due. Answers arrive on the client's thread, which submits the next operations at once:
that is faster than waking the caller's thread for each. Only one thread submits at a time, and it holds no
lock meanwhile: a submission may be slow, and the client sends nothing while its thread waits in a callback.
"""

from __future__ import annotations

import contextlib
import math
import random
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from cluster.client.types import ClientError, DefiniteError
from wal.common.quantiles import nearest_rank

if TYPE_CHECKING:
    from cluster.client.api import Client
    from cluster.client.bulk import BulkResult
    from cluster.client.future import ClientFuture
    from cluster.client.types import GetResult, ReadMode
    from cluster.emulator.load.arrivals import PoissonArrivals
    from cluster.emulator.load.timing import WriteTiming
    from cluster.emulator.load.workload import Item, Workload
    from node.kv.outcomes import Outcome

LOAD_SCHEMA: Final = "raftdeck.load/1"
OUTSTANDING_MAX: Final = 16_384
"""A quarter of the operations that a client can hold (65,536)."""
OPEN_BYTES_MAX: Final = 16 << 20
"""An open loop submits no more while its pending puts have this size. A leader sends no more than this ahead."""
CLOSED_BYTES_MAX: Final = 256 << 20
"""The same for a closed loop, whose caller has chosen the concurrency: 64 of the largest values."""
_ADAPTIVE_MIN, _ADAPTIVE_BYTES_MIN = 1_024, 1 << 20
"""`LoadPlan.is_adaptive` applies only beyond one of these, so that a high latency alone does not slow the start."""
TICK_S: Final = 0.1
"""How often `tick` reports the progress."""
_IN_A_ROW_MAX: Final = 1_024
_FULL_PAUSE_S: Final = 0.005
"""How often an open loop without room checks whether it has caught up."""
_LATE_NS_MAX: Final = 50_000_000
"""With `LoadPlan.is_ceiling`, the load makes up for this much lost time, which covers a late wake-up."""
_BUCKETS_PER_DOUBLING: Final = 64
"""Neighbouring buckets differ by 1.1 %, which is less than the difference between two runs."""


class LatencyHistogram:
    """Latencies in ns, in logarithmic buckets: about 2,000 of them cover 1 µs to 1 h."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = defaultdict(int)
        self.count = 0
        """How many operations were counted."""
        self.longest_ns = 0

    def add(self, latency_ns: int, count: int = 1) -> None:
        """Count the latency of `count` operations."""
        self._counts[int(math.log2(latency_ns or 1) * _BUCKETS_PER_DOUBLING)] += count
        self.count += count
        if latency_ns > self.longest_ns:  # noqa: PLR1730 - `max` is a call, and this runs for every put
            self.longest_ns = latency_ns

    def merge(self, other: LatencyHistogram) -> None:
        """Add the latencies of another histogram."""
        for bucket, count in other._counts.items():
            self._counts[bucket] += count
        self.count += other.count
        self.longest_ns = max(self.longest_ns, other.longest_ns)

    def quantile_ms(self, fraction: float) -> float | None:
        """Return the middle of the bucket with the quantile; None if nothing was counted."""
        if not self.count:
            return None
        left = nearest_rank(self.count, fraction)
        for bucket in sorted(self._counts):
            left -= self._counts[bucket]
            if left <= 0:
                break
        middle: float = 2 ** ((bucket + 0.5) / _BUCKETS_PER_DOUBLING)
        return round(min(middle, self.longest_ns) / 1e6, 3)


class Writable(Protocol):
    """All that a plan without reads and bulks needs of a client."""

    def put_nowait(self, key: bytes, value: bytes, timeout: float, /) -> Any:
        """Start a put. Return a future of an `Outcome`, which fails only with a `ClientError`."""


class Observer(Protocol):
    """Is told about every operation. Called on the caller's thread and on the client's. Must not block."""

    def submitted(self, key: bytes, value: bytes | None) -> Any:
        """Called just before a put, or a get (value None), is submitted.

        `answered` gets the returned value.
        """

    def answered(self, operation: Any, answer: Outcome | GetResult | ClientError) -> None:
        """Called when an operation has ended."""


@dataclass(frozen=True, slots=True)
class LoadPlan:
    """Length, load and width of a run. It ends when `seconds` or `operations` are reached."""

    workload: Workload
    outstanding: int = 64
    read_percent: int = 0
    seconds: float | None = None
    operations: int | None = None
    timeout_s: float = 5.0
    seed: int = 1
    bulk: int = 1
    """Operations that are submitted together (`put_many`, `get_many`); ≤ `outstanding`."""
    rate: float | None = None
    """Operations per second, in an open loop. None: a closed loop."""
    mode: ReadMode | None = None
    """What the reads promise. None: linearizable."""
    existing: Sequence[bytes] = ()
    """Keys that can be read before this run has written any."""
    is_ceiling: bool = field(default=False, kw_only=True)
    """Whether `rate` only limits a closed loop. Then a stall leaves no backlog, and latencies count from submission."""
    reads_apart: bool = field(default=False, kw_only=True)
    """Whether each read is a single get that only the observer times. It needs a `bulk` of 1."""
    arrivals: PoissonArrivals | None = field(default=None, kw_only=True)
    """Replaces the even intervals of `rate`. It needs a `bulk` of 1 too."""
    is_adaptive: bool = field(default=False, kw_only=True)
    """Whether to keep only as many operations pending as the cluster has acknowledged, on average, in half of the
    timeout. In an overload, further ones would time out in the client's queue."""

    def __post_init__(self) -> None:
        """Refuse a bulk that could never be submitted."""
        assert 1 <= self.bulk <= self.outstanding
        assert self.arrivals is None or (self.rate and self.bulk == 1)


@dataclass(frozen=True, slots=True)
class LoadReport:
    """The results. Rates count acknowledged operations, from the first submission to the end.

    `indefinite` operations may have been applied. `definite` errors were not applied.
    """

    workload: str
    seconds: float
    operations: int
    acked: int
    reads: int
    definite: int
    indefinite: int
    ops_per_s: float
    mb_per_s: float
    p50_ms: float | None
    p99_ms: float | None
    max_ms: float | None
    outstanding: int
    last_error: str | None = None
    rate: float | None = None
    unsent: int = 0
    """Operations that were due (`rate`) within `seconds`, and could not be submitted, for lack of room."""

    def encode(self) -> dict[str, Any]:
        """Return the JSON document of `raftdeck load --json`."""
        return {"schema": LOAD_SCHEMA} | asdict(self)


class Load:
    """One run."""

    def __init__(
        self, client: Client | Writable, plan: LoadPlan, observer: Observer | None = None
    ) -> None:
        self._client = cast("Client", client)
        self._plan = plan
        self._observer = observer
        self.timing: WriteTiming | None = None
        """Gets the times of single puts, if there is an observer."""
        self._items = plan.workload.rounds()
        self._rng = random.Random(plan.seed)
        self._written = list(plan.existing)
        """Keys that can be read."""
        is_open = plan.rate is not None and not plan.is_ceiling
        self._bytes_max = OPEN_BYTES_MAX if is_open else CLOSED_BYTES_MAX
        fitting = self._bytes_max * plan.workload.items // max(1, plan.workload.value_bytes)
        self._bulk = max(1, min(plan.bulk, fitting))
        self.submitted = self._submitted_bytes = self._reads = 0
        """Only the submitting thread changes these."""
        self._lock = threading.Lock()
        """Guards the fields below."""
        self._submitting = False
        self._stopped = False
        """Whether the submitting has ended."""
        self._interrupted = False
        self._failure: Exception | None = None
        self._over = threading.Event()
        """Set when nothing more is submitted, and everything is answered."""
        self._started = self._last = 0
        """When the run began, and when the last answer arrived (monotonic ns)."""
        self._end = math.inf
        """When `seconds` end (monotonic ns)."""
        self._ended_count = self._ended_bytes = 0
        self._skipped_ns = 0
        self._latencies = LatencyHistogram()
        self.acked = 0
        self._unsent = 0
        self._bytes = 0
        self._definite = 0
        self._indefinite = 0
        self._last_error: str | None = None

    def run(self, tick: Callable[[float], object] = lambda _: None) -> LoadReport:
        """Submit until the plan ends, wait for the answers, and report.

        SIGINT or SIGTERM end the plan early. Then `Interrupted` has the report. If the workload fails or
        the client refuses an operation, the plan ends too, and the error is raised here. `tick(seconds)`
        is called about ten times a second, for a progress line.
        """
        self._started = self._last = time.monotonic_ns()
        if self._plan.seconds is not None:
            self._end = self._started + self._plan.seconds * 1e9
        next_tick_s = 0.0
        try:
            with self._heeding_interrupts():
                while not self._over.wait(self._submit_and_pause()):
                    seconds = (time.monotonic_ns() - self._started) / 1e9
                    if seconds >= next_tick_s:
                        tick(seconds)
                        next_tick_s = seconds + TICK_S
        finally:
            self._stopped = True  # also after an error in `tick`, or a second interrupt
        if self._failure is not None:
            raise self._failure
        report = self._report()
        if self._interrupted:
            raise Interrupted(report)
        return report

    def stop(self) -> None:
        """Submit nothing more. `run` returns when everything is answered. Any thread may call this."""
        with self._lock:
            self._stopped = True

    def take_latencies(self) -> LatencyHistogram:
        """Return the latencies since the last call. The report leaves them out. Any thread may call this."""
        with self._lock:
            taken, self._latencies = self._latencies, LatencyHistogram()
        return taken

    @contextlib.contextmanager
    def _heeding_interrupts(self) -> Iterator[None]:
        """Let the first SIGINT or SIGTERM end the submitting, and a second one everything at once.

        An exception during a submission could leave it half done. This works only in the main thread. An
        ignored signal stays ignored.
        """

        def heed(*_: object) -> None:
            if self._interrupted:
                raise KeyboardInterrupt
            self._interrupted = self._stopped = True

        before = {}
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) is not signal.SIG_IGN:
                    before[number] = signal.signal(number, heed)
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    # ---- submitting ------------------------------------------------------------------------

    def _submit_and_pause(self) -> float:
        """Submit what is due. Return how long the caller's thread may sleep (s)."""
        with self._lock:
            due = None if self._submitting else self._take_due()
        self._submit_from(due, self.submitted + _IN_A_ROW_MAX)
        with self._lock:
            now = time.monotonic_ns()
            early_s = (self._due_ns(now) - now) / 1e9
            is_blocked = self._submitting or self._is_full(now)
        if early_s > 0:
            return min(early_s, TICK_S)
        if (self._plan.rate is None and is_blocked) or self._stopped:
            return TICK_S
        # After an answer, the client's thread submits what is due by then. Later ones are this thread's job.
        return _FULL_PAUSE_S if is_blocked else 0

    def _due_ns(self, now: int) -> int:
        """Return when the next operation is due; in a closed loop always now."""
        if self._plan.rate is None:
            return now
        if self._plan.arrivals is not None:
            return self._plan.arrivals.first_ns(now)
        return self._started + self._skipped_ns + int(self.submitted / self._plan.rate * 1e9)

    def _is_full(self, now: int) -> bool:
        """Tell whether the next bulk must wait for an answer."""
        plan, pending = self._plan, self.submitted - self._ended_count
        size = self._submitted_bytes - self._ended_bytes
        if plan.is_adaptive and (pending >= _ADAPTIVE_MIN or size >= _ADAPTIVE_BYTES_MIN):
            per_s = self.acked * 1e9 / max(1, now - self._started)
            if pending >= per_s * plan.timeout_s / 2:
                return True
        return pending + self._bulk > plan.outstanding or size >= self._bytes_max

    def _submit_from(self, due: int | None, until: float = math.inf) -> None:
        """Submit what `_take_due` has returned, and go on until nothing is due or there is no room.

        The caller's thread also stops when `submitted` reaches `until`, because a fast cluster would keep it from its ticks.
        """
        while due is not None:
            try:
                self._submit(due)
            except Exception as error:  # it would be lost on the client's thread; `run` raises it
                self._failure, self._stopped = error, True
            with self._lock:
                if self.submitted >= until and not self._stopped:
                    self._submitting = False
                    return
                due = self._take_due()

    def _take_due(self) -> int | None:
        """Return when the next operation was due, if the caller is to submit it now. The caller holds the lock."""
        plan, self._submitting = self._plan, False
        if not self._stopped:
            now = time.monotonic_ns()
            due = now if plan.rate is None else self._due_ns(now)
            full = self._is_full(now)
            if due >= self._end or (full and now >= self._end):
                self._stopped = True
                self._unsent = self._due_in_all() - self.submitted
            elif not full and due <= now:
                self._submitting = True
                if plan.arrivals is not None:
                    return plan.arrivals.take()
                if plan.is_ceiling:
                    self._skipped_ns += max(0, now - due - _LATE_NS_MAX)
                    return now
                return due
        if self._stopped and self.submitted == self._ended_count:
            self._over.set()
        return None

    def _due_in_all(self) -> int:
        """Return how many operations were planned within `seconds`."""
        plan = self._plan
        if plan.rate is None or plan.seconds is None:
            return self.submitted
        due = max(self.submitted, int(plan.seconds * plan.rate))
        return due if plan.operations is None else min(due, plan.operations)

    def _submit(self, due: int) -> None:
        """Submit one bulk, of gets or of puts."""
        plan = self._plan
        count = self._bulk
        if plan.operations is not None:
            count = min(count, plan.operations - self.submitted)
            if self.submitted + count == plan.operations:
                self._stopped = True
        reads = plan.read_percent and self._written
        if reads and self._rng.randrange(100) < plan.read_percent:
            if plan.reads_apart:
                self._get_one(self._rng.choice(self._written))
            else:
                self._get(self._rng.choices(self._written, k=count), due)
        elif count > 1:
            self._put(list(islice(self._items, count)), due)
        else:
            self._put_one(next(self._items), due)

    def _get(self, keys: Sequence[bytes], due: int) -> None:
        observer = self._observer
        operations = [] if observer is None else [observer.submitted(key, None) for key in keys]
        future = self._client.get_many_nowait(keys, self._plan.timeout_s, mode=self._plan.mode)
        self.submitted += len(keys)
        self._reads += len(keys)
        future.add_done_callback(partial(self._bulk_ended, len(keys), (), operations, due))

    def _get_one(self, key: bytes) -> None:
        """Single gets share requests. Bulks of one would each take a place in the client's window."""
        operation = None if self._observer is None else self._observer.submitted(key, None)
        future = self._client.get_nowait(key, self._plan.timeout_s, mode=self._plan.mode)
        self.submitted += 1
        self._reads += 1
        future.add_done_callback(partial(self._one_ended, 0, operation, None))

    def _put(self, items: Sequence[Item], due: int) -> None:
        if not items:
            self._stopped = True
            return
        if self._plan.read_percent and len(self._written) < OUTSTANDING_MAX:
            self._written += [item.key for item in items]
        observer = self._observer
        operations = [] if observer is None else [observer.submitted(*item) for item in items]
        future = self._client.put_many_nowait(items, self._plan.timeout_s)
        self.submitted += len(items)
        self._submitted_bytes += (size := sum(map(len, chain.from_iterable(items))))
        future.add_done_callback(
            partial(self._bulk_ended, len(items), items, operations, due, size=size)
        )

    def _put_one(self, item: Item, due: int) -> None:
        """Submit a put with its own future. A bulk of one put would take twice as long."""
        if self._plan.read_percent and len(self._written) < OUTSTANDING_MAX:
            self._written.append(item.key)
        key, value = item
        operation = None if self._observer is None else self._observer.submitted(key, value)
        future = self._client.put_nowait(key, value, self._plan.timeout_s)
        self.submitted += 1
        self._submitted_bytes += (size := len(key) + len(value))
        future.add_done_callback(partial(self._one_ended, size, operation, due))

    # ---- answers, on the client's thread ---------------------------------------------------

    def _one_ended(
        self, size: int, operation: Any, due: int | None, future: ClientFuture[Any]
    ) -> None:
        error = future.exception()
        if self._observer is not None:
            self._observer.answered(operation, answer := error or future.result())
            if self.timing is not None and due is not None and not isinstance(answer, ClientError):
                self.timing.ended[answer.revision] = due, time.monotonic_ns()
        self._ended(1, size, size if error else 0, due, {0: error} if error else {})

    def _bulk_ended(
        self,
        count: int,
        items: Sequence[Item],
        operations: Sequence[Any],
        due: int,
        future: ClientFuture[BulkResult[Any]],
        *,
        size: int = 0,
    ) -> None:
        """Handle the end of `count` gets, or of the puts of `items`."""
        refused = future.exception()
        errors: Mapping[int, ClientError] = dict.fromkeys(range(count), refused) if refused else {}
        if refused is None:
            errors = future.result().errors
        if self._observer is not None:
            for place, operation in enumerate(operations):
                answer = errors.get(place) or future.result()[place]
                self._observer.answered(operation, answer)
        failed = sum(len(part) for place in errors for part in items[place]) if items else 0
        self._ended(count, size, failed, due, errors)

    def _ended(
        self, count: int, size: int, failed: int, due: int | None, errors: Mapping[int, ClientError]
    ) -> None:
        """Count finished operations, and submit the next ones. Of their `size` bytes, `failed` were not acknowledged."""
        with self._lock:
            self._last = time.monotonic_ns()
            self._ended_count += count
            self._ended_bytes += size
            self._bytes += size - failed
            for error in errors.values():
                if isinstance(error, DefiniteError):
                    self._definite += 1
                else:
                    self._indefinite += 1
                self._last_error = str(error)
            acked = count - len(errors)
            self.acked += acked
            if acked and due is not None:
                self._latencies.add(self._last - due, acked)
            # A loop that is submitting, on this thread or another, finds the new room itself.
            due = None if self._submitting else self._take_due()
        self._submit_from(due)

    def _report(self) -> LoadReport:
        plan = self._plan
        seconds = max(1, self._last - self._started) / 1e9
        longest = self._latencies.longest_ns
        return LoadReport(
            workload=plan.workload.name,
            seconds=round(seconds, 3),
            operations=self.submitted,
            acked=self.acked,
            reads=self._reads,
            definite=self._definite,
            indefinite=self._indefinite,
            ops_per_s=round(self.acked / seconds, 1),
            mb_per_s=round(self._bytes / seconds / 1e6, 3),
            p50_ms=self._latencies.quantile_ms(0.5),
            p99_ms=self._latencies.quantile_ms(0.99),
            max_ms=round(longest / 1e6, 3) if longest else None,
            outstanding=plan.outstanding,
            last_error=self._last_error,
            rate=plan.rate,
            unsent=self._unsent,
        )


class Interrupted(KeyboardInterrupt):
    """A signal ended the run early. This has the results up to then."""

    def __init__(self, report: LoadReport) -> None:
        super().__init__()
        self.report = report
