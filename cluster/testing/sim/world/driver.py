"""Runs the log's jobs as simulated events: one disk operation at a time, with a possible crash between any two.

It replaces the log's thread. A job starts shortly after something was submitted, and each of its operations
takes some time. After the last operation the node gets the results, and handles them in its next turn. So
completions and messages arrive in varying orders, as in a real process.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from cluster.testing.sim.world.devices import HeapDisk
from cluster.testing.sim.world.heap import EventHeap
from node.storage.snapshots import Done
from wal import AppendHandle, Job, JobRunner, SegmentIO
from wal.driver import OnComplete
from wal.faults.draws import Stream
from wal.faults.power_cut import PowerCut
from wal.operations import BARRIERS, Operation, Sync, SyncDir, Write

_SYNCS = (Sync, SyncDir)


class StorageObserver(Protocol):
    """Learns which records a log was given, and which of them are really synced."""

    def submitted(self, handle: AppendHandle) -> None:
        """The records of a handle were queued behind all earlier ones."""

    def synced(self, count: int) -> None:
        """The oldest `count` queued records are complete: synced, unless the driver `has_unsynced`."""

    def wrote(self) -> None:
        """A write has reached the cache; nothing of it is synced yet."""


@dataclass(slots=True)
class Unwatched:
    """A `StorageObserver` for a log that is not Raft's."""

    wrote: Callable[[], None]

    def submitted(self, handle: AppendHandle) -> None:
        """Do nothing."""

    def synced(self, count: int) -> None:
        """Do nothing."""


@dataclass(slots=True)
class DiskTimes:
    """Latencies in ns: of waking the thread, an operation, a sync (minimum, spread). `slow` is added."""

    wake: int = 10_000
    operation: int = 15_000
    sync_min: int = 200_000
    sync_spread: int = 600_000
    slow: int = 0


class HeapOperations:
    """Performs a snapshot's operations one by one, as events on the heap.

    In a process, a thread does this.
    """

    def __init__(self, io: SegmentIO, heap: EventHeap, times: DiskTimes, stream: Stream) -> None:
        """Perform operations over `io`. Every start of a node makes a new one."""
        self._io = io
        self._heap = heap
        self._times = times
        self._stream = stream
        self._queue: deque[tuple[Operation | None, Done | None]] = deque()
        self.disk: HeapDisk | None = None
        self._failure: OSError | None = None
        self._busy = False
        self._paused = False
        self._dead = False

    def run(self, operations: Sequence[Operation], done: Done | None) -> None:
        """See `node.storage.snapshots.OperationRunner.run`."""
        self._queue.extend((operation, None) for operation in operations)
        self._queue.append((None, done))
        self._wake()

    @property
    def busy(self) -> bool:
        """Whether operations wait or are under way."""
        return self._busy or bool(self._queue)

    def close(self) -> None:
        """End with the process. Queued operations are dropped."""
        self._dead = True

    def pause(self) -> None:
        """Freeze with the process."""
        self._paused = True

    def resume(self) -> None:
        """Continue."""
        self._paused = False
        self._wake()

    def _wake(self) -> None:
        if not self._busy and self._queue and not self._paused:
            self._busy = True
            delay = self._times.operation
            if isinstance(self._queue[0][0], _SYNCS):
                times = self._times
                delay += times.sync_min + self._stream.below(times.sync_spread) + times.slow
            if self.disk is not None and self.disk.is_on:
                self._heap.after(delay, self.disk.after, self._io, self._queue[0][0], self._perform)
            else:
                self._heap.after(delay, self._perform)

    def _perform(self) -> None:
        self._busy = False
        if self._dead or self._paused:
            return
        operation, done = self._queue.popleft()
        if operation is not None and self._failure is None:
            try:
                self._io.perform(operation)
            except OSError as error:
                self._failure = error
            except PowerCut:
                return  # the node ended during this operation
        if operation is None:
            failure, self._failure = self._failure, None
            if done is not None:
                done(failure)
        self._wake()


