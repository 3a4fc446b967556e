"""The clocks of a simulated node."""

from typing import Final

from cluster.testing.sim.world.heap import EventHeap

_WALL_NS: Final = 1_800_000_000 * 10**9
"""The wall-clock time at which every world begins."""


class SimClock:
    """A node's own monotonic clock. It has its own zero and its own rate, which a fault may change."""

    __slots__ = ("_heap", "_offset", "_rate", "_since", "_wall_offset")

    def __init__(self, heap: EventHeap, offset: int) -> None:
        """Run at the rate of virtual time."""
        self._heap = heap
        self._since = heap.now
        self._offset = offset
        """How far it was ahead of virtual time at `_since`, the last change of its rate."""
        self._rate = 1000
        self._wall_offset = _WALL_NS

    def wall_ns(self) -> int:
        """Return the time of the wall clock, which may go back."""
        return self._heap.now + self._wall_offset

    def set_wall_back(self, by_ns: int | None) -> None:
        """Set the wall clock back. None: it forgets the date, as on a board without a battery."""
        self._wall_offset = 0 if by_ns is None else max(0, self._wall_offset - by_ns)

    def now_ns(self) -> int:
        """See `node.ports.Clock`."""
        if self._rate == 1000:
            return self._heap.now + self._offset
        return self._since + self._offset + (self._heap.now - self._since) * self._rate // 1000

    def due_at(self, local_ns: int) -> int:
        """Return the first virtual time at which this clock shows at least `local_ns`."""
        if self._rate == 1000:
            return local_ns - self._offset
        return self._since - (self._since + self._offset - local_ns) * 1000 // self._rate

    def run_at(self, rate: int) -> None:
        """Continue at `rate` permille of virtual time."""
        now = self._heap.now
        self._offset, self._since, self._rate = self.now_ns() - now, now, rate

    def jump(self, by_ns: int) -> None:
        """Jump ahead by `by_ns`, as a node does that counts its machine's sleep."""
        self._offset += by_ns
