"""Keeps prepared space on the disk ahead of the head, so that a full disk still takes small records.

Theory of operation
-------------------
Before the prepared space ahead of the head falls below the reserve, the committer runs a job that only prepares
more. So it is this job that meets a full disk first, and not a job with records.

If the job fails, the log is **cramped**: no file grows, and records go only where space is prepared, in the current
segment or in the next spare file. The owner of the log then accepts only what frees space. It calls
`Committer.retry` from time to time, and the committer tries to prepare space again.

The reserve is real space on the disk, and not a number: what other programs write cannot use it.

The write that begins a segment leaves half the reserve free, because the disk may fill before the next job.

Two rules let a log free its own space. A release overtakes records that wait for space. And without room, a long
segment ends early, because the current segment is never released; its successor is prepared in time.

Terms: the "head" is the end of the log, in its current segment file. Space is "prepared" if its blocks are allocated
already; in the current segment, that is up to `head.filled_to`. The pool holds spare files, which become the next
segments; it is false when it is empty. `pool.has_room` says whether the disk has space for clients' writes. A batch
is a record with entries. A release is a record that drops old entries, so that their segments can be freed.
"""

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
"""Batches leave 1/512 of the reserve free: 4 KiB, for about 40 releases and votes."""
_RELEASES_BYTES_MIN: Final = 512
_CRAMPED_SHARE: Final = 32
"""In a cramped log, a batch that begins a segment leaves 1/32 of the reserve free, instead of half."""


