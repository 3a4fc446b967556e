"""Keeps prepared space on the disk ahead of the head, so that a full disk still takes small records.

Theory of operation
-------------------
A job with records never has to wait for space that a small file system operation could not get: before the
space ahead of the head is less than the reserve, the committer sends a job of its own that only prepares more.
If that fails, the log is **cramped**: no file grows, and records go where zeros are already, in the current
segment or in the next spare file. The owner of the log then accepts only what frees space. It calls
`Committer.retry` from time to time, and the preparation is tried again.

The reserve is real space on the disk, and not a number: what other programs write cannot use it.

The write that begins a segment leaves half the reserve free, because the disk may fill before the next job.

Two rules let a log free its own space. A release overtakes records that wait for space. And without room, a long
segment ends early, because the current segment is never released; its successor is prepared in time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from wal.frame import Kind, frame_size
from wal.group_log import GroupLog
from wal.job import Head
from wal.operations import Create, Operation, ZeroFill
from wal.policy import SyncPolicy
from wal.pool import Spare, SparePool
from wal.preallocation import preparation
from wal.record_queue import Queue
from wal.segment import checkpoint_bytes, spare_name

LONG_BYTES: Final = 4 << 20
"""A segment's file above this size, and above twice the reserve, is worth ending early."""
_RELEASES_SHARE: Final = 512
"""Batches leave this part of the reserve: 4 KiB, for about 40 releases and votes."""
_RELEASES_BYTES_MIN: Final = 512
_CRAMPED_SHARE: Final = 32
"""In a cramped log, a batch that begins a segment leaves this part of the reserve, instead of half."""


