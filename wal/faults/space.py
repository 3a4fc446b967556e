"""The free space of a full disk, for built-in nodes, watched programs and crash tests. Pure.

A change takes and frees whole blocks, as on ext4 and tmpfs. Two rules let a file grow by exactly the quota of a fault.
What is left after the last whole block goes byte by byte. A file also pays for growth within its last block, unless it
got a block or was truncated during the fault.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Final, NamedTuple

BLOCK: Final = 4096


class Demand(NamedTuple):
    """What a change of data means for the free space, in bytes."""

    holes: tuple[range, ...] = ()
    """The parts of the file that need new blocks, in rising order."""
    freed: int = 0
    span: range = range(0)
    """The part that it writes or reserves."""
    growth: int = 0
    """Of the file's length; negative if it shrinks."""
    file: Hashable = None
    """Identifies the file. With None, the rest of its last block is always free, as on a real disk."""
    is_allocation: bool = False
    """It gets all its space, or none."""

    @classmethod
    def of_bytes(cls, size: int, needed: int) -> Demand:
        """Return a write whose last `needed` bytes take space."""
        return cls((range(size - needed, size),), span=range(size))

    @property
    def needed(self) -> int:
        """The size of the new blocks."""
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
        self.left, self._writes = left, writes
        self.paid: set[Hashable] = set()
        """The files that may use the rest of their last block."""

    def fit(self, demand: Demand) -> int:
        """Return how many bytes of the span have space. A part ends with a block."""
        due = self._due(demand)
        if due.needed <= self.left or (end := due.reach(self.left)) >= due.span.stop:
            return len(demand.span)
        return max(0, end - end % BLOCK - due.span.start)

    def charge(self, demand: Demand, stored: int) -> None:
        """Take the space for the first bytes of the span."""
        due = self._due(demand)
        end = rounded(due.span.start + stored) if stored else 0
        cost = overlap(list(due.holes), 0, end)
        if cost > self.left:
            cost = overlap(list(due.holes), 0, due.span.start + stored)
            self.paid.discard(demand.file)
        elif demand.growth < 0 or overlap(list(demand.holes), 0, end):
            self.paid.add(demand.file)
        self.left = max(0, self.left - cost)

    def _due(self, demand: Demand) -> Demand:
        """Return a demand whose holes are all the parts that cost space."""
        span = demand.span
        if self._writes == "all":
            return Demand.of_bytes(len(span), demand.growth if demand.is_allocation else len(span))
        if demand.file is None or demand.file in self.paid:
            return demand
        start = max(span.start, span.stop - demand.growth)
        stop = min([span.stop, *(hole.start for hole in demand.holes if hole.stop > start)])
        parts = sorted([*demand.holes, range(start, stop)], key=lambda part: part.start)
        return demand._replace(holes=tuple(parts))


def rounded(size: int) -> int:
    """Return a size in whole blocks."""
    return size + -size % BLOCK


def overlap(parts: list[range], start: int, end: int) -> int:
    """Return how many bytes of these parts lie between two offsets."""
    return sum(len(range(max(start, part.start), min(end, part.stop))) for part in parts)


def missing_blocks(written: list[range], span: range) -> Iterator[range]:
    """Yield the blocks of a span that a file lacks. `written` has its blocks, in rising order."""
    start, end = span.start - span.start % BLOCK, rounded(span.stop) if span else 0
    for part in [*written, range(end, end)]:
        if hole := range(start, min(end, part.start)):
            yield hole
        start = max(start, part.stop)
