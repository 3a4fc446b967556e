"""A driver with two threads: one writes the next jobs while the other one syncs, as in BookKeeper.

Theory of operation
-------------------
The writer takes jobs in order and writes them. The syncer takes the newest written job, called the marker,
and syncs once. This completes all jobs up to the marker. Jobs that are written during the sync wait for the
next one. So a write never waits for a sync, and a sync covers everything that was written before it began.

The committer allows `wal.committer.JOBS_MAX` jobs at a time. It begins or releases a segment only when no job
is under way, so the two threads never need two files.

Whether this is faster depends on the file system: ext4 lets a write wait while the same pages are being
written to the disk (docs/reference/performance.md).

A job is a list of disk operations from the committer, typically a write and a sync. A handle tells a caller when its
append is complete. After an error the log is "poisoned": it fails all unfinished handles and refuses further writes.
"""

import threading
from collections import deque
from collections.abc import Callable
from sys import is_finalizing
from typing import NamedTuple

from wal.committer import CommitterState
from wal.common.mutex import Mutex
from wal.driver import Failure, JobRunner, OnComplete, take_over
from wal.job import AppendHandle, Job
from wal.operations import Operation, Sync
from wal.shutdown import settle_at_exit


class _Written(NamedTuple):
    """A job that is written, and waits for the syncing thread."""

    job: Job
    sync: Sync | None
    """Its last operation; None if it needs no sync."""
    started_ns: int


def split_sync(job: Job) -> tuple[tuple[Operation, ...], Sync | None]:
    """Split a job into the writes and the sync at its end, if it has one."""
    last = job.operations[-1]
    if isinstance(last, Sync):
        return job.operations[:-1], last
    return job.operations, None


