"""Decides when a lane may send more requests than its usual window has. Without I/O; in ns.

Where the processor is the limit, a few large requests are fastest. But with a distant or slow quorum, an operation that
finds the window full would wait for a large part of a round trip. So while answers take longer than the processor
explains, further requests leave at even intervals. The limits of bytes and sequence numbers in flight stay.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from cluster.client.request import Flight, WriteFlight
from cluster.client.shared import Shared
from cluster.client.types import REQUESTS_IN_FLIGHT
from node.limits import REQUESTS_IN_FLIGHT_MAX
from wal.common.quantities import MS

NEVER: Final = 1 << 63
"""A time that never comes."""
_REQUEST_NS: Final = 8 * MS
_OPERATION_NS: Final = 50_000
_BYTE_NS: Final = 10
"""What a request, an operation and a byte may cost on a slow, busy machine."""
_INTERVAL_NS_MIN: Final = 2 * MS


class Pace:
    """The answer times of one lane's reads, or of its writes. 0 is unknown."""

    __slots__ = ("latency_ns", "service_ns")

    def __init__(self) -> None:
        self.service_ns = 0
        """The average time for which an answer is the next one due, with the usual window."""
        self.latency_ns = 0
        """From a request to its answer. It falls at once and rises slowly, so that one stall counts little."""

    def learn(self, service_ns: int, latency_ns: int) -> None:
        """Take the times of one answer."""
        usual, known = self.service_ns, self.latency_ns
        self.service_ns = usual + (service_ns - usual) // 4 if usual else service_ns
        self.latency_ns = (
            known + (latency_ns - known) // 4 if 0 < known < latency_ns else latency_ns
        )

    def further_at(self, shared: Shared[Any], flights: Sequence[Flight]) -> int:
        """Return when another request may join these, which fill the usual window."""
        work_ns = _REQUEST_NS + _OPERATION_NS * shared.pending + _BYTE_NS * shared.pending_bytes
        if self.latency_ns < work_ns:
            return NEVER
        config = shared.config
        is_default = config.requests_in_flight == REQUESTS_IN_FLIGHT
        most = config.slow_requests_in_flight or (REQUESTS_IN_FLIGHT_MAX if is_default else 0)
        size = sum(len(x.body) for x in flights if type(x) is WriteFlight)
        if len(flights) >= most or size >= config.requests_in_flight * config.request_bytes:
            return NEVER
        return flights[-1].sent_at + max(_INTERVAL_NS_MIN, self.latency_ns // most)
