"""A storage node frees the space of removed records, also on a full disk."""

from contextlib import suppress

import pytest

from node.dlog.records import Batch, Head, Origin, Totals
from node.dlog.refusals import RefusalError
from node.dlog.storage import Storage
from node.limits import MIB
from tests.node.rig import open_store
from tests.wal.support import IDENTITY
from wal import Log, OpenOptions, SyncPolicy
from wal.checksum import crc32c
from wal.common.quantities import SECOND
from wal.faults.memory_disk import MemoryDisk

KEPT, REMOVED = 1, 2


class Node:
    """Both logs of a node on one disk. The records of two partitions alternate."""

    def __init__(self, kept_bytes: int, count: int) -> None:
        self.fs, self.now = MemoryDisk(), 0
        self.disk, driver, _ = open_store(self.fs)
        driver.drain()
        options = OpenOptions(SyncPolicy(segment_bytes=16 * MIB, driver="inline"))
        opened = Log.open(self.fs, "/dlog", IDENTITY, options)
        self.held = False
        self.storage = Storage(opened, self.disk, lambda: None, is_held=lambda: self.held)
        for offset in range(count):
            self.keep(KEPT, offset, kept_bytes)
            self.keep(REMOVED, offset, MIB // 2)

    def keep(self, partition: int, offset: int, size: int) -> None:
        payload = bytes([offset]) * size
        head = Head(partition, 1, offset, 1, (1,), 0, Totals(), Origin(), size, crc32c(payload))
        self.storage.keep(Batch(head, payload))
        self.turn()

    def turn(self) -> None:
        for _ in range(2):
            self.now += SECOND
            self.disk.check_disk(self.now)
            self.storage.turn(self.now)

    def leave(self, free: int) -> None:
        self.fs.capacity = self.fs.used() + free
        self.turn()

    def remove(self, partition: int) -> None:
        self.storage.follow(partition, None)
        steps = self.storage.collect()
        with suppress(StopIteration):
            while moved := steps.send(None):
                self.turn()
                assert moved.done, "a move that waits for space would stop all later releases"
        self.turn()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("count", [24, 60], ids=["current segment", "two segments"])
def test_removed_records_leave_a_disk_without_a_free_byte(count: int) -> None:
    node = Node(100, count)
    node.leave(0)
    node.remove(REMOVED)
    assert node.fs.used() < 7 * MIB
    assert not node.disk.space.disk_full
    for offset in range(count):
        assert node.storage.batch(KEPT, 1, offset).payload == bytes([offset]) * 100


@pytest.mark.long(1, core=True)
def test_writes_and_repairs_leave_space_to_move_the_records_of_a_segment() -> None:
    node = Node(MIB // 2, 30)
    node.leave(12 * MIB)
    assert node.disk.space.disk_full
    with pytest.raises(RefusalError):
        node.keep(KEPT, 30, MIB)
    node.remove(REMOVED)
    assert not node.disk.space.disk_full


def test_a_node_reports_records_that_it_has_no_space_to_move() -> None:
    node = Node(MIB // 2, 30)
    node.leave(0)
    node.remove(REMOVED)
    assert "trim the logs with the oldest records" in node.disk.problem
    node.remove(KEPT)
    assert not node.disk.problem
    assert not node.disk.space.disk_full


def test_a_node_reports_that_a_backup_keeps_its_disk_full() -> None:
    node = Node(100, 24)
    node.leave(0)
    node.held = True
    node.remove(REMOVED)
    assert "until a backup" in node.disk.problem
    node.held = False
    node.remove(REMOVED)
    assert not node.disk.problem
    assert not node.disk.space.disk_full
