"""The pipeline for long polls: reads that a node *parks* until an event occurs or `ReadEvents.wait_ms` passes.

It does no I/O. A node answers such reads in any order and at any time. So each is a request of its own, and they
share neither a window nor a route with other requests.
"""

from collections.abc import Sequence
from typing import Final, override

from cluster.client.pipeline import Pipeline
from cluster.client.request import Flight, Pending, ReadFlight
from cluster.client.types import ModelQuery
from cluster.client.window import Window
from node.kv.model import waiting_query
from wal.common.quantities import MS

WAITS_MAX: Final = 1_024
"""Parked reads of one pipeline: a quarter of what a node keeps. Further ones wait at the client."""
_SENT_PER_MS: Final = 16
"""The queue of a socket holds only 64 messages."""


def wait_ns(subject: object) -> int:
    """Return how long a node may park a query; 0 if it answers at once."""
    query = waiting_query(subject.packed) if isinstance(subject, ModelQuery) else None
    return query.wait_ms * MS if query else 0


class WaitPipeline(Pipeline):
    """A `Pipeline` whose requests time out only after the time for which the node may park them."""

    _room = 0
    """How many more requests may leave before `_refill_at`."""
    _refill_at = 0

    @override
    def poll(self, now: int) -> None:
        """Do what `Pipeline.poll` does, but send at most `_SENT_PER_MS` requests in a millisecond."""
        if now >= self._refill_at:
            self._room = _SENT_PER_MS
            self._refill_at = now + MS
        super().poll(now)

    @override
    def next_event(self) -> int:
        """Return when to poll next. If this millisecond's requests are used up, that includes its end."""
        event = super().next_event()
        return event if self._room else min(event, self._refill_at)

    @override
    def _timed(self) -> list[Flight]:
        """Return all awaited requests: the answers have no order, so every clock runs."""
        return list(self._read_window.awaited.values())

    @override
    def _may_send(self) -> bool:
        return self._room > 0

    @override
    def _send(self, flights: Sequence[Flight], now: int) -> None:
        self._room -= len(flights)
        super()._send(flights, now)

    @override
    def _next_reads(self) -> Sequence[Flight]:
        """Build a request for the next read alone, unless `WAITS_MAX` are in flight."""
        if not self.reads or len(self._read_window.flights) >= WAITS_MAX:
            return ()
        return [ReadFlight([self.reads.popleft()], self._mode)]

    @override
    def _timeout(self, flight: Flight) -> int:
        """Return the usual timeout, plus the time for which the node may park the read."""
        waits = (wait_ns(read.subject) for read in flight.live() if isinstance(read, Pending))
        return max(waits, default=0) + super()._timeout(flight)

    @override
    def _learn_answer_time(self, window: Window, flight: Flight, request_id: int, now: int) -> None:
        """Learn nothing: the time of an answer says nothing about the node."""

    @override
    def _restart_clock(self, window: Window, answered_id: int, now: int) -> None:
        """Leave the clocks alone: no parked read waits for the answer to another."""