class Reserve:
    """Decides when a log prepares space, and how much of it the next job may use. The committer calls it."""

    def __init__(
        self, head: Head, pool: SparePool, queue: Queue, groups: Mapping[int, GroupLog]
    ) -> None:
        """Start with what recovery found."""
        self._head = head
        self._pool = pool
        self._queue = queue
        self._groups = groups
        self._long_bytes = max(LONG_BYTES, 2 * pool.reserve_bytes)
        """On a disk without room, a segment whose file is longer than this ends early, so that it can be released."""
        self.cramped = False
        """Whether the disk had no space for the reserve."""
        self.holds_back = False
        """Whether the log is cramped, and `admit` has refused the next record."""
        self.ending = -1
        """The number of a segment that the log's owner wants to end early. Any thread may set it."""
        self._overflows = False
        """Whether the queued records exceeded the prepared space at the last call of `admit`."""
        self._may_grow = True
        """Whether to try to prepare space. False from a failure until `retry`."""
        self._wanted_end = 0
        """The offset up to which the current segment should be prepared."""
        self._segment_bytes = 0
        """The size limit of a segment, as `is_short` read it from the pool. `grow` must use the same value, although
        another thread may change the pool's meanwhile."""
        self._write_bytes = 0
        """Size of the next write, or else of the last one. It decides whether to write zeros or only reserve blocks."""
        self._growing: int | Spare | None = None
        """What the job under way prepares: up to where the current segment is filled, or a spare file."""

    @property
    def ahead(self) -> int:
        """Bytes that are prepared, in the current segment and in spare files. Other threads get an estimate."""
        return self._head.filled_to - self._head.offset + self._pool.bytes

    def segment_end(self) -> int:
        """Return the offset up to which the next job may write in the current segment.

        Return 0 to end the segment early, because it is long and the disk is tight, or because the owner has asked
        for that. A log with a reserve does so only if a spare file is ready for the next segment.
        """
        head = self._head
        pool = self._pool
        has_reserve = pool.reserve_bytes > 0
        # The current segment is never released. So on a tight disk a long one ends early, to free its space.
        is_too_long = not pool.has_room and head.filled_to > self._long_bytes
        if is_too_long and has_reserve and self._fits_spare():
            return 0
        owner_ends_it = self.ending == head.number and pool.has_room and not self.cramped
        if owner_ends_it and (not has_reserve or self._fits_spare()):
            return 0
        # Stay within the prepared space if the disk is full, or if `grow` is what extends this file. A new, empty file
        # has no prepared space yet (`filled_to` is 0), so its first write may extend it.
        if self.cramped or (has_reserve and head.filled_to):
            return self.prepared_end()
        # If the file is prepared beyond the size of a segment, use all of it.
        return max(pool.segment_bytes, head.filled_to)

    def prepared_end(self) -> int:
        """Return the offset up to which the next job may use the prepared space of the current segment.

        Normally that is all of it. A cramped log may allow less, to keep space for releases and votes.
        """
        head = self._head
        if self.cramped and self._overflows:
            # More is queued than is prepared, and `admit` has accepted only the first record. End the job after it.
            return min(head.filled_to, head.offset + self._next_bytes())
        if self.cramped and not self._pool and self._is_batch_next():
            # This is the last prepared space. If batches used it all, no release could free any.
            # So keep 1/512 of the reserve: 4 KiB by default, which holds about 40 releases.
            kept_bytes = max(_RELEASES_BYTES_MIN, self._pool.reserve_bytes // _RELEASES_SHARE)
            return head.filled_to - kept_bytes
        return head.filled_to

    def opening_end(self) -> int:
        """Return the offset up to which the first job of a new segment may write.

        If no other spare file is left, the job leaves half of the reserve unused, because the disk may fill before
        the next job. In a cramped log, the limits of `prepared_end` apply instead.
        """
        if self.cramped or self._pool:
            return self.prepared_end()
        return self._head.filled_to - self._pool.reserve_bytes // 2

    def admit(self, queued_bytes: int) -> bool:
        """Tell whether a cramped log may write the first record of its queue, which holds `queued_bytes` in total.

        The record must fit into the prepared space. A batch must also wait while the whole queue exceeds that space,
        because the first batches would use up the reserve, and the others would wait anyway. If the first record
        must wait, this tries to move a release to the front, and answers for that release.
        """
        self._overflows = queued_bytes > self.ahead
        batch_must_wait = self._overflows and self._is_batch_next()
        is_admitted = not batch_must_wait and self._next_record_fits()
        if not is_admitted and self._move_release_to_front():
            is_admitted = self._next_record_fits()
        self.holds_back = not is_admitted
        return is_admitted

    def _next_record_fits(self) -> bool:
        """Tell whether the next record fits into prepared space, in the current segment or in a spare file.

        A record may use at most half of all prepared space, so that a restarted node can still store its term and vote.
        """
        size = self._next_bytes()
        if 2 * size > self.ahead:
            return False
        # The record must fit into one file: the current segment, or else the next spare. In the spare, a batch must
        # leave 1/`_CRAMPED_SHARE` of the reserve free.
        return self._head.offset + size <= self.prepared_end() or self._fits_spare(_CRAMPED_SHARE)

    def _move_release_to_front(self) -> bool:
        """Let one queued release overtake the records that wait for space. Tell whether one could.

        A release may overtake if its entries are written, and if it was appended alone. It must not pass
        a copy, truncation or release of its own group, because their order decides which entries are live.
        """
        blocked_groups = set()
        for place, item in enumerate(self._queue):
            _, (kind, group, _, _, index, _), handle = item
            if kind == Kind.RELEASE and group not in blocked_groups and len(handle.records) == 1:
                log = self._groups.get(group)
                # `last_index` covers only the batches that have left the queue, so none of these entries still waits.
                if log is not None and index <= log.last_index:
                    del self._queue[place]
                    self._queue.appendleft(item)
                    return True
            if handle.again or kind in (Kind.RELEASE, Kind.TRUNCATE):
                blocked_groups.add(group)
        return False

    def _is_batch_next(self) -> bool:
        """Tell whether the first queued record is a batch."""
        _, (kind, *_), _ = self._queue[0]
        return kind == Kind.BATCH

    def _next_bytes(self) -> int:
        """Return the size of the frame of the first queued record; 0 if the queue is empty."""
        if not self._queue:
            return 0
        _, (_, _, _, _, _, body_bytes), _ = self._queue[0]
        return frame_size(body_bytes)

    def opening_bytes(self, share: int = 2) -> int:
        """Return how large a spare file must be to begin a segment with the next queued record.

        The file must hold the checkpoint, with which every segment starts, and that record. If the record is a
        batch, 1/`share` of the reserve must remain free after it.
        """
        config_bytes = sum(len(log.config) for log in self._groups.values())
        size = frame_size(checkpoint_bytes(len(self._groups), config_bytes)) + self._next_bytes()
        if self._queue and self._is_batch_next():
            size += self._pool.reserve_bytes // share
        return size

    def _fits_spare(self, share: int = 2) -> bool:
        """Tell whether the next spare file can begin a segment with the next record; see `opening_bytes`."""
        spare = self._pool.first
        return spare is not None and spare.size >= self.opening_bytes(share)

    def is_short(self, queued_bytes: int) -> bool:
        """Tell whether too little space is prepared, so that the committer must call `grow` before the next write.

        `queued_bytes` is the size of that write. This also stores the sizes that `grow` uses. If enough is prepared,
        it ends the cramped state. After a failed attempt to grow, the answer is False until `retry`.
        """
        head = self._head
        pool = self._pool
        if not self._may_grow or not pool.reserve_bytes or not head.number:
            return False
        self._write_bytes = queued_bytes or self._write_bytes
        self._segment_bytes = pool.segment_bytes
        next_bytes = self._next_bytes()
        half_reserve = pool.reserve_bytes // 2
        # Half of the reserve must remain after the next write, and at least the whole reserve must be prepared. With a
        # reserve of 2 MiB, a small write wants 2 MiB ahead, and a write of 5 MiB wants 6 MiB.
        self._wanted_end = head.offset + half_reserve + max(half_reserve, queued_bytes, next_bytes)
        if self._wanted_end > head.filled_to:
            segment_can_grow = head.filled_to < self._segment_bytes
            # Extend the current segment, or else create a spare file for the next one.
            if segment_can_grow or not pool:
                return True
            # A spare file exists. It must grow if the next record has to go there, and does not fit.
            needs_next_segment = head.offset + next_bytes > head.filled_to
            if needs_next_segment and not self._fits_spare():
                return True
        else:
            # Enough is prepared here. But a long segment, or one that the owner wants ended, may end at any time.
            may_end_early = head.filled_to > self._long_bytes or self.ending == head.number
            if may_end_early and not pool:
                return True  # its successor needs a spare file
        self.cramped = False
        self.holds_back = False
        return False

    def grow(self, policy: SyncPolicy) -> Sequence[Operation]:
        """Return operations that prepare more space. The space counts only when the committer calls `grown`.

        They extend the current segment if that is short of space and below its size limit. Otherwise they extend the
        next spare file, or create one if the pool is empty.
        """
        head = self._head
        pool = self._pool
        if head.filled_to < min(self._wanted_end, self._segment_bytes):
            # Grow by at least one step, so that such jobs are rare, but not beyond the size limit of a segment.
            end = max(self._wanted_end, head.filled_to + pool.fill_step_bytes)
            end = min(end, self._segment_bytes)
            self._growing = end
            return (preparation(policy, head, end, self._write_bytes),)
        if (first := pool.first) is not None:
            size = self.opening_bytes()
            self._growing = Spare(first.name, size)
            return (ZeroFill(first.name, first.size, size - first.size),)
        # The name is free: no segment has the number 0, and the pool is empty.
        spare = Spare(spare_name(0), pool.reserve_bytes, recycled=False)
        self._growing = spare
        return Create(spare.name), ZeroFill(spare.name, 0, spare.size)

    def grown(self) -> None:
        """Record the space that a finished job from `grow` has prepared, and end the cramped state.

        The job has extended a spare file, created one, or extended the current segment. After any other job, this
        does nothing.
        """
        growing = self._growing
        if growing is None:
            return
        # `grow` creates a spare only if the pool is empty. Otherwise it has extended the first one.
        if isinstance(growing, Spare) and self._pool:
            self._pool.resize_first(growing.size)
        elif isinstance(growing, Spare):
            self._pool.put(growing)
        else:
            self._head.filled_to = growing
        self._growing = None
        self.cramped = False
        self.holds_back = False

    def refused(self) -> bool:
        """Handle a job that found no disk space. Return whether that job came from `grow`.

        If it did, the log becomes cramped, and does not try to prepare space again until `retry`.
        """
        if self._growing is None:
            return False
        self._growing = None
        self._may_grow = False
        self.cramped = True
        return True

    def retry(self) -> None:
        """Try to prepare space again before the next job."""
        self._may_grow = True
