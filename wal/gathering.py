"""Counts queued records as the user's writes, which is the unit of a policy's batch size.

Each entry of a batch is one write, and so is any other record. An atomic append is one write as a whole.
"""

from __future__ import annotations

from wal.policy import SyncPolicy
from wal.record_queue import Queue


def first_group(queue: Queue, writes_max: int) -> tuple[int, bool]:
    """Return how many records hold the first `writes_max` writes, and whether that group is full.

    A record is never cut, so a larger one is a group of its own.
    """
    writes, previous = 0, None
    for records, (_, (_, _, entries, _, _, _), handle) in enumerate(queue):
        writes += int(handle is not previous) if handle.is_atomic else max(1, entries)
        if records and writes > writes_max:
            return records, True
        previous = handle
    return len(queue), writes >= writes_max


def is_full(policy: SyncPolicy, queue: Queue, queued_bytes: int) -> bool:
    """Tell whether the queue holds a group that need not wait any longer."""
    if 0 < policy.gather_bytes <= queued_bytes:
        return True
    return policy.gather_records > 0 and first_group(queue, policy.gather_records)[1]