class PipelineDriver:
    """One thread that writes and one that syncs. Handles complete on the second."""

    def __init__(self, runner: JobRunner, on_complete: OnComplete) -> None:
        """Start both threads. `on_complete` is called on the syncing one, and rarely on the other."""
        self._runner = runner
        self._on_complete = on_complete
        self._lock = Mutex()
        self._condition = threading.Condition(self._lock)
        self._written: deque[_Written] = deque()
        """The jobs that are written and wait for the syncing thread, oldest first; at most `JOBS_MAX`."""
        self._closing = False
        self._is_sleeping = False
        """Whether the writing thread has found no job under way or due, and no call has woken it since."""
        self._ended = False
        """Whether the writing thread has ended."""
        self._threads = [
            threading.Thread(target=self._guarded, args=(work,), name=name, daemon=True)
            for name, work in (("wal", self._write), ("wal-sync", self._sync))
        ]
        for thread in self._threads:
            thread.start()
        # When Python exits, give the threads a moment to finish their work.
        settle_at_exit(self)

    def submit(self, submit: Callable[[], AppendHandle]) -> AppendHandle:
        """Call `submit`, which queues records, under the lock, and wake the writer. This does not wait for the disk."""
        if is_finalizing():
            # Python is exiting and has stopped the threads, so the caller does the work.
            return take_over(self._runner, self._on_complete, self._lock).submit(submit)
        # Take the lock directly, because a Ctrl-C inside `Condition.__enter__` could leave it locked.
        with self._lock:
            handle = submit()
            self._is_sleeping = False
            self._condition.notify_all()
        return handle

    def retry(self) -> None:
        """Let the writing thread try again the job that found no disk space."""
        if is_finalizing():
            # Python is exiting and has stopped the threads, so the caller does the work.
            take_over(self._runner, self._on_complete, self._lock).retry()
            return
        with self._condition:
            self._runner.committer.retry()
            self._is_sleeping = False
            self._condition.notify_all()

    def close(self) -> None:
        """Let both threads write and sync what they still can, wait until they end, and close the segment file."""
        if is_finalizing():
            # Python is exiting and has stopped the threads, so the caller does the work.
            take_over(self._runner, self._on_complete, self._lock).close()
            return
        with self._condition:
            self._closing = True
            self._condition.notify_all()
        for thread in self._threads:
            thread.join()
        self._runner.io.close()

    def is_settled(self) -> bool:
        """See `wal.shutdown.Writer`."""
        with self._lock:
            return self._is_sleeping or self._ended

    def _guarded(self, work: Callable[[], None]) -> None:
        """Run one of the threads. If it fails, poison the log, and end the other thread too."""
        try:
            work()
        except BaseException as error:
            # A bug, here or in `on_complete`. No caller may wait for a thread that has ended.
            with self._condition:
                victims = self._runner.committer.poison(f"the log's thread failed: {error!r}")
                self._ended = True
                self._condition.notify_all()
            self._report(victims)
            raise

    def _report(self, handles: list[AppendHandle]) -> None:
        """Tell the waiting threads and the owner that these handles have completed or failed."""
        for handle in handles:
            handle.wake_waiter()
        if handles:
            self._on_complete(handles)

    # ---- the writing thread --------------------------------------------------------------

    def _write(self) -> None:
        """Run the writing thread: perform each job except for its final sync, and pass it to the syncing thread."""
        runner = self._runner
        while (job := self._await_job()) is not None:
            started_ns = runner.clock()
            operations, sync = split_sync(job)
            # Both calls return None on success, so the second runs only if the writes have succeeded.
            failure = runner.perform_each(operations) or self._open_for(sync)
            victims: list[AppendHandle] = []
            with self._condition:
                if runner.committer.state is CommitterState.POISONED:
                    continue  # a sync has failed meanwhile, which has failed this job too
                if failure is None:
                    self._written.append(_Written(job, sync, started_ns))
                else:
                    victims = runner.finish(job, failure)
                self._condition.notify_all()
            self._report(victims)

    def _open_for(self, sync: Sync | None) -> Failure | None:
        """Open the file that the syncing thread will sync, because only the writing thread may open files.

        Usually the job's write has opened it already, but a flush writes nothing. Return None, or the failure.
        """
        try:
            if sync is not None:
                self._runner.io.open_for(sync)
        except OSError as error:
            return error, True  # counts as a failed sync, which poisons the log
        return None

    def _await_job(self) -> Job | None:
        """Sleep until the committer has a job, and return it. Return None when the log closes and is idle."""
        runner = self._runner
        with self._condition:
            while True:
                # A closing log passes None, so that the committer does not wait for more records.
                now_ns = None if self._closing else runner.clock()
                job = runner.committer.next_job(now_ns)
                # `has_job` is true while any job is being written or synced. The exit handler (`wal.shutdown`) waits
                # until `_is_sleeping` is set, so that Python does not stop a thread in the middle of a job.
                self._is_sleeping = not runner.committer.has_job
                if job is not None:
                    return job
                if self._closing and runner.committer.is_idle:
                    self._ended = True
                    self._condition.notify_all()
                    return None
                self._condition.wait(runner.gather_timeout_s(now_ns))

    # ---- the syncing thread --------------------------------------------------------------

    def _sync(self) -> None:
        """Complete all written jobs with one sync, again and again until the log closes."""
        runner = self._runner
        while waiting := self._await_written():
            jobs = [written.job for written in waiting]
            requested = [written.sync for written in waiting if written.sync is not None]
            # All these syncs are for the same file, so the last one covers the others.
            performed = requested[-1:]
            failure = runner.perform_each(performed)
            with self._condition:
                if runner.committer.state is CommitterState.POISONED:
                    continue  # a write has failed meanwhile, which has failed these jobs too
                # Finishing the newest job also finishes all jobs before it.
                handles = runner.finish(jobs[-1], failure)
                if failure is None:
                    # Each job counts its own sync. Subtract those that the shared sync has replaced.
                    skipped = len(requested) - len(performed)
                    syncs = sum(job.syncs for job in jobs) - skipped
                    runner.count(jobs, syncs, runner.clock() - waiting[0].started_ns)
                self._condition.notify_all()
            self._report(handles)

    def _await_written(self) -> list[_Written]:
        """Wait for written jobs, and take them all. The list is empty once the writing thread has ended."""
        with self._condition:
            while not self._written and not self._ended:
                self._condition.wait()
            jobs = list(self._written)
            self._written.clear()
            return jobs
