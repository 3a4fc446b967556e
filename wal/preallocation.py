"""Prepares blocks ahead of the end of the log, and drops written pages from the page cache.

Each function follows the policy, updates `Head`, and returns operations, often none.
"""

from __future__ import annotations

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
    """Write zeros or reserve blocks up to `end`, so that the head never reaches a missing block."""
    if policy.prepare == "append" or head.offset <= head.filled_to:
        return ()
    end = max(head.offset, end)
    operation = preparation(policy, head, end, write_bytes)
    head.filled_to = end
    return (operation,)


def drop_behind(policy: SyncPolicy, head: Head) -> Sequence[Operation]:
    """Drop the durable pages of the current segment from the page cache, once there are enough of them."""
    durable_bytes = head.durable - position_at(head.number, 0)
    if policy.page_cache != "drop" or durable_bytes < 0:
        return ()
    begin = head.dropped_to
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
    return (StartWriteback(segment_name(head.number), head.offset - dirty, dirty),)
