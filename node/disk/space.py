"""Tells which blocks an operation needs and frees, on a file system that overwrites in place, as ext4 and tmpfs do.

A block that a file has already needs no space, be it written or reserved. A hole does. In doubt an operation needs
less and frees more, because a full disk must never refuse what a real one accepts.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from typing import Final, NamedTuple

from node.disk.records import Question

BLOCK: Final = 4096
_PUNCH_HOLE: Final = 2


class Demand(NamedTuple):
    """What a change of data means for the free space, in bytes."""

    holes: tuple[range, ...] = ()
    """The parts of the file that need new blocks, in rising order."""
    freed: int = 0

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


def rounded(size: int) -> int:
    """Return a size in whole blocks."""
    return size + -size % BLOCK


def demand_of(question: Question) -> Demand:
    """Look at the file of a write, an allocation or a truncation that is about to run."""
    operation = question.operation
    try:
        descriptor = os.open(question.handle, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:  # its mode, a lease, a close, or the end of the thread
        return Demand()
    try:
        status = os.fstat(descriptor)
        taken = 512 * status.st_blocks // BLOCK * BLOCK
        is_dense = taken >= status.st_size
        written = [range(taken)] if is_dense else list(written_parts(descriptor))
    finally:
        os.close(descriptor)
    reserved = max(0, taken - sum(map(len, written)))
    mode, offset, size = question.allocation or (0, operation.offset, operation.size)
    if operation.kind == "truncate":
        beyond = _overlap(written, rounded(size), 1 << 63)
        return Demand(freed=beyond + reserved if operation.growth <= 0 else 0)
    if mode & _PUNCH_HOLE:
        end = rounded(end) if (end := offset + size) >= status.st_size else end - end % BLOCK
        return Demand(freed=_overlap(written, rounded(offset), end))
    holes = []
    for hole in _holes(written, offset - offset % BLOCK, rounded(offset + size)):
        # Linux shows reserved blocks as holes, and not every file system says where they are.
        covered = min(reserved, len(hole))
        reserved -= covered
        holes.append(hole[covered:])
    return Demand(tuple(filter(None, holes)))


def written_parts(descriptor: int) -> Iterator[range]:
    """Yield the blocks of a file that hold data, in ranges of bytes."""
    end = 0
    while True:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:  # only a hole is left
                raise
            return
        end = rounded(os.lseek(descriptor, start, os.SEEK_HOLE))
        yield range(start - start % BLOCK, end)


def _overlap(parts: list[range], start: int, end: int) -> int:
    return sum(len(range(max(start, part.start), min(end, part.stop))) for part in parts)


def _holes(written: list[range], start: int, end: int) -> Iterator[range]:
    for part in written:
        yield range(start, min(end, part.start))
        start = max(start, part.stop)
    yield range(start, end)
