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
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from sys import is_finalizing

from wal.committer import CommitterState
from wal.common.mutex import Mutex
from wal.driver import JobRunner, OnComplete, take_over
from wal.job import AppendHandle, Job
from wal.operations import Operation, Sync
from wal.shutdown import settle_at_exit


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
        self._written: deque[tuple[Job, Sync | None, int]] = deque()
        """Jobs that wait for a sync, and when each began (ns). At most `JOBS_MAX`."""
        self._closing = False
        self._sleeps = False
        """Whether the writing thread has found no job under way or due, and no call has woken it since."""
        self._ended = False
        """Whether the writing thread has ended."""
        self._threads = [
            threading.Thread(target=self._guarded, args=(work,), name=name, daemon=True)
            for name, work in (("wal", self._write), ("wal-sync", self._sync))
        ]
        for thread in self._threads:
            thread.start()
        settle_at_exit(self)

    def submit(self, submit: Callable[[], AppendHandle]) -> AppendHandle:
        """See `wal.driver.Driver.submit`; returns at once."""
        if is_finalizing():
            return take_over(self._runner, self._on_complete, self._lock).submit(submit)
        with self._lock:  # Ctrl-C inside `Condition.__enter__` would leave it locked
            handle = submit()
            self._sleeps = False
            self._condition.notify_all()
        return handle

    def retry(self) -> None:
        """See `wal.driver.Driver.retry`."""
        if is_finalizing():
            take_over(self._runner, self._on_complete, self._lock).retry()
            return
        with self._condition:
            self._runner.committer.retry()
            self._sleeps = False
            self._condition.notify_all()

    def close(self) -> None:
        """See `wal.driver.Driver.close`; joins both threads."""
        if is_finalizing():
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
            return self._sleeps or self._ended

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as error:
            # A bug, here or in `on_complete`. No caller may wait for a thread that has ended.
            with self._condition:
                victims = self._runner.committer.poison(f"the log's thread failed: {error!r}")
                self._ended = True
                self._condition.notify_all()
            self._tell(victims)
            raise

    def _tell(self, handles: list[AppendHandle]) -> None:
        for handle in handles:
            handle.wake_waiter()
        if handles:
            self._on_complete(handles)

    # ---- the writing thread --------------------------------------------------------------

    def _write(self) -> None:
        runner = self._runner
        while (job := self._await_job()) is not None:
            started_ns = runner.clock()
            operations, sync = split_sync(job)
            failure = runner.perform_each(operations) or self._open_for(sync)
            victims: list[AppendHandle] = []
            with self._condition:
                if runner.committer.state is CommitterState.POISONED:
                    continue  # a sync failed meanwhile, and so did this job
                if failure is None:
                    self._written.append((job, sync, started_ns))
                else:
                    victims = runner.finish(job, failure)
                self._condition.notify_all()
            self._tell(victims)

    def _open_for(self, sync: Sync | None) -> tuple[OSError, bool] | None:
        """A flush writes nothing, so its file may be closed. Only this thread may open and close files."""
        try:
            if sync is not None:
                self._runner.io.open_for(sync)
        except OSError as error:
            return error, True
        return None

    def _await_job(self) -> Job | None:
        runner = self._runner
        with self._condition:
            while True:
                now_ns = None if self._closing else runner.clock()
                job = runner.committer.next_job(now_ns)
                self._sleeps = not runner.committer.has_job
                if job is not None:
                    return job
                if self._closing and runner.committer.is_idle:
                    self._ended = True
                    self._condition.notify_all()
                    return None
                self._condition.wait(runner.patience_s(now_ns))

    # ---- the syncing thread --------------------------------------------------------------

    def _sync(self) -> None:
        runner = self._runner
        while jobs := self._await_written():
            marker, _, _ = jobs[-1]
            sync = next((sync for _, sync, _ in reversed(jobs) if sync is not None), None)
            failure = runner.perform_each([] if sync is None else [sync])
            began_ns = jobs[0][2]
            with self._condition:
                if runner.committer.state is CommitterState.POISONED:
                    continue  # a write failed meanwhile, so later data is not acknowledged
                handles = runner.finish(marker, failure)
                if failure is None:
                    done = [job for job, _, _ in jobs]
                    spared = sum(each is not None for _, each, _ in jobs) - (sync is not None)
                    syncs = sum(job.syncs for job in done) - spared
                    runner.count(done, syncs, runner.clock() - began_ns)
                self._condition.notify_all()
            self._tell(handles)

    def _await_written(self) -> list[tuple[Job, Sync | None, int]]:
        """Return the jobs that wait for a sync; the last one marks the end. None when the log closes."""
        with self._condition:
            while not self._written and not self._ended:
                self._condition.wait()
            jobs = list(self._written)
            self._written.clear()
            return jobs
