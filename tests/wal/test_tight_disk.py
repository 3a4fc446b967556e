"""A log takes less of a disk at once while little is free."""

import pytest

from tests.wal.support import DIRECTORY, WITHOUT_RESERVE, batch, fill_segments, open_log
from wal import SyncPolicy
from wal.faults.memory_disk import MemoryDisk
from wal.filesystem import Space
from wal.pool import SEGMENT_BYTES_MIN
from wal.segment import segment_name


def test_segments_end_early_while_little_is_free(fs: MemoryDisk) -> None:
    """Only whole segments are given back."""
    fs.capacity = 16 * SEGMENT_BYTES_MIN
    log, _ = open_log(fs, policy=SyncPolicy(driver="inline"))
    for index in range(1, 9):
        log.append([batch(index, size=SEGMENT_BYTES_MIN // 2)])
    assert log.head_number >= 4
    fs.capacity = None
    log.look_at_disk()
    before = log.head_number
    for index in range(9, 17):
        log.append([batch(index, size=SEGMENT_BYTES_MIN // 2)])
    assert log.head_number == before


def test_a_spare_file_is_used_whole_however_little_is_free(fs: MemoryDisk) -> None:
    policy = SyncPolicy(4 * SEGMENT_BYTES_MIN, driver="inline")
    log, _ = open_log(fs, policy=policy)
    following = fill_segments(log, 1, 25, size=SEGMENT_BYTES_MIN // 2)
    log.release(0, following - 1, 1)
    assert log.stats().spares
    fs.capacity = fs.used() + SEGMENT_BYTES_MIN
    log.look_at_disk()
    before = log.head_number
    for index in range(following, following + 8):
        log.append([batch(index, size=SEGMENT_BYTES_MIN // 2)])
    assert log.head_number <= before + 2


def test_without_room_no_released_file_is_kept_and_nothing_is_prepared_ahead(
    fs: MemoryDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, _ = open_log(fs, policy=WITHOUT_RESERVE)
    monkeypatch.setattr(fs, "space", lambda path: Space(1 << 30, 1 << 30))
    log.look_at_disk()
    following = fill_segments(log, 1, 25)
    log.release(0, following - 1, 1)
    assert log.stats().spares == 0
    size = len(fs.read(f"{DIRECTORY}/{segment_name(log.head_number)}"))
    assert size == log.stats().head & 0xFFFFFFFF


def test_a_released_file_that_was_read_is_closed_so_that_its_blocks_are_free() -> None:
    fs = MemoryDisk()
    log, _ = open_log(fs)
    following = fill_segments(log, 1, 25)
    fs.kill()
    log, found = open_log(fs)
    log.read(0, found.groups[0].by_base[1])
    assert log._reader.open_files
    log.release(0, following - 1, 1)
    log.look_at_disk()
    assert not log._reader.open_files
