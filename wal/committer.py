"""Group commit as a state machine: what to write next, and what a finished job means. No I/O.

Theory of operation
-------------------
`submit` queues records. `next_job` takes what has queued up, gives every frame its sequence
number, its `durable_pos` and its place, and returns the operations that make it durable. `done`
completes the handles of a job, and of those before it. While one job syncs, the next one gathers:
natural batching, no timer. One job is outstanding at a time, or with the driver "pipeline" a few,
of which one sync completes all that were written before it.

A policy may let a group gather for a while although the disk is idle. Then `next_job` is told the
time, returns None until the group is due, and `wake_at_ns` says when to ask again; without a time a
group is always due. `flush` and `seal` end the waiting.

A buffered log completes what is written and not synced. Then `head.durable` stays behind, and with
it the `durable_pos` of the frames: recovery never takes for corruption what was never promised. It
syncs where the chain of segments relies on it: before a segment begins, before one is given back, at
a flush, at a clean stop. It also syncs hard states, so that no node votes twice in a term.

Who performs the operations is not this file's business: a thread in a process, the caller, or
the event heap of the simulator, which may crash between any two of them (`wal.driver`).

A job never crosses a segment. A job that finds no room rolls: its first frame is the CHECKPOINT
of a new segment, so everything before is durable when a segment begins.

A live batch may be queued once more (`submit_again`): the copy only moves its place towards the
head, so that older segments are needed no more. As nothing is given back before all that was
written is durable, a crash finds the batch at its old place or at the new one.

Not thread-safe: drivers hold a lock around every call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from itertools import chain
from typing import Final

from wal.bounds import Bounds, bounds_after, bounds_of_copy, check_whole_batches, checked_records
from wal.errors import (
    ClosedLogError,
    DiskFullError,
    FrameError,
    PoisonedLogError,
    RecordTooLargeError,
    WalError,
    is_no_space,
    what_to_check,
)
from wal.frame import (
    FRAME_BYTES_MIN,
    Buffer,
    Fields,
    Kind,
    Record,
    RecordHeader,
    fields_of,
    frame_head,
    frame_size,
    padding_for,
    record_of,
)
from wal.gathering import first_group, is_full
from wal.group_log import GroupLog
from wal.job import AppendHandle, Head, Job
from wal.operations import Create, Operation, Rename, Sync, SyncDir, Write
from wal.policy import SyncPolicy
from wal.pool import SparePool
from wal.preallocation import drop_behind, drop_rest, prepare_ahead, write_behind
from wal.reserve import Queue, Queued, Reserve
from wal.segment import LogIdentity, SegmentCheckpoint, position_at, segment_name

RECORD_BYTES_MAX = 1 << 30
"""With it, every offset in a segment of at most 2 GiB plus one oversized record fits into 32 bits."""

NODE_REMEDY: Final = "start the node again"

_BATCH: Final = int(Kind.BATCH)
_TRUNCATE: Final = int(Kind.TRUNCATE)
_RELEASE: Final = int(Kind.RELEASE)
_HARD_STATE: Final = int(Kind.HARD_STATE)
_SEAL: Final = int(Kind.SEAL)
_OWN: Final = frozenset({int(Kind.SEAL), int(Kind.OPEN)})
"""Kinds of the log's own records, which belong to no group."""
_FREEING: Final = frozenset({_TRUNCATE, _RELEASE})
"""After a record of these kinds, the oldest segment may no longer be needed."""
_INDEXED: Final = _FREEING | {_BATCH}
"""Kinds that change the first or the last index of a group."""
_FLUSH: Final = Record(b"")
"""Represents a flush in the queue. It has no record, but a place in the order."""
_NO_FIELDS: Final = (0, 0, 0, 0, 0, 0)
JOBS_MAX: Final = 8
"""Jobs that a pipeline may have at once. While one sync runs (100 µs), about so many 4 KiB are written."""


def _new_records_of(group: int, items: Iterable[Queued]) -> list[Fields]:
    """Return the fields of a group's queued records, without copies."""
    found = []
    for _, fields, handle in items:
        _, owner, _, _, _, _ = fields
        if owner == group and not handle.again:
            found.append(fields)
    return found


# ---- the machine -----------------------------------------------------------------------------


class CommitterState(Enum):
    """RUNNING. FULL: a job waits for space. POISONED: nothing more becomes durable, after an error."""

    RUNNING = "running"
    FULL = "full"
    POISONED = "poisoned"


