"""The pipeline of the reads that a node may park (`ReadEvents.wait_ms`). Without I/O.

A node answers them in any order and at any time. So each is a request of its own, and they share neither a
window nor a route with other requests.
"""

from __future__ import annotations

from typing import Final

from cluster.client.pipeline import Pipeline
from cluster.client.request import Attempt, Flight, Pending, ReadFlight
from cluster.client.types import ModelQuery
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
    """A `Pipeline` in which the silence of a node counts only after the wait of the query."""

    _room = 0
    _refill_at = 0

    def poll(self, now: int) -> None:
        """See `Pipeline.poll`."""
        if now >= self._refill_at:
            self._room, self._refill_at = _SENT_PER_MS, now + MS
        super().poll(now)

    def next_event(self) -> int:
        """See `Pipeline.next_event`."""
        event = super().next_event()
        return event if self._room else min(event, self._refill_at)

    def _timed(self) -> list[Flight]:
        return list(self._windows[True].awaited.values())

    def _may_send(self) -> bool:
        return self._room > 0

    def _send(self, flight: Flight, now: int) -> None:
        self._room -= 1
        super()._send(flight, now)

    def _next_flight(self) -> Flight | None:
        if not self._reads or len(self._windows[True].flights) >= WAITS_MAX:
            return None
        return ReadFlight([self._reads.popleft()], self._mode)

    def _timeout(self, flight: Flight) -> int:
        waits = (wait_ns(one.subject) for one in flight.live() if isinstance(one, Pending))
        return max(waits, default=0) + super()._timeout(flight)

    def _learn_service(self, answered: Flight, request_id: int, attempt: Attempt, now: int) -> None:
        """Learn nothing: the time of an answer says nothing about the node."""
