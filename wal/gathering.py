"""Counts queued records as the user's writes, which is the unit of a policy's batch size.

Each entry of a batch is one write, and so is any other record. An atomic append is one write as a whole.

A "group" here is the records that share one write and sync (group commit). While they wait for more, they "gather".
"""

from wal.policy import SyncPolicy
from wal.record_queue import Queue


def first_group(queue: Queue, writes_max: int) -> tuple[int, bool]:
    """Return how many records at the front of the queue form one group, and whether that group is full.

    A group holds at most `writes_max` writes. It is full if it has that many, or if the next record would exceed the
    limit. A record is never split, so the first record is taken even if it exceeds the limit alone.
    """
    writes = 0
    previous_handle = None
    for records_before, (_, fields, handle) in enumerate(queue):
        _, _, entries, _, _, _ = fields
        if not handle.is_atomic:
            # A batch counts once per entry. A record without entries, such as a vote, counts once.
            writes += max(1, entries)
        elif handle is not previous_handle:
            writes += 1  # only the first record of an atomic append counts
        # This record exceeds the limit, so the group ends before it, unless it is the first record.
        if records_before and writes > writes_max:
            return records_before, True
        previous_handle = handle
    return len(queue), writes >= writes_max


def is_full(policy: SyncPolicy, queue: Queue, queued_bytes: int) -> bool:
    """Tell whether the queued records have reached the policy's limit of bytes or of writes, and need not wait."""
    if policy.gather_bytes and queued_bytes >= policy.gather_bytes:
        return True
    if not policy.gather_records:
        return False
    _, has_enough_writes = first_group(queue, policy.gather_records)
    return has_enough_writes
