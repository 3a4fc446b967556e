"""Nodes that share one small disk: it fills up, and they go on by themselves."""

from contextlib import closing
from dataclasses import replace
from typing import Any, ClassVar

import pytest

from node.kv.commands import Operation, delete, encode, put
from node.raft.types import Role
from node.runtime.compaction import CompactionPolicy
from node.storage.budget import SHARES
from node.storage.reserve import RESERVE_FILE
from node.wire.client import ReadReply, Refusal, Reply, Status, WriteReply
from tests.node.rig import (
    MS,
    SESSION,
    SNAPSHOTS,
    Cluster,
    SnapshotNode,
    put_entry,
    read_of,
    write_of,
)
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

    def __init__(self, groups: int = 1) -> None:
        SharedDisk.tenants.clear()
        SharedDisk.others = 0
        super().__init__(3, groups, make=Tenant)
        self.leader = self.elect(1)
        self.acknowledged = self.sent = 0
        self.leader.runtime.write([write_of(SESSION)])
        self.pass_time(5)
        [(_, reply)] = self.leader.replies.take()
        assert isinstance(reply, WriteReply)
        self.session = int.from_bytes(reply.outcomes[0].detail, "little")

    def pass_time(self, steps: int) -> None:
        """Let everybody act, and 10 ms pass, so many times."""
        for _ in range(steps):
            for node in self.nodes.values():
                node.clock.now += STEP_MS * MS
                if node.store.space.disk_full:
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
        self.leader.runtime.write([write_of(encode(operation, self.session, self.sent, self.sent))])

    def take_all(self) -> None:
        """Somebody else takes every free byte."""
        SharedDisk.others += self.leader.disk.space("").free

    def fill(self, left: int = CAPACITY // 20) -> None:
        """Somebody else fills half of the reserve too, whatever the nodes give up."""
        for _ in range(5):
            SharedDisk.others += self.leader.disk.space("").free - left
            self.pass_time(5)
        assert all(node.store.space.disk_full for node in self.nodes.values())

    def read(self) -> object:
        """Ask the leader for the key."""
        self.leader.runtime.read([read_of([1, b"k"])])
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


def accepts(house: House, operation: Operation) -> bool:
    house.submit(operation)
    return isinstance(house.replies()[0][1], WriteReply)


@pytest.mark.long(30)
def test_log_for_an_absent_node_does_not_fill_the_disk(house: House) -> None:
    for _ in range(2):
        house.cut = {3}
        assert house.write(CAPACITY), "node 3 can fetch a snapshot instead"
        house.heal()
        house.pass_time(100)
        assert house.versions() == [house.acknowledged] * 3
        assert house.write(CAPACITY), "with all nodes there the disk never fills up"


@pytest.mark.long(10)
def test_logs_are_looked_at_as_fast_as_they_grow(house: House) -> None:
    for node in house.nodes.values():
        assert node.multi.compactor is not None
        node.multi.compactor._check_at = 1 << 62
        node.multi.compactor.policy = replace(Tenant.compaction, look_ns=1 << 62)
    assert house.write(2 * CAPACITY), "the disk never fills up"


@pytest.mark.long(1, core=True)
def test_a_leader_that_is_elected_on_a_full_disk_serves_reads(house: House) -> None:
    house.write(CAPACITY // 4)
    house.fill()
    assert not house.write(len(VALUE))
    house.cut = {1}
    house.pass_time(200)
    house.leader = next(node for node in (house[2], house[3]) if node.core.role is Role.LEADER)
    assert isinstance(house.read(), ReadReply)


@pytest.mark.long(1, core=True)
def test_nodes_that_start_on_a_full_disk_serve_reads(house: House) -> None:
    house.write(CAPACITY // 4)
    house.fill()
    for node in house.nodes.values():
        node.disk.kill()
        node.boot()
    house.leader = house.elect(1)
    assert isinstance(house.read(), ReadReply)


@pytest.mark.long(3)
def test_writes_commit_after_the_leader_dies_while_another_node_is_far_behind(house: House) -> None:
    house.cut = {3}
    house.write(CAPACITY)
    house.take_all()
    house.cut = {1}
    house.pass_time(500)
    house.leader = next(node for node in (house[2], house[3]) if node.core.role is Role.LEADER)
    assert isinstance(house.read(), ReadReply)
    assert house.versions() == [house.acknowledged] * 3
    house.heal()
    house.pass_time(300)
    assert house.versions() == [house.acknowledged] * 3


def test_a_leader_takes_few_writes_at_once_while_little_is_free(house: House) -> None:
    """Each node on the disk writes them all, and the reserve is not for them."""
    house.cut = {3}
    SharedDisk.others = house.leader.disk.space("").room - SHARES * 3 * len(VALUE)
    house.pass_time(5)
    for seq in range(1, 9):
        entry = put_entry(house.session, house.acknowledged + seq, b"k", VALUE)
        house.leader.runtime.write([write_of(entry)])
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
    assert house.leader.store.space.write_bytes_max < 150_000 < house.leader.disk.space("").free
    entry = put_entry(house.session, house.acknowledged + 1, b"big", b"x" * 150_000)
    house.leader.runtime.write([write_of(entry)])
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


@pytest.mark.long(1, core=True)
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


@pytest.mark.long(1, core=True)
def test_a_cluster_frees_its_disk_by_itself_when_keys_are_deleted(house: House) -> None:
    """Only a snapshot releases log, and there is not a free byte for it, but the reserve."""
    keys = [b"key %d" % number for number in range(CAPACITY // 16 // len(VALUE))]
    for key in keys:
        assert accepts(house, put(key, VALUE))
    start_without_a_free_byte(house)
    for key in keys:
        assert accepts(house, delete(key))
    house.pass_time(300)
    assert house.write(len(VALUE)), "the snapshots are small now, and the log is released"


def reserves(house: House) -> list[int]:
    sizes = []
    for node in house.nodes.values():
        with closing(node.disk.open_read(f"{SNAPSHOTS}/{RESERVE_FILE}")) as file:
            sizes.append(file.size())
    return sizes


@pytest.mark.long(1, core=True)
def test_the_history_does_not_keep_the_disk_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tenant, "history_bytes", CAPACITY // 16)
    house = House()
    assert house.write(CAPACITY // 4)
    house.fill(0)
    assert accepts(house, delete(b"k"))
    house.pass_time(800)
    assert house.write(len(VALUE))
    histories = [node.runtime.machine.state.history for node in house.nodes.values()]
    assert len({history.oldest for history in histories}) == 1
    assert {history.bytes_max for history in histories} == {CAPACITY // 16}


@pytest.mark.long(1, core=True)
def test_deleting_a_third_of_the_keys_that_filled_the_disk_brings_puts_back(house: House) -> None:
    count = 0
    for _ in range(3):
        while accepts(house, put(b"%d" % count, VALUE)):
            count += 1
        house.pass_time(200)
    for number in range(count // 3):
        assert accepts(house, delete(b"%d" % number))
    house.pass_time(300)
    assert house.write(count // 6 * len(VALUE))


@pytest.mark.long(1, core=True)
def test_quiet_groups_do_not_keep_the_disk_full_for_an_absent_node() -> None:
    house = House(groups=2)
    house.pass_time(100)
    house.cut = {3}
    house.pass_time(100)
    for node in house.nodes.values():
        if (quiet := node.multi.groups[1]).core.role is Role.LEADER:
            assert quiet.write_own([put(b"quiet", bytes(1000))], node.clock.now)
    assert house.write(CAPACITY // 8)
    house.take_all()
    house.pass_time(500)
    assert house.write(len(VALUE))


@pytest.mark.parametrize("left", ["000000-0000000000000009.snap.tmp", RESERVE_FILE])
def test_a_kill_while_the_reserve_is_used_or_refilled_does_not_lose_it(
    house: House, left: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Space that a node returns to the disk goes to whoever writes next."""

    def unlink(disk: SharedDisk, path: str) -> None:
        MemoryDisk.unlink(disk, path)
        house.take_all()

    monkeypatch.setattr(SharedDisk, "unlink", unlink)
    for node in house.nodes.values():
        node.disk.kill()
        if left == RESERVE_FILE:
            with closing(node.disk.open(f"{SNAPSHOTS}/{left}")) as file:
                file.truncate(0)
        else:
            node.disk.rename(f"{SNAPSHOTS}/{RESERVE_FILE}", f"{SNAPSHOTS}/{left}")
        node.boot()
    assert reserves(house) == [SMALL.reserve] * 3


@pytest.mark.long(1, core=True)
def test_snapshots_that_fail_on_a_full_disk_do_not_lose_the_reserve(house: House) -> None:
    assert accepts(house, put(b"more than the reserve", VALUE))
    assert house.write(CAPACITY // 16)
    for node in house.nodes.values():
        node.disk.before = lambda *_: house.take_all()
    house.take_all()
    house.pass_time(400)
    assert "cannot write a snapshot" in house.leader.multi.compactor.problem
    for node in house.nodes.values():
        node.disk.before = lambda *_: None
    assert accepts(house, delete(b"more than the reserve"))
    house.pass_time(700)
    assert house.write(len(VALUE))
    assert reserves(house) == [SMALL.reserve] * 3


def test_a_large_put_under_way_commits_when_the_nodes_have_released_their_logs(
    house: House,
) -> None:
    assert house.write(CAPACITY // 16)
    house.submit(put(b"large", bytes(100_000)))
    house.deliver()
    house.deliver()
    assert all(node.store.queued_bytes > 100_000 for node in house.nodes.values())
    house.take_all()
    assert isinstance(house.replies()[0][1], WriteReply)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("sizes", [[100_000], [3_000] * 30], ids=["large", "many"])
def test_puts_under_way_that_find_no_space_are_reported_and_spare_the_reserve(
    house: House, sizes: list[int]
) -> None:
    for size in sizes:
        house.submit(put(b"large", bytes(size)))
        house.deliver()
    house.deliver()
    house.take_all()
    house.pass_time(5)
    assert "bytes of pending writes" in house.leader.multi.compactor.problem
    start_without_a_free_byte(house)
    assert accepts(house, delete(b"k"))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("prepare", ["append", "fallocate", "zero_fill"])
def test_a_log_without_prepared_space_takes_deletes_while_the_disk_has_some(
    house: House, prepare: str
) -> None:
    for node in house.nodes.values():
        node.policy = replace(SMALL, prepare=prepare)
        node.boot()
    house.leader = house.elect(1)
    assert house.write(2 * SEGMENT)
    house.fill()
    for _ in range(20):
        assert accepts(house, delete(b"k" * 1000))


@pytest.mark.parametrize("has_ledger", [False, True])
def test_a_refusal_advises_deleting_keys_only_if_that_helps(house: House, has_ledger: bool) -> None:
    house.leader.runtime.writes._has_ledger = has_ledger
    house.fill()
    house.submit(put(b"k", VALUE))
    [(_, reply)] = house.replies()
    assert reply.status is Status.DISK_FULL
    assert ("delete keys" in reply.text) is not has_ledger
