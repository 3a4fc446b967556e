"""The free space of a full disk, for built-in nodes, watched programs and crash tests. Pure.

The fault `full` counts bytes. A crash test counts whole blocks, as ext4 and tmpfs do.

A `Demand` describes one write or allocation. Its *span* is the range of the file that it covers, and its *holes*
are the ranges that have no disk space yet.
"""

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
        """Return the file offset at which `free` bytes of space run out, when the holes are filled in order.

        Raises ValueError if `free` is enough for all holes.
        """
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
        """Return how many bytes of a write fit into the free space, counted from its start. This takes no space.

        A write that fits only in part is cut at a block boundary.
        """
        cost = self._cost_of(demand)
        if cost.needed <= self.left:
            return len(demand.span)
        space_ends_at = cost.reach(self.left)
        if space_ends_at >= cost.span.stop:  # only the rest of the last block lacks space
            return len(demand.span)
        block_start = space_ends_at - space_ends_at % BLOCK
        return max(0, block_start - cost.span.start)

    def charge(self, demand: Demand, stored: int) -> None:
        """Reduce the free space by what a write has used, of which the first `stored` bytes were stored."""
        if not stored:
            return
        cost = self._cost_of(demand)
        if stored == len(demand.span):
            used = cost.needed
        else:
            # A partial write uses only the holes before the offset at which it was cut.
            used = overlap(list(cost.holes), 0, cost.span.start + stored)
        self.left = max(0, self.left - used)

    def _cost_of(self, demand: Demand) -> Demand:
        """Return the demand as this quota charges it.

        Normally only the holes cost space, so the demand is unchanged. In the mode "all", as on a copy-on-write
        file system, every written byte costs space, and an allocation costs as much as the file grows.
        """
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
    """Yield the byte ranges that need new disk blocks when `span` is written. The span is widened to whole blocks.

    `written` has the byte ranges of the file that already have blocks, in ascending order.
    """
    if not span:
        return
    start = span.start - span.start % BLOCK
    end = rounded(span.stop)
    for part in written:
        # The bytes from `start` to the next written part have no blocks. An empty range is false.
        if hole := range(start, min(end, part.start)):
            yield hole
        start = max(start, part.stop)
    if start < end:
        yield range(start, end)