class Committer:
    """The write path of one log. See the module text."""

    def __init__(
        self,
        policy: SyncPolicy,
        identity: LogIdentity,
        head: Head,
        groups: dict[int, GroupLog],
        draw_uid: Callable[[], int],
        *,
        segment_sizes: Mapping[int, int] | None = None,
        make_group: Callable[[], GroupLog] = GroupLog,
        remedy: str = NODE_REMEDY,
    ) -> None:
        """Continue at `head`; `draw_uid` returns a fresh random u64 per segment use."""
        self.state = CommitterState.RUNNING
        self.head = head
        self.written = head.durable
        """Position behind the last completed job. In a buffered log it is ahead of `head.durable`."""
        self.groups = groups
        self.make_group = make_group
        self.remedy = remedy
        """What the error of a poisoned log advises."""
        self.pool = SparePool(policy)
        self.policy = policy
        self._was_buffered = False
        self._adopt(policy)
        self._segment_end = policy.segment_bytes
        """The maximum for the current segment, as the last job used it."""
        self.queued_bytes = 0
        """Bytes of frames that were submitted and are not complete."""
        self.wake_at_ns: int | None = None
        """Call `next_job` again at this time, even if nothing has happened. Until then a group gathers."""
        self.identity = identity
        self.segment_sizes = dict(segment_sizes or {})
        """Bytes of each older segment that can be overwritten in place when it is a spare file."""
        self._draw_uid = draw_uid
        self._queue: Queue = deque()
        self.reserve = Reserve(head, self.pool, self._queue, groups)
        self._bounds = {
            group: (log.released_index, log.last_index + 1) for group, log in groups.items()
        }
        """Group → (released index, next index) after all submitted records. `groups` follows later."""
        self.segments_released = 0
        self.segments_recycled = 0
        """Segments that reused a spare file."""
        self.bytes_copied = 0
        """Bytes of frames that only copied a batch."""
        self._gathered: list[AppendHandle] = []
        """One per record of the job that is being built."""
        self._outstanding: deque[Job] = deque()
        self._kept: Job | None = None
        self._unbuilt_bytes = 0
        """Bytes of frames in the queue, without the records that are in a job."""
        self._must_sync = False
        """Whether the job that is being built has a SEAL or a hard state."""
        self._urgent = 0
        """Flushes and seals in the queue. With one of them, nothing waits for a larger group."""
        self._jobs = 0
        self._sync = Sync(segment_name(head.number))
        """Of the current segment, so that both are created only once."""
        self._may_retire = True
        self._retired_last = False
        self._refusal: WalError | None = None

    def _adopt(self, policy: SyncPolicy) -> None:
        self.policy = self.pool.policy = policy
        self._writes_max, self._bytes_max = policy.writes_per_sync, policy.bytes_per_job
        self._jobs_max = JOBS_MAX if policy.driver == "pipeline" and self._writes_max != 1 else 1
        self._was_buffered |= policy.commit == "buffered"

    def change_policy(self, policy: SyncPolicy) -> AppendHandle:
        """Build the next jobs with another policy, which differs only in `LIVE_FIELDS`. Return a `flush`."""
        handle = self.flush()
        self._adopt(policy)
        self.wake_at_ns = None
        return handle

    def submit(self, records: Sequence[Record], context: object = None) -> AppendHandle:
        """Queue records to be written in order. The handle completes when all are durable.

        Raises RecordTooLargeError, DiskFullError (the queue is limited), PoisonedLogError,
        ClosedLogError. Records that a recovery would refuse raise TypeError or ValueError.
        """
        handle = AppendHandle(checked_records(records), context)
        if self.queued_bytes:
            self._check_room(handle.size)
        return self._accept(handle, bounds_after)

    def submit_again(self, records: Sequence[Record], context: object = None) -> AppendHandle:
        """Queue copies of live batches.

        When a copy is durable, it replaces the original. Raises as `submit` does, also for a
        batch that a queued record truncates or releases.
        """
        handle = AppendHandle(checked_records(records), context, again=True)
        if self.queued_bytes:
            self._check_room(handle.size)
        return self._accept(handle, bounds_of_copy)

    def insist(self, records: Sequence[Record], context: object) -> AppendHandle:
        """Queue records even if the queue is full: only for records that this package has made."""
        return self._accept(AppendHandle(records, context), bounds_after)

    def next_index(self, group: int) -> int:
        """Return the index at which the next batch of a group must begin."""
        _, following = self._bounds.get(group, (0, 1))
        return following

    def withdraw(self, error: WalError) -> list[AppendHandle]:
        """Fail the queued batches and flushes of a full log, and return their handles.

        No byte of them was written. This is only for a log that appends each batch alone, and whose
        other records concern written batches.
        """
        if self.state is not CommitterState.FULL:
            return []
        victims, queued = [], list(self._queue)
        self._queue.clear()
        for item in reversed(queued):
            record, (kind, group, _, _, index, _), handle = item
            if kind == _BATCH:
                released, _ = self._bounds[group]
                self._bounds[group] = released, index
            elif record is _FLUSH:
                self._urgent -= 1
            else:
                self._queue.appendleft(item)
                continue
            self.queued_bytes -= handle.size
            self._unbuilt_bytes -= handle.size
            handle.error = error
            victims.append(handle)
        return victims

    def _check_room(self, size: int) -> None:
        if self.queued_bytes + size > self.policy.queue_bytes_max:
            raise self._refusal_now() or DiskFullError(
                f"{self.queued_bytes} bytes are already waiting for the disk; free space or wait"
            )

    def _accept(self, handle: AppendHandle, bounds_behind: Bounds) -> AppendHandle:
        if self._refusal is not None and (refusal := self._refusal_now()) is not None:
            raise refusal
        assert handle.records, "an append needs at least one record"
        if handle.size > RECORD_BYTES_MAX:  # one of them may be
            longest = max(len(record.body) for record in handle.records)
            if longest > RECORD_BYTES_MAX:
                raise RecordTooLargeError(
                    f"the record has {longest} bytes; the limit is {RECORD_BYTES_MAX}"
                )
        self._enqueue(handle, bounds_behind)
        return handle

    def seal(self, context: object) -> AppendHandle:
        """Queue a SEAL. No record is accepted after it."""
        handle = self.insist([record_of(RecordHeader(Kind.SEAL))], context)
        self._urgent += 1
        self._refusal = ClosedLogError("the log is being closed")
        return handle

    def finish(self, context: object) -> AppendHandle:
        """As `seal`, but with a flush instead of the record."""
        handle = self.flush(context)
        self._refusal = ClosedLogError("the log is being closed")
        return handle

    def flush(self, context: object = None) -> AppendHandle:
        """Return a handle that completes when everything submitted so far is durable.

        Nothing waits for a larger group any more, and a buffered log syncs. Raises as `submit` does.
        """
        if (refusal := self._refusal_now()) is not None:
            raise refusal
        handle = AppendHandle((), context)
        self._queue += [(_FLUSH, _NO_FIELDS, handle)]  # not a call: see `_enqueue`
        self._urgent += 1
        return handle

    def next_job(self, now_ns: int | None = None) -> Job | None:
        """Return the next job, or None: enough jobs are under way, nothing is due, or there is no space."""
        under_way = self._outstanding
        if not self._queue and not self._may_retire and self._kept is None:
            return None  # this is the usual case after a job of a caller that waits for each write
        if self.state is not CommitterState.RUNNING:
            return None
        if under_way and (len(under_way) >= self._jobs_max or under_way[-1].alone):
            return None
        if self._kept is not None:
            job, self._kept = self._kept, None
            under_way.append(job)
            return job
        found: Job | None = None
        retired_last = self._retired_last
        if self._may_retire and not under_way:
            # Release one segment at a time, with appends in between, so that many releases do not delay
            # them.
            appends_next = retired_last and self._queue and not self.reserve.cramped
            found = None if appends_next else self._retirement()
            self._retired_last = found is not None
        reserve = self.reserve
        if found is None and reserve.is_short(min(self._unbuilt_bytes, self._bytes_max)):
            if under_way:
                return None  # a file grows alone
            found = self._job([*reserve.grow(self.policy)], self.head.durable, alone=True)
            self._retired_last = retired_last  # the appends have not had their turn yet
        if found is None and self._queue and (not self.policy.gather_us or self._is_due(now_ns)):
            if reserve.cramped and not reserve.admit(self._unbuilt_bytes):
                self.state = CommitterState.FULL
                return None
            self._segment_end = reserve.segment_end()  # once per job, because it may change
            if under_way and self._rolls():
                return None  # a segment ends durable
            found = self._build()
        if found is not None:
            under_way.append(found)
        return found

    def done(self, job: Job) -> list[AppendHandle]:
        """All operations of a job succeeded, and so all jobs before it.

        Return the handles that completed.
        """
        assert job in self._outstanding, "only an outstanding job is done"
        head = self.head
        self.reserve.grown()
        self._may_retire |= 2 * self.reserve.ahead < self.pool.reserve_bytes  # as in `retry`
        finished = [self._outstanding.popleft()]
        while finished[-1] is not job:
            finished.append(self._outstanding.popleft())
        for each in finished:
            head.durable = max(head.durable, each.durable)
        self.written = job.end
        completed = []
        for each in finished:
            synced = each.end <= head.durable
            for handle in each.handles:
                handle.remaining -= 1
                if handle.remaining == 0:
                    handle.synced = synced
                    completed.append(handle)
                    self.queued_bytes -= handle.size
        return completed

    def failed(self, job: Job, error: OSError, *, synced: bool) -> list[AppendHandle]:
        """An operation failed. Return the handles that will never complete.

        If there was no space, and the operation was not a sync, the job is kept and the state is FULL,
        until `retry`. Any other error poisons the log. `synced`: whether the failed operation is one of
        `BARRIERS`.
        """
        assert job in self._outstanding, "only an outstanding job fails"
        if is_no_space(error) and not synced:
            if self.reserve.refused():
                self._outstanding.pop()
                return []
            self._kept = self._outstanding.pop()
            assert self._kept is job, "jobs are written in order"
            self.state = CommitterState.FULL
            return []
        return self.poison(error.strerror or str(error), suspect=what_to_check(error))

    def poison(self, reason: str, *, suspect: str = "the disk") -> list[AppendHandle]:
        """Close the log in any state. Return the handles that will never complete."""
        self.state = CommitterState.POISONED
        return self._refuse(
            PoisonedLogError(
                f"{segment_name(self.head.number)}: {reason}; pending writes are not"
                f" acknowledged; check {suspect}, then {self.remedy}"
            )
        )

    def close(self) -> list[AppendHandle]:
        """Close the log after its driver has ended. Return the handles that will never complete."""
        if self.state is CommitterState.POISONED and self._refusal is not None:
            return self._refuse(self._refusal)
        return self._refuse(ClosedLogError("the log was closed before this write was durable"))

    @property
    def has_job(self) -> bool:
        """Whether a job is under way."""
        return bool(self._outstanding)

    @property
    def is_idle(self) -> bool:
        """Whether no work is queued or under way that could still be done."""
        running = self.state is CommitterState.RUNNING
        return not self._outstanding and not (running and self._queue)

    def retry(self) -> None:
        """Try to prepare space, and the kept job, again, because there may be space now."""
        if self.state is CommitterState.FULL:
            self.state = CommitterState.RUNNING
        self.reserve.retry()
        self._may_retire = True  # so that `next_job` looks at the space although nothing is queued

    # ---- taking in and refusing ----------------------------------------------------------

    def _refusal_now(self) -> WalError | None:
        """Return the reason why the log accepts nothing.

        Each call makes a new error, with its own traceback.
        """
        return None if self._refusal is None else type(self._refusal)(str(self._refusal))

    def _enqueue(self, handle: AppendHandle, bounds_behind: Bounds) -> None:
        """Queue the records of a handle: all, or none if one is wrong."""
        bounds: dict[int, tuple[int, int]] = {}
        taken: list[Queued] = []
        queued: dict[int, list[Fields]] = {}
        again = handle.again
        for record in handle.records:
            fields = fields_of(record.header)
            kind, group, count, _, index, size = fields
            if size != len(record.body):
                raise ValueError(
                    f"a header declares {size} bytes, but its body has {len(record.body)}"
                )
            if again or kind in _INDEXED:
                released, following = bounds.get(group) or self._bounds.get(group, (0, 1))
                if kind == _BATCH and index == following and count and not again:
                    bounds[group] = released, following + count  # as `bounds_after` says
                else:
                    bounds[group] = bounds_behind(fields, released, following)
                    if not again or group not in queued:  # a copy changes no batch
                        queued[group] = _new_records_of(group, chain(self._queue, taken))
                    live, log = range(released + 1, following), self.groups.get(group) or GroupLog()
                    check_whole_batches(fields, live, queued[group], log)
            taken.append((record, fields, handle))
        # No calls from here on: CPython raises KeyboardInterrupt only at a call or in a loop.
        self._queue += taken
        self._bounds |= bounds
        self.queued_bytes += handle.size
        self._unbuilt_bytes += handle.size

    def _refuse(self, error: WalError) -> list[AppendHandle]:
        """Drop what is queued, and refuse new records."""
        self._refusal = error
        jobs = [*self._outstanding, *([self._kept] if self._kept is not None else [])]
        waiting = [handle for job in jobs for handle in job.handles]
        waiting += [*self._gathered, *(handle for _, _, handle in self._queue)]
        self._queue.clear()
        self._gathered.clear()
        self._outstanding.clear()
        self._kept = None
        victims = list(dict.fromkeys(waiting))
        for handle in victims:
            handle.error = error
        return victims

    # ---- building a job ------------------------------------------------------------------

    def _is_due(self, now_ns: int | None) -> bool:
        """Tell whether to write the queue now. If not, set `wake_at_ns`."""
        policy, size = self.policy, self._unbuilt_bytes
        if now_ns is not None and not (self._urgent or is_full(policy, self._queue, size)):
            if self.wake_at_ns is None:
                self.wake_at_ns = now_ns + policy.gather_us * 1_000
            if now_ns < self.wake_at_ns:
                return False
        self.wake_at_ns = None
        return True

    def _rolls(self) -> bool:
        """Tell whether the next record begins a new segment."""
        record, _, _ = self._queue[0]
        if record is _FLUSH:
            return False
        head, wanted = self.head, frame_size(len(record.body))
        return not head.number or head.offset + wanted > self._segment_end

    def _build(self) -> Job:
        policy, head = self.policy, self.head
        operations: list[Operation] = []
        buffers: list[Buffer] = []
        if policy.page_cache == "drop":
            operations += drop_behind(policy, head)
        begins = self._rolls()
        before = head.durable
        durable = self._begin_segment(operations, buffers) if begins else before
        syncs = int(0 < before < durable)  # of the segment before, which was buffered
        start = 0 if begins else head.offset
        entries = self._take(buffers, head.offset - start)
        flushes = self._take_flushes() if self._queue else 0
        assert self._gathered, "a job carries at least one record"
        size = head.offset - start
        if size:
            if head.offset > head.filled_to:
                end = min(head.filled_to + self.pool.fill_step_bytes, self.pool.segment_bytes)
                operations += prepare_ahead(policy, head, end, size)
            operations.append(Write(self._sync.name, start, tuple(buffers), size))
        if policy.commit == "buffered" and not flushes and not self._must_sync:
            operations += write_behind(policy, head, size)
            return self._job(operations, durable, entries, size, syncs)
        head.dirty, self._must_sync = 0, False
        is_synced = policy.sync == "o_dsync" and size > 0
        if not is_synced:
            operations.append(self._sync)
        return self._job(operations, head.position, entries, size, syncs + 1, flushes=flushes)

    def _take(self, buffers: list[Buffer], size: int) -> int:
        """Frame the queued records at the head, up to a flush or a limit. Return the number of entries.

        `size`: bytes of the write so far. This runs once per record, and one function call fewer saves 2
        %.
        """
        head, handles, queue = self.head, self._gathered, self._queue
        records_max, bytes_max = self.policy.job_records_max, self._bytes_max
        if self._writes_max:
            records_max, _ = first_group(queue, self._writes_max)
        uid, durable, base = head.uid, head.durable, head.number << 32
        sequence, offset = head.sequence, head.offset
        before, entries, segment_end = offset, 0, self._segment_end
        while queue:
            record, fields, handle = queue[0]
            if record is _FLUSH:
                break
            kind, _, _, _, _, body_bytes = fields
            wanted = frame_size(body_bytes)
            # The first record fits, or gets a new segment of its own size.
            if handles and (
                len(handles) >= records_max
                or size + wanted > bytes_max
                or offset + wanted > segment_end
            ):
                break
            queue.popleft()
            handles.append(handle)
            handle.positions.append(base + offset)
            if kind not in _OWN:
                entries += self._follow(record, fields, handle, base + offset)
            elif kind == _SEAL:
                self._must_sync = True
                self._urgent -= 1
            length = FRAME_BYTES_MIN + body_bytes
            buffers.append(frame_head(uid, sequence, durable, length, record.header))
            if body_bytes:
                buffers.append(record.body)
            if wanted != length:
                buffers.append(padding_for(length))
            sequence += 1
            offset += wanted
            size += wanted
        head.sequence, head.offset = sequence, offset
        self._unbuilt_bytes -= offset - before
        return entries

    def _take_flushes(self) -> int:
        """Remove the flushes at the front of the queue; return how many."""
        flushes, queue = 0, self._queue
        while queue:
            record, _, handle = queue[0]
            if record is not _FLUSH:
                break
            self._gathered.append(handle)
            queue.popleft()
            flushes += 1
        self._urgent -= flushes
        return flushes

    def _follow(self, record: Record, fields: Fields, handle: AppendHandle, position: int) -> int:
        """Update a group's log for a record that is about to be framed.

        Return the number of its new entries.
        """
        kind, group, _, _, _, body_bytes = fields
        log = self.groups.get(group)
        if log is None:
            log = self.groups[group] = self.make_group()
        try:
            fresh = log.take(fields, record.body, position)
        except FrameError as error:  # `_enqueue` should have refused it
            raise AssertionError(f"group {group}: {error}") from error
        if handle.again:
            assert not fresh, "a copy is of a batch that lives"
            self.bytes_copied += frame_size(body_bytes)
            self._may_retire = True
        elif kind in _FREEING:
            self._may_retire = True
        elif kind == _HARD_STATE:
            self._must_sync = True
        return fresh

    def _job(
        self,
        operations: list[Operation],
        durable: int,
        entries: int = 0,
        size: int = 0,
        syncs: int = 0,
        *,
        flushes: int = 0,
        alone: bool = False,
    ) -> Job:
        """Create a job from the gathered records. Positional arguments halve the time."""
        self._jobs += 1
        handles, self._gathered = tuple(self._gathered), []
        end = self.head.position
        frames = len(handles) - flushes
        return Job(
            tuple(operations), handles, end, frames, entries, size, self._jobs, durable, syncs, alone
        )  # fmt: skip

    def _begin_segment(self, operations: list[Operation], buffers: list[Buffer]) -> int:
        """Begin a new segment. Return the position up to which the log is durable when that is done."""
        head = self.head
        previous, previous_end = head.number, head.position
        if previous:
            if head.durable != previous_end:
                assert self._was_buffered, "a segment ends durable"
                operations.append(self._sync)
            operations += drop_rest(self.policy, head)
            self.segment_sizes[previous] = head.filled_to
        number = head.number + 1
        spare = self.pool.take()
        name = segment_name(number)
        operations.append(Create(name) if spare is None else Rename(spare.name, name))
        operations.append(SyncDir())
        self._sync = Sync(name)
        head.number, head.offset, head.uid = number, 0, self._draw_uid()
        head.dropped_to = head.dirty = 0
        self._may_retire = True
        head.filled_to = spare.size if spare is not None else 0
        if spare is not None and self.pool.reserve_bytes:
            self._segment_end = self.reserve.opening_end()
        recycled = spare is not None and spare.recycled
        self.segments_recycled += recycled
        if previous == 0:
            previous_end = 0
            head.oldest = number
            head.durable = position_at(number, 0)
        groups = tuple(log.checkpoint(group) for group, log in sorted(self.groups.items()))
        checkpoint = SegmentCheckpoint(
            self.identity, number, previous, previous_end, recycled, groups
        )
        head.add_frame(checkpoint.record(), buffers)
        return max(head.durable, previous_end)

    # ---- releasing segments --------------------------------------------------------------

    def _retirement(self) -> Job | None:
        """Return a job that releases the oldest segment, if no group needs it.

        One at a time, and each is durable before the next. So after a crash the remaining segments are
        consecutive. The records that made it unnecessary are durable before.
        """
        head = self.head
        if (excess := self.pool.excess(self.reserve.opening_bytes())) is not None:
            return self._job([excess], durable=head.durable, alone=True)
        if head.oldest >= head.number:
            self._may_retire = False  # until a segment begins
            return None
        for log in self.groups.values():
            if head.oldest in log.segments:
                self._may_retire = False
                return None
        if head.durable != head.position:
            assert self._was_buffered, "nothing is under way"
            head.dirty = 0
            sync: list[Operation] = [self._sync]
            return self._job(sync, durable=head.position, syncs=1, alone=True)
        size = self.segment_sizes.pop(head.oldest, 0)
        operations: list[Operation] = [self.pool.retire(head.oldest, size), SyncDir()]
        head.oldest += 1
        self.segments_released += 1
        return self._job(operations, durable=head.durable, alone=True)