class HeapDriver:
    """Runs one committer as events on the heap. Every start of a node makes a new one."""

    def __init__(
        self,
        runner: JobRunner,
        on_complete: OnComplete,
        *,
        heap: EventHeap,
        times: DiskTimes,
        stream: Stream,
        observer: StorageObserver,
    ) -> None:
        """Take a committer. Nothing happens before the first submit."""
        self._runner = runner
        self._on_complete = on_complete
        self._heap = heap
        self._times = times
        self._stream = stream
        self._observer = observer
        self.has_unsynced = False
        """Whether a job has completed without a sync, and none has followed."""
        self.disk: HeapDisk | None = None
        self._has_waited = False
        """Whether `disk` has had its time for the next operation."""
        self._job: Job | None = None
        self._place = 0
        self._began = 0
        self._busy = False
        self._paused = False
        self._stalled = False
        self._dead = False

    def submit(self, submit: Callable[[], AppendHandle]) -> AppendHandle:
        """See `wal.driver.Driver.submit`."""
        handle = submit()
        self._observer.submitted(handle)
        self._wake()
        return handle

    def retry(self) -> None:
        """See `wal.driver.Driver.retry`."""
        self._runner.committer.retry()
        self._wake()

    def close(self) -> None:
        """See `wal.driver.Driver.close`. Queued jobs are dropped, because a simulated node crashes."""
        self._dead = True

    # ---- faults --------------------------------------------------------------------------

    def die(self) -> None:
        """End with the process. Of a write under way, a random part reaches the cache."""
        self._dead = True
        job = self._job
        if job is None or not job.operations:
            return
        operation = job.operations[self._place]
        if isinstance(operation, Write):
            block = b"".join(operation.buffers)[: self._stream.below(operation.size + 1)]
            self._runner.io.perform(Write(operation.name, operation.offset, (block,), len(block)))

    def pause(self) -> None:
        """Freeze with the process (SIGSTOP): no further operation is performed."""
        self._paused = True

    def resume(self) -> None:
        """Continue."""
        self._paused = False
        if self._stalled:
            self._stalled = False
            self._heap.after(self._times.wake, self._perform)

    # ---- the thread ----------------------------------------------------------------------

    def _wake(self) -> None:
        if not self._busy:
            self._busy = True
            self._heap.after(self._times.wake, self._perform)

    def _perform(self) -> None:
        """Perform the next operation, of the job under way or of the next one."""
        if self._dead:
            return
        if self._paused:
            self._stalled = True
            return
        if self._job is None:
            self._job = self._runner.committer.next_job(self._heap.now)
            self._place = 0
            self._began = self._heap.now
            if self._job is None:
                self._busy = False
                if (wake_at_ns := self._runner.committer.wake_at_ns or 0) > self._heap.now:
                    self._heap.after(wake_at_ns - self._heap.now, self._wake)
                return
        operations = self._job.operations
        if self.disk is not None and self.disk.is_on and not self._has_waited:
            self._has_waited = True
            self.disk.after(self._runner.io, operations[self._place], self._perform)
            return
        self._has_waited = False
        try:
            self._runner.io.perform(operations[self._place])
        except OSError as error:
            synced = isinstance(operations[self._place], BARRIERS)
            self._finish(self._job, (error, synced))
            return
        except PowerCut:
            return  # the node ended during this operation
        if isinstance(operations[self._place], Write):
            self._observer.wrote()
        self._place += 1
        if self._place == len(operations):
            self._finish(self._job, None)
            return
        self._heap.after(self._latency(operations[self._place]), self._perform)

    def _latency(self, operation: object) -> int:
        times = self._times
        if isinstance(operation, _SYNCS):
            return times.sync_min + self._stream.below(times.sync_spread + 1) + times.slow
        return times.operation

    def _finish(self, job: Job, failure: tuple[OSError, bool] | None) -> None:
        self._job = None
        runner = self._runner
        if failure is None:
            runner.count([job], job.syncs, self._heap.now - self._began)
            self.has_unsynced = job.end > max(job.durable, runner.committer.head.durable)
            self._observer.synced(job.frames)
        handles = runner.finish(job, failure)
        for handle in handles:
            handle.wake_waiter()
        self._heap.after(self._times.wake, self._perform)
        if handles:
            self._on_complete(handles)