class Reserve:
    """What is prepared ahead of the head of one log. The committer calls it."""

    def __init__(
        self, head: Head, pool: SparePool, queue: Queue, groups: Mapping[int, GroupLog]
    ) -> None:
        """Start with what recovery found."""
        self._head = head
        self._pool = pool
        self._queue, self._groups = queue, groups
        self._long_bytes = max(LONG_BYTES, 2 * pool.reserve_bytes)
        self.cramped = False
        """Whether the disk had no space for the reserve."""
        self.holds_back = False
        """Whether the log is cramped, and `admit` has refused the next record."""
        self.ending = -1
        """The number of a segment that the log's owner wants to end early. Any thread may set it."""
        self._overflows = False
        """Whether more is queued than prepared, as `admit` found it."""
        self._may_grow = True
        """Whether to try it. Not after a failure, until `retry`."""
        self._wanted = 0
        """Up to where the current segment should be filled."""
        self._segment_bytes = 0
        """The pool's value as `is_short` read it. Another thread may change that before `grow`."""
        self._write_bytes = 0
        """Size of the next write, or else of the last one."""
        self._growing: int | Spare | None = None
        """What the job under way prepares: up to where the current segment is filled, or a spare file."""

    @property
    def ahead(self) -> int:
        """Bytes that are prepared. Any thread, roughly."""
        return self._head.filled_to - self._head.offset + self._pool.bytes

    def segment_end(self) -> int:
        """Return the offset up to which the next job may write. Prepared space is used in any case."""
        head, pool = self._head, self._pool
        is_overdue = not pool.has_room and head.filled_to > self._long_bytes
        if is_overdue and pool.reserve_bytes and self._fits_spare():
            return 0
        is_ending = self.ending == head.number and pool.has_room and not self.cramped
        if is_ending and (not pool.reserve_bytes or self._fits_spare()):
            return 0
        if self.cramped or (pool.reserve_bytes and head.filled_to):
            return self.prepared_end()
        return max(pool.segment_bytes, head.filled_to)

    def prepared_end(self) -> int:
        """Return the offset up to which the next job needs no new space."""
        if self.cramped and self._overflows:  # only the next record, without the batches behind it
            return min(self._head.filled_to, self._head.offset + self._next_bytes())
        if self.cramped and not self._pool and self._is_batch_next():
            kept = max(_RELEASES_BYTES_MIN, self._pool.reserve_bytes // _RELEASES_SHARE)
            return self._head.filled_to - kept
        return self._head.filled_to

    def opening_end(self) -> int:
        """Return the offset up to which the first job of a segment may write."""
        if self.cramped or self._pool:
            return self.prepared_end()
        return self._head.filled_to - self._pool.reserve_bytes // 2

    def admit(self, queued_bytes: int) -> bool:
        """Tell whether a cramped log can write its next record. If not, try to put a release first.

        Batches that do not all fit would only use up the reserve, and then wait anyway.
        """
        self._overflows = queued_bytes > self.ahead
        fits = not (self._overflows and self._is_batch_next()) and self._takes_next()
        self.holds_back = not (fits or (self._advance_release() and self._takes_next()))
        return not self.holds_back

    def _takes_next(self) -> bool:
        """A record may use half of what is left. The rest is for terms and votes after the next start."""
        size = self._next_bytes()
        fits = self._head.offset + size <= self.prepared_end() or self._fits_spare(_CRAMPED_SHARE)
        return fits and 2 * size <= self.ahead

    def _advance_release(self) -> bool:
        """Move the first release of written entries to the front, unless an earlier record concerns them."""
        concerned = set()
        for place, item in enumerate(self._queue):
            _, (kind, group, _, _, index, _), handle = item
            if kind == Kind.RELEASE and group not in concerned and len(handle.records) == 1:
                log = self._groups.get(group)
                if log is not None and index <= log.last_index:
                    del self._queue[place]
                    self._queue.appendleft(item)
                    return True
            if handle.again or kind in (Kind.RELEASE, Kind.TRUNCATE):
                concerned.add(group)
        return False

    def _is_batch_next(self) -> bool:
        _, (kind, *_), _ = self._queue[0]
        return kind == Kind.BATCH

    def _next_bytes(self) -> int:
        if not self._queue:
            return 0
        _, (_, _, _, _, _, body_bytes), _ = self._queue[0]
        return frame_size(body_bytes)

    def opening_bytes(self, share: int = 2) -> int:
        """Return the size of a segment with only the next record, and 1/`share` of the reserve behind a batch."""
        configs = sum(len(log.config) for log in self._groups.values())
        checkpoint = frame_size(checkpoint_bytes(len(self._groups), configs))
        margin = self._pool.reserve_bytes // share if self._queue and self._is_batch_next() else 0
        return checkpoint + self._next_bytes() + margin

    def _fits_spare(self, share: int = 2) -> bool:
        spare = self._pool.first
        return spare is not None and spare.size >= self.opening_bytes(share)

    def is_short(self, queued_bytes: int) -> bool:
        """Tell whether to call `grow` before the next `queued_bytes` are written."""
        head, pool = self._head, self._pool
        if not self._may_grow or not pool.reserve_bytes or not head.number:
            return False
        self._write_bytes = queued_bytes or self._write_bytes
        following = self._next_bytes()
        half = pool.reserve_bytes // 2  # it must remain after a large write
        self._wanted = head.offset + half + max(half, queued_bytes, following)
        self._segment_bytes = pool.segment_bytes
        if self._wanted > head.filled_to:
            if head.filled_to < self._segment_bytes or not pool:
                return True
            if head.offset + following > head.filled_to and not self._fits_spare():
                return True
        elif (head.filled_to > self._long_bytes or self.ending == head.number) and not pool:
            return True
        self.cramped = self.holds_back = False
        return False

    def grow(self, policy: SyncPolicy) -> Sequence[Operation]:
        """Return operations that prepare more: in the current segment, or else for the next one.

        No segment has the number 0, so no other spare has this name: the pool is empty now, and the next
        segment takes this file.
        """
        head, pool = self._head, self._pool
        if head.filled_to < min(self._wanted, self._segment_bytes):
            end = min(max(self._wanted, head.filled_to + pool.fill_step_bytes), self._segment_bytes)
            self._growing = end
            return (preparation(policy, head, end, self._write_bytes),)
        if (first := pool.first) is not None:
            size = self.opening_bytes()
            self._growing = Spare(first.name, size)
            return (ZeroFill(first.name, first.size, size - first.size),)
        spare = Spare(spare_name(0), pool.reserve_bytes, recycled=False)
        self._growing = spare
        return Create(spare.name), ZeroFill(spare.name, 0, spare.size)

    def grown(self) -> None:
        """Note that the last operations of `grow` succeeded, if there were any."""
        growing = self._growing
        if growing is None:
            return
        if isinstance(growing, Spare) and self._pool:
            self._pool.resize_first(growing.size)
        elif isinstance(growing, Spare):
            self._pool.put(growing)
        else:
            self._head.filled_to = growing
        self._growing, self.cramped, self.holds_back = None, False, False

    def refused(self) -> bool:
        """Note that there was no space. False: the failed job was not one of `grow`."""
        if self._growing is None:
            return False
        self._growing, self._may_grow, self.cramped = None, False, True
        return True

    def retry(self) -> None:
        """Try to prepare space again before the next job."""
        self._may_grow = True
