"""The pieces in which the thread syncs a snapshot, on a disk in virtual time."""

import random
import threading
from types import SimpleNamespace

import pytest

from node.limits import LOG_STATES
from node.storage.pace import SnapshotPace
from node.storage.snapshots import OperationThread
from wal.common.cached_disk import PAGE_BYTES, CachedDisk, Work
from wal.common.devices import Disk
from wal.common.quantiles import quantile
from wal.common.quantities import MS, SECOND
from wal.operations import Sync, Write

CHUNK = 256 << 10


class TimedIO:
    def __init__(self, rate, sync_s):
        self.rate, self.sync_s = rate, sync_s
        self.now, self.content, self.pieces = 0, bytearray(), [0]

    def perform(self, operation):
        if isinstance(operation, Write):
            assert operation.offset == len(self.content)
            self.content += b"".join(operation.buffers)
            self.pieces[-1] += operation.size
        else:
            self.rest(self.sync_s + self.pieces[-1] / self.rate)
            self.pieces.append(0)

    def rest(self, seconds):
        self.now += seconds

    def close(self):
        pass


@pytest.mark.parametrize(
    ("rate", "sync_s", "log_rate", "least", "most"),
    [
        pytest.param(10e6, 0.002, 5e6, 20e3, 40e3, id="a slow disk is held for 4 ms at most"),
        pytest.param(500e6, 0.001, 1e6, 1e6, 2.5e6, id="a fast disk gets large pieces"),
        pytest.param(10e6, 0.002, 0, 1e6, 4.2e6, id="so does an idle one"),
        pytest.param(100e6, 0.01, 90e6, 1e6, 2e6, id="a snapshot keeps up with the log"),
    ],
)
def test_the_pieces_follow_the_disk_and_the_log(
    monkeypatch, rate, sync_s, log_rate, *, least, most
):
    io, content = TimedIO(rate, sync_s), random.Random(0).randbytes(24 * CHUNK)
    thread = OperationThread(io, logged=lambda: int(io.now * log_rate))
    monkeypatch.setattr("node.storage.snapshots.time", SimpleNamespace(monotonic=lambda: io.now))
    monkeypatch.setattr(thread._closing, "wait", io.rest)
    for at in range(0, len(content), CHUNK):
        thread.run(
            [Write("a", at, (content[at : at + 8], content[at + 8 : at + CHUNK]), CHUNK)], None
        )
    ended = threading.Event()
    thread.run([], lambda _: ended.set())
    assert ended.wait(30)
    thread.close()
    assert io.content == content
    assert least < max(io.pieces) < most


def test_at_half_load_a_snapshot_keeps_p99_of_the_log_below_three_medians():
    """The row `disk-snapshot` of `bench replication`, with one node and no processor."""
    disk, size, interval = CachedDisk(Disk(10_000_000, 0, 2 * MS)), 64 << 10, SECOND // 76
    times = []

    def synced(now, size):
        work = Work.of(size + PAGE_BYTES)
        while work:
            yield now
            now = disk.serve(now, work)
        yield now + disk.disk.sync_ns
        return now + disk.disk.sync_ns

    def log(now=0):
        while True:
            now = max(now, len(times) * interval)
            due = range(len(times), now // interval + 1)
            now = yield from synced(now, len(due) * size)
            times.extend(now - n * interval for n in due)

    def snapshot(now=SECOND, left=16_000_000):
        pace = SnapshotPace(76 * size)
        while left > 0:
            took = (yield from synced(now, pace.piece_bytes)) - now
            now, left = now + 2 * took, left - pace.piece_bytes
            yield now
            pace.synced(pace.piece_bytes, took / SECOND, len(times) * size)

    threads = {log(): 0, snapshot(): 0}
    while (at := next(first := min(threads, key=threads.get), None)) is not None:
        threads[first] = at
    assert quantile(times[76:], 0.99) < 3 * quantile(times[:76], 0.5)
    assert len(times[76:]) * size < LOG_STATES * 16_000_000


def test_pieces_grow_if_syncs_stay_slower_than_the_first():
    pace = SnapshotPace(0)
    pace.synced(pace.piece_bytes, 0.004, 1)
    first = pace.piece_bytes
    for logged in range(2, 200):
        pace.synced(pace.piece_bytes, 0.05 + pace.piece_bytes / 10e6, logged)
    assert 4 * first < pace.piece_bytes <= 0.05 * 10e6


def test_after_a_stall_of_ten_minutes_the_thread_rests_for_a_second(monkeypatch):
    io = TimedIO(10e6, 600)
    thread, ended = OperationThread(io), threading.Event()
    monkeypatch.setattr("node.storage.snapshots.time", SimpleNamespace(monotonic=lambda: io.now))
    monkeypatch.setattr(thread._closing, "wait", io.rest)
    thread.run([Sync("a")], lambda _: ended.set())
    assert ended.wait(30)
    thread.close()
    assert io.now == 601
