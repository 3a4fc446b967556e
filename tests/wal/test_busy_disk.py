"""A disk at work: a power cut strikes it there, and nobody waits until it is quiet."""

import errno
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.wal.disks import Disk, Killed, fails
from wal import OsFilesystem
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.points import DiskOperation
from wal.faults.power_cut import SECTOR_BYTES
from wal.faults.power_loss import Moment, WriteBackFilesystem
from wal.filesystem import File

WAIT_S = 60.0
SECTORS = 8
OLD, NEW = b"o" * SECTOR_BYTES, b"n" * SECTOR_BYTES


class Busy:
    """Power-loss mode over a disk whose operations can be held up."""

    def __init__(self, root: Path) -> None:
        self.root, self.path = str(root), str(root / "log")
        self._met = threading.Event()
        self._below = FaultBoard(time.monotonic_ns, lambda _: None, lambda _: self._met.set())
        self.cache = WriteBackFilesystem(FaultFilesystem(Disk(), self._below))
        self.board = FaultBoard(time.monotonic_ns, lambda _: None)
        self.fs = FaultFilesystem(self.cache, self.board)

    def file(self) -> File:
        """Return a file of old sectors, durable."""
        file = self.fs.open(self.path, create=True)
        file.pwritev([OLD * SECTORS], 0)
        file.datasync()
        self.fs.sync_dir(self.root)
        return file

    @contextmanager
    def during(self, operation: DiskOperation, work: Callable[[], Any]) -> Iterator[None]:
        """Let another thread do `work`, and be in the middle of that operation of the disk."""
        self._below.set(DiskFault("stall", 600_000, on=operation))
        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            assert self._met.wait(WAIT_S), f"no {operation} came"
            yield
        finally:
            self._below.heal()
            thread.join(WAIT_S)
        assert not thread.is_alive()

    def cut(self, moment: Moment, seed: int) -> None:
        """Cut the power at the next such moment, as a node does."""

        def strike(now: Moment) -> None:
            if now == moment:
                self.cache.tear(seed)
                raise Killed(now)

        self.cache.on_moment = strike

    def at_rest(self) -> list[bytes]:
        """Return the sectors that the next process finds."""
        content = OsFilesystem().open_read(self.path).pread(1 << 20, 0)
        return [content[n : n + SECTOR_BYTES] for n in range(0, len(content), SECTOR_BYTES)]


def write_and_sync(file: File, data: bytes, offset: int) -> None:
    file.pwritev([data], offset)
    file.datasync()


@pytest.fixture
def busy(tmp_path: Path) -> Busy:
    return Busy(tmp_path)


@pytest.mark.parametrize("moment", ["mid-write", "mid-sync"])
def test_a_cut_at_work_loses_keeps_or_tears_only_what_no_finished_sync_covers(
    tmp_path: Path, moment: Moment
) -> None:
    kept = set()
    for seed in range(40):
        busy = Busy(Path(tempfile.mkdtemp(dir=tmp_path)))
        file = busy.file()
        busy.cut(moment, seed)
        with pytest.raises(Killed, match=moment):
            write_and_sync(file, NEW * SECTORS, 2 * SECTOR_BYTES)
        sectors = busy.at_rest()
        assert sectors[:2] == [OLD] * 2
        assert set(sectors) <= {OLD, NEW, bytes(SECTOR_BYTES)}
        kept.add(sectors.count(NEW))
    assert {0, SECTORS} < kept, "never all lost, or never all kept"
    assert len(kept) >= 5, "hardly ever torn"


def test_a_cut_strikes_while_the_names_of_a_directory_are_synced(busy: Busy) -> None:
    busy.file()
    busy.cut("mid-sync", 1)
    busy.fs.rename(busy.path, f"{busy.root}/other")
    with pytest.raises(Killed):
        busy.fs.sync_dir(busy.root)


def assert_a_cut_comes_through(busy: Busy) -> None:
    """Cut the power now, from a thread of its own: it would wait for ever for a lock that is held."""
    cut = threading.Thread(target=lambda: busy.cache.tear(1), daemon=True)
    cut.start()
    cut.join(WAIT_S)
    assert not cut.is_alive(), "the cut waits for the disk"


@pytest.mark.parametrize("operation", ["sync", "dir-sync"])
def test_a_cut_does_not_wait_for_the_sync_of_a_new_file(
    busy: Busy, operation: DiskOperation
) -> None:
    file = busy.fs.open(busy.path, create=True)
    file.pwritev([NEW], 0)
    file.datasync()  # in memory: the disk gets it with the name
    with busy.during(operation, lambda: busy.fs.sync_dir(busy.root)):
        assert_a_cut_comes_through(busy)


def test_a_cut_does_not_wait_for_the_sync_of_a_file_that_is_written_to(busy: Busy) -> None:
    file = busy.file()
    file.pwritev([NEW], 0)
    with busy.during("sync", file.datasync):
        assert_a_cut_comes_through(busy)


def test_what_is_unsynced_is_told_while_the_disk_takes_a_write(busy: Busy) -> None:
    """The main thread of a node asks for it in every status."""
    file = busy.file()
    file.pwritev([NEW], 0)
    with busy.during("write", file.datasync):
        assert busy.cache.unsynced_bytes == SECTOR_BYTES
    assert busy.cache.unsynced_bytes == 0


def test_a_fault_that_is_set_in_the_middle_of_a_sync_strikes_at_its_end(busy: Busy) -> None:
    file = busy.file()
    file.pwritev([NEW], 0)

    def sync() -> None:
        with fails(errno.EIO):
            file.datasync()

    directory = Path(busy.root).name
    with busy.during("sync", sync):
        busy.board.set(DiskFault("at", 600_000, times=1, point=f"{directory}.sync.after"))
    [report] = busy.board.reports()
    assert report.bites == 1
