"""The clock of one simulated node. It never runs backwards, and it keeps running while the node is down."""

from typing import Final

from cluster.testing.sim.world.heap import EventHeap

TRUE_RATE: Final = 1000
"""Rates are in permille of the simulator's time."""


class NodeClock:
    """Converts between the simulator's time and a node's time, both in ns."""

    def __init__(self, heap: EventHeap) -> None:
        self._heap, self._rate = heap, TRUE_RATE
        self._true_ns = self._own_ns = 0
        """Both times at the last change of the rate."""

    @property
    def now(self) -> int:
        """The time that the node sees."""
        return self._own_ns + (self._heap.now - self._true_ns) * self._rate // TRUE_RATE

    def set_rate(self, rate: int) -> None:
        """Run at this rate from now on. The clock keeps the time that it has gained or lost."""
        self._own_ns, self._true_ns, self._rate = self.now, self._heap.now, rate

    def when(self, own_ns: int) -> int:
        """Return the simulator's time at which this clock reaches `own_ns`, rounded up."""
        return self._true_ns - (self._own_ns - own_ns) * TRUE_RATE // self._rate
