"""Turns queued records into a job: frames at the head of the log, and the operations that store them. No I/O.

Each frame gets its sequence number, its `durable_pos` and its position here. The head and the index of each
group move at once, before the job is performed.

A job never crosses a segment. If the next record does not fit, the job begins a new segment, and its first
frame is that segment's CHECKPOINT.

Terms: a frame is a record as it is stored in a segment file, and the "head" is the end of the log. A handle tells a
caller when its append is complete. A flush is a marker in the queue that writes nothing, but forces a sync. A
"buffered" log normally skips the sync. The "index" of a Raft group (`GroupLog`) says where its batches are stored.
"""

from collections.abc import Callable, Sequence
from typing import Final

from wal.errors import FrameError
from wal.frame import (
    FRAME_BYTES_MIN,
    Buffer,
    Fields,
    Kind,
    Record,
    frame_head,
    frame_size,
    padding_for,
)
from wal.gathering import first_group
from wal.group_log import GroupLog
from wal.job import AppendHandle, Head, Job
from wal.operations import Operation, Write
from wal.policy import SyncPolicy
from wal.pool import SparePool
from wal.preallocation import drop_behind, prepare_ahead, write_behind
from wal.record_queue import FLUSH, RecordQueue
from wal.reserve import Reserve
from wal.segment_chain import SegmentChain

_HARD_STATE: Final = int(Kind.HARD_STATE)
_SEAL: Final = int(Kind.SEAL)
_OWN: Final = frozenset({int(Kind.SEAL), int(Kind.OPEN)})
"""Kinds of the log's own records, which belong to no group."""
_FREEING: Final = frozenset({int(Kind.TRUNCATE), int(Kind.RELEASE)})
"""After a record of these kinds, the oldest segment may no longer be needed."""


