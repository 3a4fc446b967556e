"""Counts queued records as the user's writes, which is the unit of a policy's batch size.

Each entry of a batch is one write, and so is any other record. An atomic append is one write as a whole.
"""

from __future__ import annotations

from wal.policy import SyncPolicy
from wal.record_queue import Queue


def first_group(queue: Queue, writes_max: int) -> tuple[int, bool]:
    """Return how many records hold the first `writes_max` writes, and whether that group is full.

    A record is never split, so one with more writes is a group of its own.
    """
    writes = 0
    previous_handle = None
    for records_before, (_, fields, handle) in enumerate(queue):
        _, _, entries, _, _, _ = fields
        if not handle.is_atomic:
            writes += max(1, entries)
        elif handle is not previous_handle:
            writes += 1  # only the first record of an atomic append counts
        if records_before and writes > writes_max:
            return records_before, True
        previous_handle = handle
    return len(queue), writes >= writes_max


def is_full(policy: SyncPolicy, queue: Queue, queued_bytes: int) -> bool:
    """Tell whether the queue holds a group that need not wait any longer."""
    if policy.gather_bytes and queued_bytes >= policy.gather_bytes:
        return True
    if not policy.gather_records:
        return False
    _, has_enough_writes = first_group(queue, policy.gather_records)
    return has_enough_writes
