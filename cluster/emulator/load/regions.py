"""Spreads the cluster's own load over regions, and times each region. Every key belongs to one region."""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cluster.client.types import ClientError
from cluster.emulator.load.audit import PREFIX
from cluster.emulator.load.submitter import Observer
from cluster.emulator.load.tally import LatencyHistogram
from cluster.emulator.status.knobs import RegionLoad


class Origin(NamedTuple):
    """The reads or the writes of one region."""

    region: str
    is_read: bool


Latencies = Mapping[Origin, LatencyHistogram]


def region_of(key: bytes, regions: Sequence[str]) -> str:
    """Return the region whose clients write and read a key. The keys are numbered, and assigned round-robin.

    Without `regions`, return "", which stands for the cluster's client region.
    """
    if not regions:
        return ""
    number = int(key[len(PREFIX) :])
    return regions[number % len(regions)]


class TimedRegions:
    """An `Observer` that measures the latencies of each region, and passes every call on to another observer."""

    def __init__(
        self, observer: Observer, regions: Sequence[str], due_ns: Callable[[], int]
    ) -> None:
        """`due_ns` tells when the operation that is being submitted became due."""
        self._observer = observer
        self._regions = regions
        self._due_ns = due_ns
        self._lock = threading.Lock()
        self._latencies = defaultdict[Origin, LatencyHistogram](LatencyHistogram)

    def submitted(self, key: bytes, value: bytes | None) -> tuple[Any, Origin, int]:
        """Tell the wrapped observer. Return its result, with the origin and the due time that `answered` needs."""
        origin = Origin(region_of(key, self._regions), is_read=value is None)
        return self._observer.submitted(key, value), origin, self._due_ns()

    def answered(self, operation: tuple[Any, Origin, int], answer: Any) -> None:
        """Tell the wrapped observer, and record the latency of a successful operation for its region."""
        wrapped_operation, origin, due_ns = operation
        self._observer.answered(wrapped_operation, answer)
        if not isinstance(answer, ClientError):
            with self._lock:
                self._latencies[origin].add(time.monotonic_ns() - due_ns)

    def take(self) -> Latencies:
        """Return the latencies since the last call. Any thread may call this."""
        with self._lock:
            taken, self._latencies = self._latencies, defaultdict(LatencyHistogram)
        return taken


def region_load(region: str, periods: Iterable[Latencies], seconds: float) -> RegionLoad:
    """Return the write rate and the latencies of one region, from `periods` that last `seconds` together."""
    writes = LatencyHistogram()
    reads = LatencyHistogram()
    for period in periods:
        for origin, latencies in period.items():
            if origin.region == region:
                total = reads if origin.is_read else writes
                total.merge(latencies)
    return RegionLoad(
        region=region,
        writes_per_s=round(writes.count / seconds, 1),
        p50_ms=writes.quantile_ms(0.5),
        p99_ms=writes.quantile_ms(0.99),
        read_p50_ms=reads.quantile_ms(0.5),
    )
