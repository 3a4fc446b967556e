"""Tells which blocks an operation needs and frees, on a file system that overwrites in place, as ext4 and tmpfs do.

A block that a file has already needs no space, be it written or reserved. A hole does. In doubt an operation needs
less and frees more, because a full disk must never refuse what a real one accepts.

So this disk is more lenient than a real one in three cases. A removed file frees its space at once, even if it is
open. A file with reserved blocks may use them for its holes. `splice` and stores through `mmap` never fail.
"""

import errno
import os
from collections.abc import Iterator
from typing import Final

from cluster.external.tracer.records import Question
from wal.faults.space import BLOCK, Demand, missing_blocks, overlap, rounded

_PUNCH_HOLE: Final = 2


def bare_demand_of(question: Question) -> Demand:
    """Return what the call itself tells, without the blocks of its file."""
    operation = question.operation
    mode, offset, size = question.allocation or (0, operation.offset, operation.size)
    is_freeing = operation.kind == "truncate" or mode & _PUNCH_HOLE
    span = range(0) if is_freeing else range(offset, offset + size)
    return Demand(span=span, growth=operation.growth, is_allocation=bool(question.allocation))


def demand_of(question: Question) -> Demand:
    """Look at the file of a write, an allocation or a truncation that is about to run."""
    operation, bare = question.operation, bare_demand_of(question)
    try:
        descriptor = os.open(question.handle, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:  # its mode, a lease, a close, or the end of the thread
        return bare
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
        beyond = overlap(written, rounded(size), 1 << 63)
        return bare._replace(freed=beyond + reserved if operation.growth <= 0 else 0)
    if mode & _PUNCH_HOLE:
        end = rounded(end) if (end := offset + size) >= status.st_size else end - end % BLOCK
        return bare._replace(freed=overlap(written, rounded(offset), end))
    holes = []
    for hole in missing_blocks(written, bare.span):
        # Linux shows reserved blocks as holes, and not every file system says where they are.
        covered = min(reserved, len(hole))
        reserved -= covered
        holes.append(hole[covered:])
    return bare._replace(holes=tuple(filter(None, holes)))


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
