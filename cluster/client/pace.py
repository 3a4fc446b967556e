"""Decides when a pipeline may send more requests than its usual window has. Without I/O; in ns.

Where the processor is the limit, a few large requests are fastest. But with a distant or slow quorum, an operation that
finds the window full would wait for a large part of a round trip. So while answers take longer than the processor
explains, further requests leave at even intervals. The limits of bytes and sequence numbers in flight stay.

One large request makes slow NICs and disks take turns, so the pipeline divides its writes if their size explains the time.
On a disk with slow syncs, that would only add syncs. A *probe* tells the two apart: one write that travels alone.

The *window* is the number of requests that may be in flight at once, and a `Flight` is one such request.
"""

from typing import Any, Final

from cluster.client.request import Flight, WriteFlight
from cluster.client.shared import Shared
from cluster.client.types import REQUESTS_IN_FLIGHT, UsualWindow
from node.limits import REQUESTS_IN_FLIGHT_MAX
from wal.common.quantities import MS

NEVER: Final = 1 << 63
"""A time that never comes."""
_REQUEST_NS: Final = 8 * MS
_OPERATION_NS: Final = 50_000
_BYTE_NS: Final = 10
"""What a request, an operation and a byte may cost on a slow, busy machine."""
_INTERVAL_NS_MIN: Final = 2 * MS
_PART_BYTES_MIN: Final = 4 << 10
"""A request's Append has about 200 bytes of headers, which is 5 % of this."""
_SMOOTHING: Final = 4
"""A new time moves an average by a quarter of the difference."""
_SIZE_FACTOR: Final = 3
"""Size explains an answer that is so much slower than the fastest. Waiting for another sync only doubles the time."""


class Pace:
    """The answer times of one pipeline's reads, or of its writes. 0 is unknown."""

    __slots__ = ("_fastest_ns", "is_probed", "latency_ns", "probe", "service_ns")

    def __init__(self) -> None:
        self.probe: Flight | None = None
        """The write that was last sent alone to measure a small request's latency, until it is answered."""
        self.is_probed = False
        """Whether a probe has measured `_fastest_ns` since the answers became slow."""
        self._fastest_ns = NEVER
        """The lowest latency since the last probe, including the probe's own."""
        self.service_ns = 0
        """The average wait for an answer, without the time that its request spends behind earlier requests."""
        self.latency_ns = 0
        """The average time from a request to its answer. It falls at once and rises slowly."""

    def learn(self, flight: Flight, service_ns: int, latency_ns: int) -> None:
        """Update the averages with the times of the answer to `flight`.

        `latency_ns` counts from the sending of the request, and `service_ns` from the answer before it, if that is
        later. The answer to a probe leaves the averages alone, and becomes the new fastest time.
        """
        if flight is self.probe:
            self.probe = None
            self.is_probed = True
            self._fastest_ns = latency_ns
            return
        self._fastest_ns = min(self._fastest_ns, latency_ns)
        if self.service_ns:
            self.service_ns += (service_ns - self.service_ns) // _SMOOTHING
        else:
            self.service_ns = service_ns
        # The latency rises slowly but falls at once, so that a single stall counts little.
        if 0 < self.latency_ns < latency_ns:
            self.latency_ns += (latency_ns - self.latency_ns) // _SMOOTHING
        else:
            self.latency_ns = latency_ns

    def part_bytes(self, shared: Shared[Any]) -> int:
        """Return the size of the requests into which the pipeline should divide its writes, or 0 for no division.

        Dividing helps if answers are much slower than both the fastest answer and the expected CPU time. Then the
        size of the requests is the likely cause.
        """
        usual_ns = max(self._fastest_ns, _processor_ns(shared))
        is_slow = self.latency_ns >= _SIZE_FACTOR * usual_ns
        fills_two_parts = shared.pending_bytes >= 2 * _PART_BYTES_MIN
        if is_slow and fills_two_parts:
            # Give each request of the usual window an equal share of the pending bytes.
            return max(_PART_BYTES_MIN, shared.pending_bytes // REQUESTS_IN_FLIGHT)
        self.is_probed = False  # the next slow period needs a new probe
        return 0

    def further_at(self, shared: Shared[Any], flights: dict[Flight, None]) -> int:
        """Return when one more request may be sent although the requests in `flights` fill the usual window.

        Return NEVER if the user has fixed the window, if CPU time explains the latency, or if too many requests or
        bytes are in flight.
        """
        config = shared.config
        is_hard_limit = type(config.requests_in_flight) is not UsualWindow
        if is_hard_limit or self.latency_ns < _processor_ns(shared):
            return NEVER
        size = sum(len(flight.body) for flight in flights if type(flight) is WriteFlight)
        size_max = config.requests_in_flight * config.request_bytes
        if len(flights) >= REQUESTS_IN_FLIGHT_MAX or size >= size_max:
            return NEVER
        # With one request every latency / REQUESTS_IN_FLIGHT_MAX, the widest window is spread evenly over one round
        # trip.
        newest = next(reversed(flights))
        return newest.sent_at + max(_INTERVAL_NS_MIN, self.latency_ns // REQUESTS_IN_FLIGHT_MAX)


def _processor_ns(shared: Shared[Any]) -> int:
    """Return the longest answer time that the processors' work on the pending operations can explain."""
    return _REQUEST_NS + _OPERATION_NS * shared.pending + _BYTE_NS * shared.pending_bytes
