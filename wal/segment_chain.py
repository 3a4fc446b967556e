"""The segments of a log: a new one begins at the head, and the oldest is retired when no group needs it. No I/O.

Recovery relies on two rules, and the operations that this file returns keep them:

* A segment is durable before the next one is created. So a later segment proves that the earlier one was complete.
* Segments are retired one at a time, oldest first, and only when the whole log is durable. So after a crash the
  remaining segments are consecutive, and they hold the record that made the retired one unnecessary.

Terms: a segment is one file of the log, and the head is the log's end. A group is a Raft group. To retire a segment
is to delete its file, or to keep it in the pool as a "spare" for reuse. A "buffered" log does not sync every write.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from wal.group_log import GroupLog
from wal.job import Head
from wal.operations import Create, Operation, Rename, Sync, SyncDir
from wal.policy import SyncPolicy
from wal.pool import SparePool
from wal.preallocation import drop_rest
from wal.segment import LogIdentity, SegmentCheckpoint, position_at, segment_name


class NewSegment(NamedTuple):
    """What a job needs to begin a segment."""

    operations: list[Operation]
    """They finish the previous segment, and create the file of the new one."""
    checkpoint: SegmentCheckpoint
    """It must be the first frame of the new segment."""
    durable: int
    """The log is durable up to this position after the operations."""
    uses_spare: bool


class Retirement(NamedTuple):
    """One step towards giving space back. It runs as a job of its own."""

    operations: list[Operation]
    durable: int
    """The log is durable up to this position after the operations."""
    syncs: int = 0


class SegmentChain:
    """The segments from `head.oldest` to `head.number`. Each call moves the head as if its operations were done."""

    def __init__(
        self,
        identity: LogIdentity,
        head: Head,
        pool: SparePool,
        groups: Mapping[int, GroupLog],
        *,
        sizes: Mapping[int, int],
        draw_uid: Callable[[], int],
    ) -> None:
        """Continue with the recovered segments. `draw_uid` returns a fresh random u64 for each new one."""
        self.identity = identity
        self.sizes = dict(sizes)
        """For each older segment, the bytes that can be overwritten in place when it is a spare file."""
        self.sync = Sync(segment_name(head.number))
        """The operation that syncs the current segment. All jobs of the segment share it."""
        self.needs_space_check = True
        """Whether the committer should call `next_retirement`. Set it when a segment may have become unneeded."""
        self.was_buffered = False
        """Whether the log has ever had a buffered policy. Only then can it be idle with unsynced frames."""
        self.released = 0
        """Segments that were retired."""
        self.recycled = 0
        """Segments that reused the file of an earlier one."""
        self._head = head
        self._pool = pool
        self._groups = groups
        self._draw_uid = draw_uid

    def begin_segment(self, policy: SyncPolicy) -> NewSegment:
        """Move the head to the start of a new segment. Return the operations and the checkpoint that begin it.

        The operations finish the previous segment, and then rename a spare file, or create a file if there is none.
        The checkpoint is the segment's first record, and summarises every group.
        """
        head = self._head
        previous = head.number
        previous_end = head.position if previous else 0
        operations = self._finish_segment(policy) if previous else []

        number = previous + 1
        name = segment_name(number)
        spare = self._pool.take()
        operations.append(Create(name) if spare is None else Rename(spare.name, name))
        operations.append(SyncDir())
        self.sync = Sync(name)
        self.needs_space_check = True
        # A spare that was only created as a reserve holds zeros. A recycled one may hold old frames.
        is_recycled = spare is not None and spare.recycled
        if is_recycled:
            self.recycled += 1

        head.move_to_segment(number, self._draw_uid(), filled_to=0 if spare is None else spare.size)
        # This is the log's first segment.
        if not previous:
            head.oldest = number
            head.durable = position_at(number, 0)
        groups = tuple(log.checkpoint(group) for group, log in sorted(self._groups.items()))
        checkpoint = SegmentCheckpoint(
            self.identity, number, previous, previous_end, is_recycled, groups
        )
        # Once the operations have run, the previous segment is durable to its end.
        durable = max(head.durable, previous_end)
        return NewSegment(operations, checkpoint, durable, uses_spare=spare is not None)

    def _finish_segment(self, policy: SyncPolicy) -> list[Operation]:
        """Return the operations that finish the current segment, and remember the size of its file for later reuse.

        They sync the segment if it has unsynced frames, and drop it from the page cache if the policy asks for that.
        """
        head = self._head
        operations: list[Operation] = []
        if head.durable != head.position:
            assert self.was_buffered, "a segment ends durable"
            operations.append(self.sync)
        operations += drop_rest(policy, head)
        self.sizes[head.number] = head.filled_to
        return operations

    def next_retirement(self, spare_bytes_min: int) -> Retirement | None:
        """Return the next step that frees disk space; None if there is none. No job may be under way.

        First, spare files that the disk has no room for are deleted or shortened; the last one keeps at least
        `spare_bytes_min`. Then the oldest segment is retired, unless a group still has entries there. If the log has
        unsynced frames, the step only syncs them, and the next call retires the segment.
        """
        head = self._head
        excess = self._pool.excess(spare_bytes_min)
        if excess is not None:
            return Retirement([excess], head.durable)
        if head.oldest >= head.number:  # the current segment is never retired
            self.needs_space_check = False
            return None
        for log in self._groups.values():
            if head.oldest in log.segments:
                self.needs_space_check = False
                return None
        if head.durable != head.position:
            # The record that frees the segment may be unsynced. If a power cut took that record after
            # the segment was gone, recovery would miss live entries. So sync now, and retire next time.
            assert self.was_buffered, "nothing is under way"
            head.dirty = 0
            return Retirement([self.sync], head.position, syncs=1)
        size = self.sizes.pop(head.oldest, 0)
        operations: list[Operation] = [self._pool.retire(head.oldest, size), SyncDir()]
        head.oldest += 1
        self.released += 1
        return Retirement(operations, head.durable)