class JobBuilder:
    """Builds the jobs of one log. The committer decides when."""

    def __init__(
        self,
        policy: SyncPolicy,
        head: Head,
        *,
        queue: RecordQueue,
        chain: SegmentChain,
        pool: SparePool,
        reserve: Reserve,
        groups: dict[int, GroupLog],
        make_group: Callable[[], GroupLog],
    ) -> None:
        """Take records from `queue`, and note them in `groups`. `make_group` creates the index of a new group."""
        self.segment_end = policy.segment_bytes
        """The offset up to which a job may write in the current segment. The committer sets it before each job."""
        self.handles: list[AppendHandle] = []
        """One for each record and flush of the job that is being built. If the building is interrupted, the
        committer finds them here and fails them."""
        self.bytes_copied = 0
        """Bytes of frames that only copied a batch."""
        self._head = head
        self._queue = queue
        self._chain = chain
        self._pool = pool
        self._reserve = reserve
        self._groups = groups
        self._make_group = make_group
        self._must_sync = False
        """Whether the job that is being built has a SEAL or a hard state, which even a buffered log syncs."""
        self._jobs_built = 0
        """Counts the jobs, to give each its number."""
        self.set_policy(policy)

    def set_policy(self, policy: SyncPolicy) -> None:
        """Build the next jobs with this policy. Its limits are computed once, not for each job."""
        self._policy = policy
        self._writes_max = policy.writes_per_sync
        self.job_bytes_max = policy.bytes_per_job

    def needs_new_segment(self) -> bool:
        """Tell whether the first queued record needs a new segment, because none exists or the record does not fit."""
        record, _, _ = self._queue.items[0]
        if record is FLUSH:
            return False
        head = self._head
        return not head.number or head.offset + frame_size(len(record.body)) > self.segment_end

    def build(self) -> Job:
        """Return the job that writes the records at the front of the queue, and syncs them if it must."""
        policy = self._policy
        head = self._head
        operations: list[Operation] = []
        buffers: list[Buffer] = []
        # First evict the pages that earlier jobs have made durable, if the policy asks for that.
        if policy.page_cache == "drop":
            operations += drop_behind(policy, head)
        start = head.offset
        durable = head.durable
        syncs = 0
        if self.needs_new_segment():
            start = 0
            durable, syncs = self._begin_segment(operations, buffers)

        # `head.offset - start` is the size of the new segment's checkpoint, or else 0.
        entries = self._take(buffers, head.offset - start)
        frames = len(self.handles)
        # Flushes that directly follow these records complete with this job, and force it to sync.
        flushes = self._queue.move_flushes(self.handles) if self._queue.items else 0
        assert self.handles, "a job carries at least one record"
        size = head.offset - start
        if size:
            # If the write goes beyond the allocated part of the file, first extend that part by one step.
            if head.offset > head.filled_to:
                fill_to = min(head.filled_to + self._pool.fill_step_bytes, self._pool.segment_bytes)
                operations += prepare_ahead(policy, head, fill_to, size)
            operations.append(Write(self._chain.sync.name, start, tuple(buffers), size))

        end = head.position
        if policy.commit == "buffered" and not flushes and not self._must_sync:
            # No sync is needed. At most, ask the kernel to start writing the dirty pages.
            operations += write_behind(policy, head, size)
        else:
            # With O_DSYNC the write is its own sync. A job that only flushes has no write.
            write_is_synced = policy.sync == "o_dsync" and size > 0
            if not write_is_synced:
                operations.append(self._chain.sync)
            durable = end
            syncs += 1
            head.dirty = 0
            self._must_sync = False

        self._jobs_built += 1
        number = self._jobs_built
        handles = tuple(self.handles)
        # Keyword arguments would double the time of this call.
        job = Job(tuple(operations), handles, end, frames, entries, size, number, durable, syncs)
        self.handles = []
        return job

    def build_exclusive(self, operations: Sequence[Operation], durable: int, syncs: int = 0) -> Job:
        """Return a job without records, which prepares or frees space while no other job is under way."""
        self._jobs_built += 1
        return Job(
            operations=tuple(operations),
            handles=(),
            end=self._head.position,
            frames=0,
            entries=0,
            bytes_written=0,
            number=self._jobs_built,
            durable=durable,
            syncs=syncs,
            alone=True,
        )

    def _begin_segment(self, operations: list[Operation], buffers: list[Buffer]) -> tuple[int, int]:
        """Add the operations and the checkpoint of a new segment to a job.

        Return the position up to which these operations make the log durable, and how many syncs they
        have: one if a buffered log has left the previous segment unsynced.
        """
        durable_before = self._head.durable
        segment = self._chain.begin_segment(self._policy)
        operations += segment.operations
        if segment.uses_spare and self._pool.reserve_bytes:
            # The segment begins in a spare file, whose allocated space is the log's reserve for a full disk. Limit this
            # job, so that it neither extends the file nor uses up that reserve.
            self.segment_end = self._reserve.opening_end()
        self._head.add_frame(segment.checkpoint.record(), buffers)
        # If the durable position advances, the operations sync the previous segment. The exception is the log's first
        # segment, where it jumps from 0 to the segment's start without a sync.
        syncs_previous = durable_before > 0 and segment.durable > durable_before
        return segment.durable, int(syncs_previous)

    def _take(self, buffers: list[Buffer], write_bytes: int) -> int:
        """Move records from the front of the queue into `buffers` as frames. Return how many entries they add.

        This stops at a flush, at the end of the segment, or at the job's limit of records or bytes. `write_bytes` is
        the size of what `buffers` holds already (the checkpoint of a new segment), which counts towards the limit.

        The loop does the work of `Head.add_frame` inline, because a call per record costs 2 % of the log's time.
        """
        head = self._head
        handles = self.handles
        items = self._queue.items
        records_max = self._policy.job_records_max
        # If the policy limits the user's writes per sync, that limit decides the number of records.
        if self._writes_max:
            records_max, _ = first_group(items, self._writes_max)
        start = head.offset
        # The write begins `write_bytes` before `start`, and the job's limit of bytes counts from there.
        end_max = min(self.segment_end, start - write_bytes + self.job_bytes_max)
        # A position has the segment's number in its high 32 bits, and the offset in its low ones.
        segment_start = head.number << 32
        sequence = head.sequence
        offset = start
        entries = 0
        while items:
            record, fields, handle = items[0]
            if record is FLUSH:
                break
            kind, _, _, _, _, body_bytes = fields
            padded_length = frame_size(body_bytes)
            # The first record ignores the limits: if it is oversized, it has a segment of its own.
            if handles and (len(handles) >= records_max or offset + padded_length > end_max):
                break
            items.popleft()
            handles.append(handle)
            position = segment_start + offset
            handle.positions.append(position)
            # SEAL and OPEN are the log's own records. Every other queued record belongs to a Raft group.
            if kind not in _OWN:
                entries += self._index_record(record, fields, handle, position)
            elif kind == _SEAL:
                self._must_sync = True
                # The queue counts a SEAL as a reason to write at once, and this one has left the queue.
                self._queue.urgent -= 1
            length = FRAME_BYTES_MIN + body_bytes
            buffers.append(frame_head(head.uid, sequence, head.durable, length, record.header))
            if body_bytes:
                buffers.append(record.body)
            if padded_length != length:
                buffers.append(padding_for(length))
            sequence += 1
            offset += padded_length
        head.sequence = sequence
        head.offset = offset
        self._queue.unbuilt_bytes -= offset - start
        return entries

    def _index_record(
        self, record: Record, fields: Fields, handle: AppendHandle, position: int
    ) -> int:
        """Note a record and its position in the index of its group. Return how many entries it adds.

        A copy of a batch, a truncation or a release may leave the oldest segment unneeded, so the committer is told
        to check that. A hard state makes the job sync, even in a buffered log.
        """
        kind, group, _, _, _, body_bytes = fields
        log = self._groups.get(group)
        if log is None:
            log = self._make_group()
            self._groups[group] = log
        try:
            new_entries = log.take(fields, record.body, position)
        except FrameError as error:  # `RecordQueue.add` should have refused it
            raise AssertionError(f"group {group}: {error}") from error
        if handle.again:
            assert not new_entries, "only a live batch is copied"
            self.bytes_copied += frame_size(body_bytes)
            self._chain.needs_space_check = True
        elif kind in _FREEING:
            self._chain.needs_space_check = True
        elif kind == _HARD_STATE:
            self._must_sync = True
        return new_entries
