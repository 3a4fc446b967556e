"""Nodes that share one small disk: it fills up, and they go on by themselves."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, ClassVar

import pytest

from node.kv.commands import Operation, delete, encode, put
from node.lanes.client_wire import ReadReply, Refusal, Reply, Status, WriteReply
from node.raft.types import Role
from node.storage.compaction import CompactionPolicy
from tests.node.rig import MS, SESSION, Cluster, SnapshotNode, put_entry, read_of, write_of
from tests.wal.support import SMALL
from wal.faults.memory_disk import MemoryDisk

SEGMENT = SMALL.segment_bytes
CAPACITY = 64 * SEGMENT
VALUE = b"x" * 15_000
STEP_MS = 10


class SharedDisk(MemoryDisk):
    """A directory of its own on a disk that all of them fill."""

    tenants: ClassVar[list[SharedDisk]] = []
    others: ClassVar[int] = 0
    """Bytes of somebody else."""

    def __init__(self) -> None:
        super().__init__()
        self.capacity = CAPACITY
        self.tenants.append(self)

    def used(self) -> int:
        return self.others + sum(super(SharedDisk, tenant).used() for tenant in self.tenants)


class Tenant(SnapshotNode):
    """A node on the shared disk; by its policy alone, its log would fill the disk."""

    compaction = CompactionPolicy(CAPACITY, CAPACITY, look_ns=MS, retain_ns=1 << 60)

    def boot(self) -> None:
        if not isinstance(self.disk, SharedDisk):
            self.disk = SharedDisk()
        super().boot()


class House(Cluster):
    """Three tenants, a client of their leader, and time."""

    def __init__(self) -> None:
        SharedDisk.tenants.clear()
        SharedDisk.others = 0
        super().__init__(3, make=Tenant)
        self.leader = self.elect(1)
        self.acknowledged = self.sent = 0
        self.leader.runtime.write(write_of(SESSION))
        self.pass_time(5)
        [(_, reply)] = self.leader.replies.take()
        assert isinstance(reply, WriteReply)
        self.session = int.from_bytes(reply.outcomes[0].detail, "little")

    def pass_time(self, steps: int) -> None:
        """Let everybody act, and 10 ms pass, so many times."""
        for _ in range(steps):
            for node in self.nodes.values():
                node.clock.now += STEP_MS * MS
                if node.store.disk_full:
                    node.store.log.retry()
                node.sync()
            self.deliver()

    def write(self, total: int) -> bool:
        """Overwrite one key until so many bytes are acknowledged; False: the disk is full before."""
        for _ in range(total // len(VALUE)):
            self.submit(put(b"k", VALUE))
            [(_, reply)] = self.replies()
            if isinstance(reply, Refusal):
                assert reply.status is Status.DISK_FULL
                return False
            self.acknowledged += 1
        return True

    def submit(self, operation: Operation) -> None:
        """Send the leader one operation."""
        self.sent += 1
        self.leader.runtime.write(write_of(encode(operation, self.session, self.sent, self.sent)))

    def take_all(self) -> None:
        """Somebody else takes every free byte."""
        SharedDisk.others += self.leader.disk.space("").free

    def fill(self, left: int = CAPACITY // 20) -> None:
        """Somebody else fills half of the reserve too, whatever the nodes give up."""
        for _ in range(5):
            SharedDisk.others += self.leader.disk.space("").free - left
            self.pass_time(5)
        assert all(node.store.disk_full for node in self.nodes.values())

    def read(self) -> object:
        """Ask the leader for the key."""
        self.leader.runtime.read(read_of([1, b"k"]))
        [(_, reply)] = self.replies()
        return reply

    def replies(self) -> list[tuple[bytes, Reply]]:
        """Return what the leader answers, within some seconds."""
        for _ in range(500):
            if replies := self.leader.replies.take():
                return replies
            self.pass_time(1)
        raise AssertionError(f"no answer after {self.acknowledged} acknowledged writes")

    def versions(self) -> list[int]:
        """How often the key was written, as each node has it; 0: it is absent."""
        found: list[Any] = []
        for node in self.nodes.values():
            found += node.runtime.machine.query_all([[1, b"k"]])
        return [item[-1] if item else 0 for _, item in found]


@pytest.fixture
def house() -> House:
    return House()


@pytest.mark.long("extended")
def test_a_cluster_goes_on_after_log_that_is_kept_for_a_frozen_node_has_filled_its_disk(
    house: House,
) -> None:
    for _ in range(2):
        house.cut = {3}
        assert not house.write(CAPACITY), "the log that node 3 needs fills the disk"
        house.pass_time(300)
        assert not house.write(CAPACITY), "and is kept: nothing else could bring node 3 back"
        house.heal()
        house.pass_time(100)
        assert house.versions() == [house.acknowledged] * 3
        assert house.write(CAPACITY), "with all nodes there the disk never fills up"


@pytest.mark.long("extended")
def test_logs_are_looked_at_as_fast_as_they_grow(house: House) -> None:
    for node in house.nodes.values():
        assert node.multi.compactor is not None
        node.multi.compactor._look_at = 1 << 62
        node.multi.compactor._policy = replace(Tenant.compaction, look_ns=1 << 62)
    assert house.write(2 * CAPACITY), "the disk never fills up"


def test_a_leader_that_is_elected_on_a_full_disk_serves_reads(house: House) -> None:
    house.write(CAPACITY // 4)
    house.fill()
    assert not house.write(len(VALUE))
    house.cut = {1}
    house.pass_time(200)
    house.leader = next(node for node in (house[2], house[3]) if node.core.role is Role.LEADER)
    assert isinstance(house.read(), ReadReply)


def test_nodes_that_start_on_a_full_disk_serve_reads(house: House) -> None:
    house.write(CAPACITY // 4)
    house.fill()
    for node in house.nodes.values():
        node.disk.kill()
        node.boot()
    house.leader = house.elect(1)
    assert isinstance(house.read(), ReadReply)


@pytest.mark.long("extended")
def test_a_node_that_catches_up_leaves_space_for_the_others(house: House) -> None:
    """Node 3 needs log that the others keep for node 1: they cannot make room."""
    house.cut = {3}
    assert not house.write(CAPACITY)
    house.cut = {1}
    house[2].clock.now += 1_000 * MS
    house.pass_time(300)
    assert house[3].disk.space("").free > len(VALUE)
    house.heal()
    house.pass_time(300)
    assert house.versions() == [house.acknowledged] * 3


def test_a_leader_takes_few_writes_at_once_while_little_is_free(house: House) -> None:
    """Each node on the disk writes them all, and the reserve is not for them."""
    house.cut = {3}
    while house.leader.store.share_bytes > 3 * len(VALUE):
        assert house.write(len(VALUE))
    for seq in range(1, 9):
        entry = put_entry(house.session, house.acknowledged + seq, b"k", VALUE)
        house.leader.runtime.write(write_of(entry))
    refused = [reply.status for _, reply in house.replies() if isinstance(reply, Refusal)]
    assert len(refused) >= 5
    assert set(refused) == {Status.BUSY}, "clients try these again by themselves"


def test_a_write_for_which_a_follower_finds_no_room_is_refused_and_reads_go_on(
    house: House,
) -> None:
    """Stored by the leader alone it could never be committed, and no later entry either."""
    house.cut = {3}
    SharedDisk.others = house.leader.disk.space("").room - 1_000
    house.pass_time(5)
    assert house.leader.store.write_bytes_max < 150_000 < house.leader.disk.space("").free
    entry = put_entry(house.session, house.acknowledged + 1, b"big", b"x" * 150_000)
    house.leader.runtime.write(write_of(entry))
    [(_, reply)] = house.replies()
    assert isinstance(reply, Refusal)
    assert reply.status is Status.DISK_FULL
    assert isinstance(house.read(), ReadReply)


def start_without_a_free_byte(house: House) -> None:
    """Somebody else takes every byte, before and after a crash of all nodes."""
    house.take_all()
    for node in house.nodes.values():
        node.disk.kill()
    house.take_all()
    for node in house.nodes.values():
        node.boot()
    house.take_all()
    house.leader = house.elect(1)
    house.fill(0)


def test_nodes_that_start_without_a_free_byte_serve_reads_and_take_deletes(house: House) -> None:
    house.write(CAPACITY // 4)
    start_without_a_free_byte(house)
    assert isinstance(house.read(), ReadReply)
    assert not house.write(len(VALUE)), "a put needs space"
    house.submit(delete(b"k"))
    [(_, reply)] = house.replies()
    assert isinstance(reply, WriteReply)
    house.pass_time(10)
    assert house.versions() == [0] * 3, "every node applied it"


def test_a_cluster_frees_its_disk_by_itself_when_keys_are_deleted(house: House) -> None:
    """Only a snapshot releases log, and there is not a free byte for it, but the reserve."""
    keys = [b"key %d" % number for number in range(CAPACITY // 16 // len(VALUE))]
    for key in keys:
        house.submit(put(key, VALUE))
        assert isinstance(house.replies()[0][1], WriteReply)
    start_without_a_free_byte(house)
    for key in keys:
        house.submit(delete(key))
        assert isinstance(house.replies()[0][1], WriteReply)
    house.pass_time(300)
    assert house.write(len(VALUE)), "the snapshots are small now, and the log is released"
