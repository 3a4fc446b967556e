"""Poisson arrivals for `cluster.emulator.load.run.Load`, and the bounded queue in which they wait to be sent.

An *arrival* is the moment at which an operation becomes due. All times are monotonic ns.
"""

import random
import threading
from collections import deque
from typing import Final

from wal.common.quantities import SECOND

QUEUE_S: Final = 5.0
"""The queue holds the arrivals of this long, which outlasts an election."""
QUEUE_MIN: Final = 16
QUEUE_MAX: Final = 16_384


class PoissonArrivals:
    """Operations become due at random, whatever the cluster does. Thread-safe.

    Consecutive runs of a load share one such object, so what became due between two runs is sent late, and counts as late.
    """

    def __init__(self, rate: float, now: int, seed: int | None = None) -> None:
        """`rate` is the mean number of arrivals per second, which begin at `now`."""
        self._per_ns = rate / SECOND
        self._rng = random.Random(seed)
        self.queue_max = min(QUEUE_MAX, max(QUEUE_MIN, round(rate * QUEUE_S)))
        self._lock = threading.Lock()
        self._queue: deque[int] = deque()
        """When each waiting operation became due, oldest first."""
        self._next_ns = now + self._gap_ns()
        self._unsent = 0.0
        """How many arrivals found the queue full. It is an estimate, so it may be fractional."""
        self.taken_ns = now
        """When the operation that was taken last became due."""

    def first_ns(self, now: int) -> int:
        """Return when the oldest waiting operation became due, or else when the next one will."""
        with self._lock:
            self._advance(now)
            return self._queue[0] if self._queue else self._next_ns

    def take(self) -> int:
        """Remove the oldest waiting operation, and return when it became due."""
        with self._lock:
            self.taken_ns = self._queue.popleft()
            return self.taken_ns

    def backlog(self, now: int) -> tuple[int, int]:
        """Return how many operations wait, and how many have found the queue full so far."""
        with self._lock:
            self._advance(now)
            return len(self._queue), round(self._unsent)

    def _advance(self, now: int) -> None:
        """Queue the operations that have become due by `now`. Those that find the queue full count as unsent."""
        while self._next_ns <= now and len(self._queue) < self.queue_max:
            self._queue.append(self._next_ns)
            self._next_ns += self._gap_ns()
        if self._next_ns <= now:
            # The queue is full. Drawing each rejected arrival could take a whole core, so count the one that is due,
            # plus the expected number since then.
            self._unsent += 1 + (now - self._next_ns) * self._per_ns
            self._next_ns = now + self._gap_ns()

    def _gap_ns(self) -> int:
        """Draw the time between two arrivals."""
        return 1 + int(self._rng.expovariate(self._per_ns))
