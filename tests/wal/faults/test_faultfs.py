"""Every fault of a disk, on the real file system."""

import errno
import os
import sys
import threading
import time
from pathlib import Path

import pytest

from tests.wal.disks import Killed, Rig, fails
from wal import OsFilesystem
from wal.faults.faults import FAULTS_MAX, DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem, flip_bit
from wal.faults.points import POINTS
from wal.filesystem import File, FileMode


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


# --- each fault -------------------------------------------------------------------------


def test_without_a_fault_everything_passes_through(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    file.pwritev([b"one", b"two"], 0)
    file.zero_fill(6, 10)
    file.allocate(0, 32)
    file.datasync()
    file.sync()
    file.truncate(8)
    assert file.pread(8, 0) == b"onetwo\0\0"
    assert file.size() == 8
    file.close()
    rig.fs.rename(rig.path("a"), rig.path("b"))
    rig.fs.sync_dir(rig.wal)
    assert rig.fs.listdir(rig.wal) == ["b"]
    rig.fs.unlink(rig.path("b"))
    assert not rig.fs.exists(rig.path("b"))
    assert not rig.board.armed
    assert rig.board.hits == 0


def test_an_eio_bites_once_says_so_and_is_over(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    rig.board.set(DiskFault("fail", 1000, on="write", times=1))
    with fails(errno.EIO):
        file.pwritev([b"x"], 0)
    assert file.size() == 0
    file.pwritev([b"x"], 0)
    [report] = rig.board.reports()
    assert (report.bites, report.bit_ago_ms, report.left_ms) == (1, 0, 0)
    assert report.where == "write of a"
    assert not rig.board.armed, "a fault that is over costs nothing"
    assert rig.told == [f"fail: {report.fault}; it took effect at the write of a"]


@pytest.mark.parametrize(
    "operation", ["create", "write", "sync", "truncate", "rename", "unlink", "dir-sync"]
)
def test_an_eio_bites_the_operation_it_is_for_and_no_other(rig: Rig, operation: str) -> None:
    board, fs = rig.board, rig.fs
    file = fs.open(rig.path("a"), create=True)
    board.set(DiskFault("fail", 1000, on=operation))  # type: ignore[arg-type]  # parametrized
    steps = {
        "create": lambda: fs.open(rig.path("b"), create=True).close(),
        "write": lambda: file.pwritev([b"x"], 0),
        "sync": file.datasync,
        "truncate": lambda: file.truncate(0),
        "rename": lambda: fs.rename(rig.path("a"), rig.path("c")),
        "unlink": lambda: fs.unlink(rig.path("c")),
        "dir-sync": lambda: fs.sync_dir(rig.wal),
    }
    for name, step in steps.items():
        if name == operation:
            with fails(errno.EIO):
                step()
            board.heal()
        step()
    assert board.hits == 1


def test_a_fault_expires_by_itself(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    rig.board.set(DiskFault("fail", 100, on="sync"))
    rig.pass_ms(99)
    with fails(errno.EIO):
        file.datasync()
    rig.pass_ms(1)
    file.datasync()
    assert rig.board.standing == 0


def test_a_fault_that_never_bit_is_reported_so(rig: Rig) -> None:
    rig.board.set(DiskFault("fail", 100, on="sync"))
    [report] = rig.board.heal()
    assert (report.bites, report.bit_ago_ms) == (0, -1)


def test_a_full_disk_takes_its_quota_a_prefix_and_no_file(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    file.zero_fill(0, 8192)
    rig.board.set(DiskFault("full", 1000, quota=8192))
    file.pwritev([b"x" * 8192], 0)
    file.pwritev([b"y" * 4096], 8192)
    with fails(errno.ENOSPC):
        file.pwritev([b"z" * 10_000], 12_288)
    assert file.size() == 12_288 + 4096, "whole blocks of what had room"
    with fails(errno.ENOSPC):
        file.zero_fill(16_384, 4096)
    with fails(errno.ENOSPC):
        file.allocate(0, 100_000)
    with fails(errno.ENOSPC):
        rig.fs.open(rig.path("b"), create=True)
    file.pwritev([b"over"], 0)


@pytest.mark.parametrize("length", [0, 3, 4096])
@pytest.mark.parametrize("quota", [0, 1000, 5000, 9000])
def test_one_file_can_grow_by_exactly_the_quota(quota: int, length: int, rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    file.truncate(length)
    rig.board.set(DiskFault("full", 1000, quota=quota))
    for offset in range(length, length + quota, 500):
        file.pwritev([bytes(500)], offset)
    with fails(errno.ENOSPC):
        file.pwritev([b"x"], length + quota)


@pytest.mark.parametrize("name", ["open", "reopened"])
def test_a_renamed_file_keeps_the_rest_of_its_block(name: str, rig: Rig) -> None:
    rig.board.set(DiskFault("full", 1000, quota=4096))
    file = rig.fs.open(rig.path("a"), create=True)
    file.pwritev([b"x"], 0)
    rig.fs.rename(rig.path("a"), rig.path("b"))
    file = file if name == "open" else rig.fs.open(rig.path("b"))
    file.pwritev([bytes(4095)], 1)
    with fails(errno.ENOSPC):
        file.pwritev([b"x"], 4096)


def test_a_quota_may_be_a_float(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    rig.board.set(DiskFault("full", 1000, quota=1e4))
    with fails(errno.ENOSPC):
        file.pwritev([bytes(20_000)], 0)
    assert file.size() == 8192


def test_space_returns_to_a_full_disk_by_unlink_and_truncate(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    file.pwritev([bytes(4096)], 0)
    other = rig.fs.open(rig.path("b"), create=True)
    other.pwritev([bytes(4096)], 0)
    rig.board.set(DiskFault("full", 1000))
    with fails(errno.ENOSPC):
        file.pwritev([bytes(4096)], 4096)
    other.truncate(0)
    file.pwritev([bytes(4096)], 4096)
    with fails(errno.ENOSPC):
        other.pwritev([b"x"], 0)
    rig.fs.unlink(rig.path("a"))
    other.pwritev([b"x"], 0)


def test_a_write_behind_a_hole_takes_only_its_own_space_of_a_full_disk(rig: Rig) -> None:
    """With less than no space left, the disk refused even to overwrite."""
    file = rig.fs.open(rig.path("a"), create=True)
    file.pwritev([bytes(4096)], 0)
    rig.board.set(DiskFault("full", 1000))
    with fails(errno.ENOSPC):
        file.pwritev([b"x"], 100_000)
    file.pwritev([b"over"], 0)


def test_a_short_write_stores_a_drawn_part(rig: Rig, tmp_path: Path) -> None:
    data = os.urandom(1 << 20)

    def stored(seed: int, name: str) -> int:
        file = rig.fs.open(rig.path(name), create=True)
        rig.board.set(DiskFault("short", 1000, times=1, seed=seed))
        with fails(errno.ENOSPC):
            file.pwritev([data[:1000], data[1000:]], 0)
        assert file.pread(1 << 20, 0) == data[: file.size()]
        return file.size()

    first = stored(1, "a")
    assert 0 < first < 1 << 20
    assert stored(1, "b") == first, "the same seed, the same draw"
    assert stored(2, "c") != first


def test_odds_are_drawn_by_the_seed(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)

    def pattern(seed: int) -> list[bool]:
        rig.board.set(DiskFault("fail", 1000, on="write", odds=50, seed=seed))
        bitten = []
        for _ in range(64):
            try:
                file.pwritev([b"x"], 0)
                bitten.append(False)
            except OSError:
                bitten.append(True)
        rig.board.heal()
        return bitten

    assert pattern(3) == pattern(3) != pattern(4)
    assert 10 < sum(pattern(3)) < 54


def on_real_time(root: Path) -> tuple[File, FaultBoard]:
    board = FaultBoard(time.monotonic_ns, lambda text: None)
    return FaultFilesystem(OsFilesystem(), board).open(str(root / "a"), create=True), board


def test_a_write_that_syncs_meets_the_faults_of_syncs_too(rig: Rig) -> None:
    rig.fs.open(rig.path("a"), create=True).close()
    file = rig.fs.open_tuned(rig.path("a"), FileMode(dsync=True))
    rig.board.set(DiskFault("fail", 1000, on="sync", times=1))
    with fails(errno.EIO):
        file.pwritev([b"x"], 0)
    assert file.size() == 0
    rig.board.set(DiskFault("at", 1000, point="wal.sync.after", effect="kill", times=1))
    with pytest.raises(Killed):
        file.pwritev([b"x"], 0)
    assert file.size() == 1


def test_a_slow_sync_takes_that_much_longer(tmp_path: Path) -> None:
    file, board = on_real_time(tmp_path)
    board.set(DiskFault("slow", 60_000, delay_ms=30, times=1))
    began = time.monotonic()
    file.datasync()
    assert time.monotonic() - began >= 0.03
    assert board.hits == 1


@pytest.mark.parametrize("for_ms", [100, 600_000], ids=["expires", "is healed"])
def test_a_delay_ends_with_its_fault(tmp_path: Path, for_ms: int) -> None:
    file, board = on_real_time(tmp_path)
    board.set(DiskFault("slow", for_ms, delay_ms=60_000, times=1))
    thread = threading.Thread(target=file.datasync, daemon=True)
    thread.start()
    while thread.is_alive() and not board.hits:
        thread.join(0.001)
    if for_ms > 100:
        board.heal()
    thread.join(20)
    assert not thread.is_alive()


def test_a_stall_ends_when_it_is_healed(tmp_path: Path) -> None:
    file, board = on_real_time(tmp_path)
    board.set(DiskFault("stall", 60_000))
    done = threading.Event()

    def work() -> None:
        file.datasync()
        done.set()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    while not board.hits:
        assert not done.wait(0.001)
    assert not done.wait(0.02)
    [report] = board.heal()
    assert report.bites == 1
    assert done.wait(20)
    thread.join()


def test_a_stall_ends_by_itself(tmp_path: Path) -> None:
    file, board = on_real_time(tmp_path)
    board.set(DiskFault("stall", 30))
    file.datasync()
    file.datasync()
    assert board.hits == 1
    assert board.standing == 0


def test_faults_are_bounded(rig: Rig) -> None:
    for _ in range(FAULTS_MAX):
        rig.board.set(DiskFault("stall", 1000))
    with pytest.raises(ValueError, match="heal them first"):
        rig.board.set(DiskFault("stall", 1000))


@pytest.mark.parametrize("point", [p for p in POINTS if p.startswith("wal.")])
def test_every_point_is_met_and_named(rig: Rig, point: str) -> None:
    board, fs = rig.board, rig.fs
    board.set(DiskFault("at", 1000, point=point, effect="kill", times=1))

    def meet_all() -> None:
        file = fs.open(rig.path("a"), create=True)
        file.pwritev([b"x"], 0)
        file.datasync()
        file.truncate(0)
        fs.rename(rig.path("a"), rig.path("b"))
        fs.unlink(rig.path("b"))
        fs.sync_dir(rig.wal)

    with pytest.raises(Killed, match=point):
        meet_all()
    assert board.hits == 1


def test_before_and_after_a_point_differ(rig: Rig) -> None:
    rig.board.set(DiskFault("at", 1000, point="wal.create.before", effect="error", times=1))
    with fails(errno.EIO):
        rig.fs.open(rig.path("a"), create=True)
    assert not rig.fs.exists(rig.path("a"))
    rig.board.set(DiskFault("at", 1000, point="wal.create.after", effect="error", times=1))
    with fails(errno.EIO):
        rig.fs.open(rig.path("a"), create=True)
    assert rig.fs.exists(rig.path("a"))


def test_a_point_of_another_directory_is_not_met(rig: Rig) -> None:
    rig.board.set(DiskFault("at", 1000, point="snap.create.before", effect="error"))
    rig.fs.open(rig.path("a"), create=True)
    assert rig.board.hits == 0


def test_a_flipped_bit_is_flipped_and_flips_back(rig: Rig) -> None:
    file = rig.fs.open(rig.path("a"), create=True)
    file.pwritev([b"\x00\x10"], 0)
    flip = flip_bit(rig.disk, rig.path("a"), 1, 4)
    assert (flip.before, flip.after) == (0x10, 0x00)
    assert file.pread(2, 0) == b"\0\0"
    flip_bit(rig.disk, rig.path("a"), 1, 4)
    assert file.pread(2, 0) == b"\x00\x10"
    with pytest.raises(ValueError, match="ends before"):
        flip_bit(rig.disk, rig.path("a"), 2, 0)


def test_a_full_disk_gives_two_threads_its_space_only_once() -> None:
    """With less than no space left, it would refuse writes that need none."""
    granted: list[int] = []
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        for _ in range(50):
            board = FaultBoard(lambda: 0, lambda _: None)
            board.set(DiskFault("full", 1000, quota=64 * 4096))

            def take(board: FaultBoard = board) -> None:
                granted.append(sum(board.room("x", 4096, 4096) for _ in range(64)))

            threads = [threading.Thread(target=take) for _ in range(2)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            assert sum(granted[-2:]) == 64 * 4096
            assert board.room("x", 4096, 0) == 4096
    finally:
        sys.setswitchinterval(interval)


def test_small_files_take_and_free_only_their_bytes_of_a_quota(rig: Rig) -> None:
    rig.board.set(DiskFault("full", 1000, quota=5000))
    for number in range(50):
        file = rig.fs.open(rig.path(f"{number}"), create=True)
        file.pwritev([bytes(100)], 0)
    file.truncate(70)
    rig.fs.unlink(rig.path("0"))
    rig.fs.rename(rig.path("1"), rig.path("2"))
    file.pwritev([bytes(230)], 70)
    with fails(errno.ENOSPC):
        file.pwritev([b"x"], 300)
