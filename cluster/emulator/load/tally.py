"""Counts the operations of a load that have ended, and their latencies."""

import math
from collections import defaultdict
from typing import Final

import msgspec

from cluster.client.types import DefiniteError
from wal.common.quantiles import nearest_rank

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
        """Estimate a quantile (0.99 for p99) as the middle of its bucket, at most the longest latency; None if empty."""
        if not self.count:
            return None
        remaining_rank = nearest_rank(self.count, fraction)
        for bucket in sorted(self._counts):
            remaining_rank -= self._counts[bucket]
            if remaining_rank <= 0:
                break
        middle_ns: float = 2 ** ((bucket + 0.5) / _BUCKETS_PER_DOUBLING)
        return round(min(middle_ns, self.longest_ns) / 1e6, 3)


class Ended(msgspec.Struct):
    """Operations that have ended together: a bulk, or the single operations of one turn of a client."""

    count: int
    size: int = 0
    """The bytes of their puts."""
    failed_bytes: int = 0
    """The part of `size` that was not acknowledged."""
    errors: list[Exception] = []
    acked_by_due: dict[int, int] = {}
    """How many of the acknowledged, timed operations were due at each time (ns)."""


class Tally:
    """The totals of one run. Not thread-safe."""

    def __init__(self) -> None:
        self.ended = 0
        """Operations that were acknowledged or have failed."""
        self.ended_bytes = 0
        self.acked = 0
        self.acked_bytes = 0
        self.definite = 0
        """Failed operations that were certainly not applied."""
        self.indefinite = 0
        """Failed operations that may have been applied."""
        self.last_error: str | None = None
        self.last_answer_ns = 0
        self.latencies = LatencyHistogram()

    def add(self, ended: Ended, now: int) -> None:
        """Count operations that have ended at `now`."""
        self.last_answer_ns = now
        self.ended += ended.count
        self.ended_bytes += ended.size
        self.acked += ended.count - len(ended.errors)
        self.acked_bytes += ended.size - ended.failed_bytes
        for error in ended.errors:
            if isinstance(error, DefiniteError):
                self.definite += 1
            else:
                self.indefinite += 1
            self.last_error = str(error)
        for due, count in ended.acked_by_due.items():
            self.latencies.add(now - due, count)

    def take_latencies(self) -> LatencyHistogram:
        """Return the latencies so far, and begin a new histogram."""
        taken = self.latencies
        self.latencies = LatencyHistogram()
        return taken
