"""Prepares blocks ahead of the end of the log, and drops written pages from the page cache.

The functions do no I/O. They return the operations that the policy asks for, often none, and update `Head`, which
describes the end of the log: `offset` is where the frames end in the current segment file, and `filled_to` is how far
that file is prepared. A block is "prepared" if it was written or reserved before the log needs it.
"""

from collections.abc import Sequence
from typing import Final

from wal.job import Head
from wal.operations import Allocate, DropCache, Operation, StartWriteback, ZeroFill
from wal.policy import SyncPolicy
from wal.segment import position_at, segment_name

DROP_STEP_BYTES: Final = 1 << 20
"""How much is dropped from the page cache at a time: one call per MiB, not per job."""
LARGE_BYTES: Final = 512 << 10
"""From this size on, a write into reserved blocks is about as fast as one over zeros."""
_PAGE_BYTES: Final = 4096


def preparation(policy: SyncPolicy, head: Head, end: int, write_bytes: int) -> Operation:
    """Return the operation that prepares the current segment up to `end`, for writes of about `write_bytes`.

    Zeros make small syncs faster. For large writes they would only double the bytes written, so blocks are
    reserved instead. Direct I/O always gets zeros: where a file system cannot reserve blocks, the C library
    emulates that with small writes, which O_DIRECT refuses.
    """
    name = segment_name(head.number)
    is_large = policy.prepare == "recycle" and policy.io == "cached" and write_bytes >= LARGE_BYTES
    if is_large or policy.prepare == "fallocate":
        return Allocate(name, end)
    return ZeroFill(name, head.filled_to, end - head.filled_to)


def prepare_ahead(
    policy: SyncPolicy, head: Head, end: int, write_bytes: int
) -> Sequence[Operation]:
    """If the next write ends beyond the prepared part of the file, return the operation that extends that part.

    `head.offset` is already the end of that write. The file is prepared up to `end`, or up to `head.offset` if that
    is further. The policy "append" prepares nothing.
    """
    if policy.prepare == "append" or head.offset <= head.filled_to:
        return ()
    end = max(head.offset, end)
    operation = preparation(policy, head, end, write_bytes)
    head.filled_to = end
    return (operation,)


def drop_behind(policy: SyncPolicy, head: Head) -> Sequence[Operation]:
    """Return an operation that drops the current segment's durable pages from the page cache.

    Return none unless the policy asks for that, and at least `DROP_STEP_BYTES` have become durable since the last
    drop.
    """
    durable_bytes = head.durable - position_at(head.number, 0)
    # `durable_bytes` is negative while the durable position is still in an earlier segment.
    if policy.page_cache != "drop" or durable_bytes < 0:
        return ()
    begin = head.dropped_to
    # Round down to whole pages, because the next write continues in the last, partly filled one.
    end = durable_bytes // _PAGE_BYTES * _PAGE_BYTES
    if end - begin < DROP_STEP_BYTES:
        return ()
    head.dropped_to = end
    return (DropCache(segment_name(head.number), begin, end - begin),)


def drop_rest(policy: SyncPolicy, head: Head) -> Sequence[Operation]:
    """Drop the remaining pages of a finished, durable segment from the page cache."""
    if policy.page_cache != "drop" or head.dropped_to >= head.offset:
        return ()
    begin = head.dropped_to
    head.dropped_to = head.offset
    return (DropCache(segment_name(head.number), begin, head.offset - begin),)


def write_behind(policy: SyncPolicy, head: Head, size: int) -> Sequence[Operation]:
    """Count `size` more unsynced bytes. If they reach `policy.writeback_bytes`, start their writeback."""
    head.dirty += size
    if not policy.writeback_bytes or head.dirty < policy.writeback_bytes:
        return ()
    dirty = head.dirty
    head.dirty = 0
    # The dirty bytes are the last ones before the end of the log.
    return (StartWriteback(segment_name(head.number), head.offset - dirty, dirty),)
