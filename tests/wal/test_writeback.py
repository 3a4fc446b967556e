"""Power-loss mode: on the real file system, and under a log. `test_power_cut` compares it with other disks."""

import contextlib
import errno
import os
import tempfile
from pathlib import Path

import psutil
import pytest

from tests.support.suites import first_by_default
from tests.wal.disks import Killed, Rig, fails
from tests.wal.support import IDENTITY, SMALL, batch, open_log, options, spans
from wal import CorruptLogError, Log, OsFilesystem, PoisonedLogError, recover
from wal.faults.draws import Stream
from wal.faults.faults import DiskFault
from wal.faults.power_cut import SECTOR_BYTES
from wal.filesystem import FileMode


@pytest.fixture
def wary(tmp_path: Path) -> Rig:
    """One in power-loss mode."""
    return Rig(tmp_path, power_loss=True)


# --- power-loss mode --------------------------------------------------------------------


def cut(wary: Rig) -> Rig:
    """Lose the process; return what the next one finds."""
    return Rig(Path(wary.wal).parent, power_loss=True)


def test_what_is_not_synced_is_seen_and_lost(wary: Rig) -> None:
    file = wary.fs.open(wary.path("a"), create=True)
    wary.fs.sync_dir(wary.wal)
    file.pwritev([b"kept"], 0)
    file.datasync()
    file.pwritev([b"LOST"], 2)
    assert file.pread(10, 0) == b"keLOST"
    assert file.size() == 6
    assert wary.cache is not None
    assert wary.cache.unsynced.writes == 1
    assert cut(wary).fs.open_read(wary.path("a")).pread(10, 0) == b"kept"


def test_a_renamed_file_is_found_again_after_it_was_closed(wary: Rig) -> None:
    file = wary.fs.open(wary.path("a"), create=True)
    file.pwritev([b"x"], 0)
    file.datasync()
    wary.fs.sync_dir(wary.wal)
    file.close()
    wary.fs.rename(wary.path("a"), wary.path("b"))
    for _ in range(2):
        again = wary.fs.open_read(wary.path("b"))
        assert again.pread(1, 0) == b"x"
        again.close()


def test_what_was_cut_off_reads_as_zeros_when_the_file_grows_again(wary: Rig) -> None:
    file = wary.fs.open(wary.path("a"), create=True)
    wary.fs.sync_dir(wary.wal)
    file.pwritev([b"x" * 100], 0)
    file.datasync()
    file.truncate(10)
    assert file.pread(100, 0) == b"x" * 10
    file.truncate(20)
    assert file.pread(100, 5) == b"x" * 5 + bytes(10)
    file.datasync()
    assert file.pread(100, 0) == b"x" * 10 + bytes(10)


def test_a_write_of_nothing_changes_nothing(wary: Rig) -> None:
    file = wary.fs.open(wary.path("a"), create=True)
    file.pwritev([], 10)
    file.zero_fill(10, 0)
    assert file.size() == 0


def test_after_a_failed_sync_the_next_one_succeeds_and_lies(wary: Rig) -> None:
    """Fsyncgate: the pages are clean, a reader still sees them, and the disk never gets them."""
    file = wary.fs.open(wary.path("a"), create=True)
    wary.fs.sync_dir(wary.wal)
    file.pwritev([b"aaaa"], 0)
    wary.board.set(DiskFault("fail", 1000, times=1))
    with fails(errno.EIO):
        file.datasync()
    file.pwritev([b"bb"], 1)
    file.datasync()
    assert file.pread(4, 0) == b"abba"
    assert cut(wary).fs.open_read(wary.path("a")).pread(4, 0) == b"\0bb"


def test_a_file_opened_with_dsync_is_durable_by_its_writes(wary: Rig) -> None:
    wary.fs.open(wary.path("a"), create=True).close()
    wary.fs.sync_dir(wary.wal)
    file = wary.fs.open_tuned(wary.path("a"), FileMode(dsync=True))
    file.pwritev([b"durable"], 0)
    assert cut(wary).fs.open_read(wary.path("a")).pread(10, 0) == b"durable"


