"""A class of release 0.2.0, kept for programs that import it. The nodes no longer use it."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from node.dlog.copies import READ_BYTES, Found, fetch
from node.dlog.loop import LATE_NS, Loop
from node.dlog.records import PAYLOAD_BYTES_MAX, Batch
from node.limits import KIB
from node.raft.types import FOREVER
from wal.common.quantities import SECOND

_READ_BYTES_MIN: Final = 16 * KIB
_LATENCY_NS_MAX: Final = 2 * SECOND


class PacedFetch:
    """Fetches as much at a time as the links carry. A batch cannot be divided, so a large one gets more time."""

    def __init__(self, loop: Loop, first_bytes: int = _READ_BYTES_MIN) -> None:
        self._loop = loop
        self._size_max = first_bytes
        self._extra_ns = 0
        self._latency_ns = 0
        """The time of the latest smallest fetch. On a link with a long delay, a large one takes no longer."""

    async def fetch(
        self, wanted: Sequence[Found], timeout: int, deadline: int = FOREVER
    ) -> list[Batch]:
        """See `fetch`. The time beyond `timeout` ends at `deadline`."""
        sizes = accumulate(found.head.size for found in wanted)
        fitting = wanted[: 1 + sum(size < self._size_max for size in sizes)]
        slowest_ns = LATE_NS * sum(found.head.size for found in fitting) // PAYLOAD_BYTES_MAX
        began = self._loop.now
        extra_ns = min(self._extra_ns, slowest_ns, max(0, deadline - began - timeout))
        batches = await fetch(self._loop, fitting, timeout + extra_ns)
        took = self._loop.now - began
        self._extra_ns = 2 * took
        if batches and self._size_max == _READ_BYTES_MIN:
            self._latency_ns = min(took, _LATENCY_NS_MAX)
        allowed_ns = max(SECOND, 3 * self._latency_ns)
        if not batches:
            self._size_max = _READ_BYTES_MIN
        elif took > allowed_ns:
            self._size_max = max(_READ_BYTES_MIN, self._size_max // 2)
        elif took < allowed_ns // 2 and len(fitting) < len(wanted):
            self._size_max = min(READ_BYTES, 2 * self._size_max)
        return batches
