"""What files cost on an emulated disk. The clock is virtual, so the times are exact."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from wal import OsFilesystem, SegmentIO, SyncPolicy, recover
from wal.common.cached_disk import BACKLOG_NS_MAX, DIRTY_NS_MAX, TURN_NS, CachedDisk, Work
from wal.common.devices import Device, Disk
from wal.common.quantities import MS, SECOND
from wal.driver import JobRunner
from wal.faults.emulated_disk import EmulatedDisk
from wal.faults.faults import FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.power_loss import WriteBackFilesystem
from wal.operations import Create, Sync, Write, ZeroFill
from wal.segment import segment_name

PAGE = 4096
DISK = Disk(1000 * PAGE, 250, 5 * MS)
"""A page takes 1 ms, and an operation 4 ms."""


class Rig:
    def __init__(self):
        self.now, self.board = 0, FaultBoard()
        self.disk = self.board.emulated = EmulatedDisk(lambda: self.now, self.sleep)
        self.board.emulate(DISK)
        self.fs = FaultFilesystem(WriteBackFilesystem(OsFilesystem()), self.board)

    def sleep(self, seconds):
        self.now += round(seconds * SECOND)

    def times_ms(self, directory, operations, **policy):
        with closing(SegmentIO(self.fs, str(directory), SyncPolicy(**policy))) as io:
            io.perform(Create("f"))
            for operation in operations:
                began = self.now
                io.perform(operation)
                yield round((self.now - began) / MS)


def write(page, size):
    return Write("f", page * PAGE, [b"x" * size], size)


@pytest.mark.parametrize(
    ("policy", "expected"),
    [({}, [0, 0, 25]), ({"io": "direct"}, [20, 20, 5]), ({"sync": "o_dsync"}, [25, 25, 5])],
)
def test_the_call_that_reaches_the_disk_pays_even_after_healing(policy, expected, tmp_path):
    rig, operations = Rig(), [write(0, 20 * PAGE), write(0, 20 * PAGE), Sync("f")]
    rig.board.heal()
    assert [*rig.times_ms(tmp_path, operations, **policy)] == expected


def test_adjacent_pages_are_one_operation(tmp_path):
    operations = [*(write(page, 1) for page in (0, 1, 5, 9)), Sync("f")]
    assert sum(Rig().times_ms(tmp_path, operations)) == 3 * 4 + 5


@pytest.mark.parametrize(
    ("policy", "expected"), [({}, 5), ({"io": "direct"}, 5), ({"prepare": "zero_fill"}, 205)]
)
def test_only_the_policy_zero_fill_spends_the_disk_on_zeros(policy, expected, tmp_path):
    rig = Rig()
    operations = [ZeroFill("f", 0, 200 * PAGE), Sync("f")]
    assert sum(rig.times_ms(tmp_path, operations, **policy)) == expected
    assert rig.fs.open_read(f"{tmp_path}/f").size() == 200 * PAGE


@pytest.mark.parametrize("unseen_pages", [0, 90])
def test_writing_without_syncs_cannot_exceed_the_rate(unseen_pages):
    rig = Rig()
    for number in range(2000):
        rig.disk.write_back("engine", unseen_pages * PAGE)
        rig.disk.write(rig.now, "log", number * 10 * PAGE, 10 * PAGE)
    needed = 2000 * (10 + unseen_pages) * MS
    assert 0.95 * needed - BACKLOG_NS_MAX - DIRTY_NS_MAX <= rig.now <= needed


def test_writing_below_the_rate_never_waits():
    rig = Rig()
    for number in range(200):
        rig.disk.write(rig.now, "log", number * 10 * PAGE, 10 * PAGE)
        rig.sleep(0.012)
    assert rig.disk.use().waits == 0


def test_a_small_sync_waits_one_turn_for_a_large_one_which_follows_a_new_rate():
    model, large = CachedDisk(DISK), Work.of(10_000 * PAGE)
    model.serve(0, large)
    assert model.serve(0, Work.of(PAGE)) == TURN_NS + 4 * MS
    model.change(TURN_NS, Disk())
    assert (model.serve(TURN_NS, large), large) == (TURN_NS + 4 * MS, Work())


@pytest.mark.parametrize(("host_ms", "total_ms", "late_ms"), [(3, 9, 0), (12, 12, 3)])
def test_the_time_of_the_host_shows_only_as_lateness(host_ms, total_ms, late_ms):
    rig = Rig()
    rig.now = host_ms * MS
    rig.disk.sync_names(0)
    assert (rig.now, rig.disk.use().late_ns) == (total_ms * MS, late_ms * MS)


def test_a_start_pays_once_for_data_and_nothing_for_reserved_blocks(tmp_path):
    rig = Rig()
    (tmp_path / "f").write_bytes(b"x" * 30 * PAGE + bytes(30 * PAGE))
    with closing(rig.fs.open_read(f"{tmp_path}/f")) as file:
        file.pread(10 * PAGE, 0)
        file.pread(60 * PAGE, 0)
        rig.disk.warm()
        file.pread(60 * PAGE, 0)
    assert rig.now == 30 * MS


@pytest.mark.parametrize("policy", [{}, {"sync": "o_dsync"}])
def test_a_power_cut_during_a_sync_would_lose_its_data(policy, tmp_path):
    class Peeking(Rig):
        def sleep(self, seconds):
            stored.append(path.read_bytes())
            super().sleep(seconds)

    stored, path = [], tmp_path / "f"
    path.touch()
    assert sum(Peeking().times_ms(tmp_path, [write(0, 1), Sync("f")], **policy))
    assert (stored[0], path.read_bytes()) == (b"", b"x")


@pytest.mark.parametrize(("first", "second"), [("f", "f"), ("f", None), (None, "f")])
def test_a_sync_waits_for_the_pages_that_another_is_writing(first, second):
    rig = Rig()
    rig.disk.write(0, "f", 0, 30 * PAGE)
    for file in (first, second):
        rig.now = 0
        rig.disk.sync(0, rig.disk.unwritten(0, file))
        assert rig.now == 35 * MS


def test_a_recovery_reports_its_beginning_before_it_pays_for_a_read(tmp_path):
    (tmp_path / segment_name(1)).write_bytes(b"torn")
    rig, times = Rig(), []
    recover(rig.fs, str(tmp_path), on_progress=lambda *_: times.append(rig.now))
    assert times[:1] == [0] != [rig.now]


@pytest.mark.parametrize(
    ("disk", "steps_with_zeros"),
    [(Disk(4_000_000), 2), (Disk(100_000_000, 0, 500 * MS), 4)],
)
def test_a_log_finds_out_that_zeros_are_slow_and_not_only_syncs(
    disk, steps_with_zeros, tmp_path, monkeypatch
):
    monkeypatch.setattr(FaultFilesystem, "has_slow_zeros", False)  # as on a real disk
    rig, step = Rig(), 256 * PAGE
    rig.board.emulate(disk)
    with closing(SegmentIO(rig.fs, str(tmp_path), SyncPolicy())) as io:
        runner = JobRunner(None, io, lambda: rig.now)
        io.perform(Create("f"))
        for n in range(4):
            for zeros in [ZeroFill("f", n * step, step)], []:
                operations = [*zeros, write(n * 256, 1), Sync("f")]
                runner.perform(
                    SimpleNamespace(
                        operations=operations, syncs=1, entries=0, frames=0, bytes_written=0
                    )
                )
    assert rig.disk.use().bytes // step == steps_with_zeros
    with closing(rig.fs.open_read(f"{tmp_path}/f")) as file:
        assert file.pread(5 * step, 0) == b"x".ljust(step, b"\0") * 4


def test_a_disk_is_busy_for_the_time_of_its_writes_and_of_its_syncs(tmp_path):
    rig = Rig()
    *_, took_ms = rig.times_ms(tmp_path, [write(0, 10 * PAGE), Sync("f")])
    rig.sleep(1)
    use = rig.disk.use()
    assert (took_ms, use.busy_ns / MS, use.syncing_ns / MS) == (15, 15, 5)


def test_requests_that_overlap_count_once():
    device = Device()
    device.keep_busy(0, 100)
    device.occupy(20, 1, 30)
    device.keep_busy(50, 100)
    assert (device.use(60).busy_ns, device.use(500).busy_ns) == (60, 150)
    assert device.use(500).moving_ns == 30
