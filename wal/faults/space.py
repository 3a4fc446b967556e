"""The free space of a full disk, for built-in nodes, watched programs and crash tests. Pure.

The fault `full` counts bytes. A crash test counts whole blocks, as ext4 and tmpfs do.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

BLOCK: Final = 4096


class Demand(NamedTuple):
    """What a change of data means for the free space, in bytes."""

    holes: tuple[range, ...] = ()
    """The parts of the file that need new space, in rising order."""
    freed: int = 0
    span: range = range(0)
    """The part that it writes or reserves."""
    growth: int = 0
    """Of the file's length; negative if it shrinks."""
    is_allocation: bool = False
    """It gets all its space, or none."""

    @classmethod
    def of_bytes(cls, size: int, needed: int) -> Demand:
        """Return a write whose last `needed` bytes take space."""
        return cls((range(size - needed, size),), span=range(size))

    @property
    def needed(self) -> int:
        """The size of the new space."""
        return sum(map(len, self.holes))

    def reach(self, free: int) -> int:
        """Return the offset in the file at which the space ends, if less than `needed` is free."""
        for hole in self.holes:
            if free < len(hole):
                return hole.start + free
            free -= len(hole)
        raise ValueError("everything fits")


class Quota:
    """The bytes that one fault leaves free. The caller holds a lock."""

    def __init__(self, left: int, writes: str) -> None:
        """With "all" for `writes`, an overwrite needs space too."""
        self.left = left
        self._writes = writes

    def fit(self, demand: Demand) -> int:
        """Return how many bytes of a demand's span have space. A partial write ends at a block boundary."""
        cost = self._cost_of(demand)
        if cost.needed <= self.left:
            return len(demand.span)
        end = cost.reach(self.left)
        if end >= cost.span.stop:  # only the rest of the last block lacks space
            return len(demand.span)
        block_start = end - end % BLOCK
        return max(0, block_start - cost.span.start)

    def charge(self, demand: Demand, stored: int) -> None:
        """Take the space for the first `stored` bytes of a demand's span."""
        if not stored:
            return
        cost = self._cost_of(demand)
        if stored == len(demand.span):
            used = cost.needed
        else:
            used = overlap(list(cost.holes), 0, cost.span.start + stored)
        self.left = max(0, self.left - used)

    def _cost_of(self, demand: Demand) -> Demand:
        """Return a demand whose holes are all the parts that cost space."""
        if self._writes != "all":
            return demand
        size = len(demand.span)
        return Demand.of_bytes(size, demand.growth if demand.is_allocation else size)


def rounded(size: int) -> int:
    """Return a size in whole blocks."""
    return size + -size % BLOCK


def overlap(parts: list[range], start: int, end: int) -> int:
    """Return how many bytes of these parts lie between two offsets."""
    return sum(len(range(max(start, part.start), min(end, part.stop))) for part in parts)


def missing_blocks(written: list[range], span: range) -> Iterator[range]:
    """Yield the blocks of a span that a file lacks. `written` has its blocks, in rising order."""
    if not span:
        return
    start = span.start - span.start % BLOCK
    end = rounded(span.stop)
    for part in written:
        if hole := range(start, min(end, part.start)):
            yield hole
        start = max(start, part.stop)
    if start < end:
        yield range(start, end)