def test_what_is_too_much_for_memory_is_written_early(
    wary: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wal.faults.power_loss.JOURNAL_BYTES_MAX", 10_000)
    file = wary.fs.open(wary.path("a"), create=True)
    for place in range(5):
        file.pwritev([bytes([65 + place]) * 3000], place * 3000)
    assert wary.cache is not None
    assert wary.cache.unsynced.size < 10_000
    assert file.pread(15_000, 0) == b"".join(bytes([65 + n]) * 3000 for n in range(5))


def test_no_descriptor_is_left_behind(wary: Rig) -> None:
    before = psutil.Process().num_fds()
    for turn in range(20):
        file = wary.fs.open(wary.path("new"), create=True)
        file.pwritev([b"x"], 0)
        file.close()
        if turn % 2:
            wary.fs.rename(wary.path("new"), wary.path("old"))
            wary.fs.unlink(wary.path("old"))
        else:
            wary.fs.unlink(wary.path("new"))
        wary.fs.sync_dir(wary.wal)
    assert psutil.Process().num_fds() == before


def test_torn_cuts_keep_all_nothing_and_parts(tmp_path: Path) -> None:
    kept, lengths = set(), set()
    for seed in range(40):
        rig = Rig(Path(tempfile.mkdtemp(dir=tmp_path)), power_loss=True)
        file = rig.fs.open(rig.path("a"), create=True)
        rig.fs.sync_dir(rig.wal)
        file.pwritev([os.urandom(8 * SECTOR_BYTES)], 0)
        assert rig.cache is not None
        torn = rig.cache.tear(seed)
        assert torn.sectors == 8
        lengths.add(rig.disk.open_read(rig.path("a")).size())
        kept.add(torn.sectors_kept)
    assert {0, 8 * SECTOR_BYTES} < lengths <= set(range(0, 9 * SECTOR_BYTES, SECTOR_BYTES))
    assert {0, 8} < kept
    assert len(kept) >= 5


# --- a log on it ------------------------------------------------------------------------


def test_a_log_keeps_what_it_acknowledged_and_loses_what_it_did_not(wary: Rig) -> None:
    log, _ = open_log(wary.fs, wary.wal)
    for index in range(1, 30):
        log.append([batch(index, size=3000)])
    wary.board.set(DiskFault("at", 1000, point="wal.sync.before", effect="kill"))
    with pytest.raises(Killed):
        log.append([batch(30)])
    found = recover(OsFilesystem(), wary.wal, IDENTITY)
    assert [last for _, _, last in spans(found)] == list(range(1, 30))


def test_a_log_without_syncs_loses_what_it_acknowledged(wary: Rig) -> None:
    """The negative control: the same cut under a disk whose syncs do nothing."""
    assert wary.cache is not None
    wary.cache.flush = lambda inode: None  # type: ignore[method-assign]  # planted
    log, _ = open_log(wary.fs, wary.wal)
    for index in range(1, 10):  # fewer than fill a segment: a second one would prove the first
        log.append([batch(index, size=3000)]).wait()
    found = recover(OsFilesystem(), wary.wal, IDENTITY)
    assert spans(found) == []


def test_a_failed_sync_poisons_a_log_for_good(wary: Rig) -> None:
    log, _ = open_log(wary.fs, wary.wal)
    log.append([batch(1)])
    wary.board.set(DiskFault("fail", 1000, times=1))
    with pytest.raises(PoisonedLogError):
        log.append([batch(2)]).wait()
    with pytest.raises(PoisonedLogError):
        log.append([batch(2)])
    found = recover(OsFilesystem(), wary.wal, IDENTITY)
    assert spans(found) == [(1, 1, 1)]


@pytest.mark.parametrize("seed", first_by_default(range(20), 4))
def test_a_log_outlives_torn_cuts_one_after_another(tmp_path: Path, seed: int) -> None:
    """Ten lives, each cut in mid-write; what was acknowledged is there, and no more than was given."""
    acknowledged = given = 0
    for life in range(10):
        rig = Rig(tmp_path, power_loss=True)
        log, found = Log.open(rig.fs, rig.wal, IDENTITY, options(SMALL))
        ends = [last for _, _, last in spans(found)]
        last = ends[-1] if ends else 0
        assert acknowledged <= last <= given, f"seed {seed}, life {life}"
        acknowledged = given = last
        draws = Stream(seed, "life", life)
        for _ in range(draws.below(12)):
            given += 1
            log.append([batch(given, size=draws.between(1, 9000))])
            acknowledged = given
        point = ("wal.sync.before", "wal.dir-sync.before", "wal.write.after")[life % 3]
        rig.board.set(DiskFault("at", 1000, point=point, effect="kill"))
        with contextlib.suppress(Killed):
            for _ in range(12):
                given += 1
                log.append([batch(given, size=8000)])
                acknowledged = given
        assert rig.cache is not None
        rig.cache.tear(draws.bits())
        rig.disk.owner_died()


@pytest.mark.parametrize("is_written_back", [True, False])
def test_a_lying_disk_keeps_a_stopped_log_unless_the_power_fails_first(wary, is_written_back):
    log, _ = Log.open(wary.fs, wary.wal, IDENTITY, options(SMALL))
    log.flush().wait()
    wary.board.set(DiskFault("lie", 60_000))
    assert log.seal_and_close()
    assert wary.board.has_lied
    if is_written_back:
        wary.cache.write_back()
        assert recover(wary.disk, wary.wal, IDENTITY).sealed
    else:
        with pytest.raises(CorruptLogError, match=r"the disk lies about fsync.*node replace"):
            recover(wary.disk, wary.wal, IDENTITY)
