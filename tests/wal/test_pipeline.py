"""Two threads for one log: one writes while the other syncs, and nothing is acknowledged early."""

import errno
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest

from tests.wal.gate import PATIENCE_S, Gate
from tests.wal.support import DIRECTORY, IDENTITY, SMALL, batch, spans
from wal import AppendHandle, Log, OpenOptions, OsFilesystem, PoisonedLogError, recover
from wal.committer import JOBS_MAX

PIPELINE = replace(SMALL, driver="pipeline")


class Rig:
    """A pipelined log over a gate, and a count of its writes that can be waited for."""

    def __init__(self, fs: Gate, log: Log) -> None:
        self.fs = fs
        self.log = log
        self.index = 1
        self.writes = 0
        self._written = threading.Condition()
        wait = fs.before

        def count(operation: str, path: str) -> None:
            wait(operation, path)
            if operation == "pwritev":
                with self._written:
                    self.writes += 1
                    self._written.notify_all()

        fs.before = count

    def append(self, size: int = 100) -> AppendHandle:
        self.index += 1
        return self.log.append([batch(self.index, size=size)])

    def append_and_hold(self) -> AppendHandle:
        """Append a batch, and hold its sync at the gate."""
        self.fs.close_gate()
        handle = self.append()
        self.fs.await_one()
        return handle

    def await_writes(self, writes: int) -> None:
        """Wait until so many writes have begun since the log was opened."""
        with self._written:
            assert self._written.wait_for(lambda: self.writes >= writes, PATIENCE_S)


@contextmanager
def pipelined() -> Iterator[Rig]:
    fs = Gate()
    log, _ = Log.open(fs, DIRECTORY, IDENTITY, OpenOptions(PIPELINE))
    log.append([batch(1)]).wait(PATIENCE_S)
    rig = Rig(fs, log)
    yield rig
    fs.open_gate()
    log.abort()


def test_the_next_job_is_written_while_one_syncs_and_completes_with_the_next_sync() -> None:
    with pipelined() as rig:
        before = rig.fs.syncs
        first = rig.append_and_hold()
        others = []
        for place in range(3):
            others.append(rig.append())
            rig.await_writes(2 + place)  # each is written on its own, and the sync still waits
        assert not first.durable
        rig.fs.let_one_pass()
        first.wait(PATIENCE_S)
        assert not any(handle.durable for handle in others), "behind the marker"
        rig.fs.open_gate()
        for handle in others:
            handle.wait(PATIENCE_S)
        assert rig.fs.syncs - before == 2, "three writes, one sync"
        stats = rig.log.stats()
        assert stats.durable == stats.head
        assert stats.syncs < stats.jobs


def test_what_is_written_ahead_of_a_sync_is_bounded() -> None:
    with pipelined() as rig:
        first = rig.append_and_hold()
        handles = [first]
        for place in range(JOBS_MAX - 1):
            handles.append(rig.append())
            rig.await_writes(2 + place)
        waiting = [rig.append() for _ in range(20)]
        assert rig.writes == JOBS_MAX
        rig.fs.open_gate()
        for handle in [*handles, *waiting]:
            handle.wait(PATIENCE_S)


def test_a_failed_sync_fails_what_was_written_meanwhile_as_well() -> None:
    with pipelined() as rig:
        wait = rig.fs.before

        def fail(operation: str, path: str) -> None:
            wait(operation, path)
            if operation == "datasync":
                raise OSError(errno.EIO, "injected")

        rig.fs.before = fail
        first = rig.append_and_hold()
        second = rig.append()
        rig.await_writes(2)
        syncs = rig.fs.syncs
        rig.fs.open_gate()
        for handle in (first, second):
            with pytest.raises(PoisonedLogError):
                handle.wait(PATIENCE_S)
        assert rig.fs.syncs == syncs, "no sync after one that failed"
        with pytest.raises(PoisonedLogError):
            rig.append()


def test_a_failed_write_fails_what_waits_for_a_sync_as_well() -> None:
    """Nothing is acknowledged by a log that has met an error, though its sync would succeed."""
    with pipelined() as rig:
        first = rig.append_and_hold()
        wait = rig.fs.before

        def fail(operation: str, path: str) -> None:
            if operation == "pwritev":
                raise OSError(errno.EIO, "injected")
            wait(operation, path)

        rig.fs.before = fail
        second = rig.append()
        with pytest.raises(PoisonedLogError):
            second.wait(PATIENCE_S)
        rig.fs.open_gate()
        with pytest.raises(PoisonedLogError):
            first.wait(PATIENCE_S)
        assert not first.durable


def test_a_full_disk_lets_earlier_jobs_complete_and_later_ones_wait() -> None:
    with pipelined() as rig:
        first = rig.append_and_hold()
        wait, refused, full = rig.fs.before, threading.Event(), threading.Event()
        full.set()

        def no_space(operation: str, path: str) -> None:
            if operation == "pwritev" and full.is_set():
                refused.set()
                raise OSError(errno.ENOSPC, "injected")
            wait(operation, path)

        rig.fs.before = no_space
        second = rig.append()
        assert refused.wait(PATIENCE_S)
        rig.fs.open_gate()
        first.wait(PATIENCE_S)
        assert not second.durable
        full.clear()
        while not second.durable:
            rig.log.retry()
            with suppress(TimeoutError):
                second.wait(0.05)


def test_closing_finishes_what_is_queued_and_what_is_written() -> None:
    with pipelined() as rig:
        handles = [rig.append(size=3000) for _ in range(60)]
        assert rig.log.seal_and_close()
        assert all(handle.durable for handle in handles)
        rig.fs.kill()
        found = recover(rig.fs, DIRECTORY)
        assert found.sealed
        assert spans(found)[-1] == (1, 61, 61)


def test_a_bug_on_either_thread_ends_all_waits() -> None:
    for broken in ("pwritev", "datasync"):
        with pytest.MonkeyPatch.context() as patch, pipelined() as rig:  # the threads end first
            patch.setattr(threading, "excepthook", lambda arguments: None)

            def fail(operation: str, path: str, broken: str = broken) -> None:
                if operation == broken:
                    raise ZeroDivisionError

            rig.fs.before = fail
            with pytest.raises(PoisonedLogError, match="thread failed"):
                rig.append().wait(PATIENCE_S)


def test_the_pipeline_is_what_the_policy_names(tmp_path) -> None:
    log, _ = Log.open(OsFilesystem(), str(tmp_path / "wal"), IDENTITY, OpenOptions(PIPELINE))
    names = {thread.name for thread in threading.enumerate()}
    assert {"wal", "wal-sync"} <= names
    log.abort()
    assert not {"wal", "wal-sync"} & {thread.name for thread in threading.enumerate()}


def test_the_syncing_thread_opens_no_file_for_a_flush(tmp_path):
    """The writing thread may be opening that file too, and one would close it under the other."""
    openers = set()

    class Watched(OsFilesystem):
        def open(self, *arguments, **options):
            openers.add(threading.current_thread().name)
            return super().open(*arguments, **options)

    log, _ = Log.open(Watched(), str(tmp_path), IDENTITY, OpenOptions(PIPELINE))
    for index in range(1, 40):
        log.append([batch(index, size=2000)]).wait(PATIENCE_S)
        log.flush().wait(PATIENCE_S)  # before one of these, the log prepares a spare file
    log.abort()
    assert "wal" in openers
    assert "wal-sync" not in openers
