"""What a Raft log without syncs still makes durable before it reports a write."""

from dataclasses import replace

import pytest

from node.kv import commands
from node.ports import GroupWrite
from node.raft.ready import PersistToken
from node.raft.types import HardState
from node.wire.codec import build_batch
from node.wire.compression import BatchCompression
from tests.node.rig import open_store
from tests.wal.support import SMALL
from wal.common.quantities import SECOND
from wal.compression import Codec
from wal.faults.memory_disk import MemoryDisk

TOKEN = PersistToken(0, HardState(1), 0, 0)
PARTITIONS = 7


class Node:
    """A log in which the groups 0, 1 and PARTITIONS have a durable first entry of term 1."""

    def __init__(self, **policy):
        self.disk, self.last = MemoryDisk(), {}
        self.policy = replace(SMALL, commit="buffered", **policy)
        self.store, self.driver, _ = open_store(self.disk, policy=self.policy)
        self.store.always_sync([PARTITIONS])
        for group in (0, 1, PARTITIONS):
            self.put(group=group)
        self.finish()

    def put(self, key=b"key", *, group=0, term=1, state=None, codec=Codec.NONE):
        index = self.last[group] = self.last.get(group, 0) + 1
        entry = commands.encode(commands.put(key, bytes(8_000 if codec or state else 8)), 1, 1, 1)
        parts = [(1, len(entry).to_bytes(4, "little") + entry)]
        batch = build_batch((group, term, index), 0, parts, BatchCompression(codec, int))
        return self.store.append([GroupWrite(group, None, (batch,), state, TOKEN)])

    def step(self):
        self.driver.pump()
        return [done.number for done in self.store.completions()]

    def finish(self):
        return [number for _ in range(20) for number in self.step()]

    def kept_after_cut(self, group):
        self.disk.power_cut(None)
        return len(open_store(self.disk, policy=self.policy)[2][group].batches)


@pytest.mark.parametrize(
    ("write", "is_durable"),
    [
        ({}, False),
        ({"key": b"/archive/2024"}, False),
        ({"key": b"/dlog/notes"}, False),
        ({"key": b"/dlog/catalog"}, True),
        ({"key": b"\0raftdeck/any"}, True),
        ({"key": b"/dlog/catalog", "codec": Codec.LZ4}, True),
        ({"key": b"/archive/" + 32 * b"a" + b"/segments/1"}, True),
        ({"key": b"/percolator/central/a", "group": 1}, True),
        ({"group": PARTITIONS}, True),
        ({"term": 2}, True),
        ({"state": HardState(1, 1)}, True),
    ],
    ids=str,
)
def test_only_the_writes_of_clients_are_reported_before_they_are_durable(write, is_durable):
    if "codec" in write:
        pytest.importorskip("lz4")
    node = Node(job_bytes_max=4096)  # so a hard state does not share its sync with the entry
    number = node.put(**write)
    assert any(number in node.step() for _ in range(20))
    assert node.kept_after_cut(write.get("group", 0)) == 1 + is_durable


def test_later_writes_are_reported_behind_a_forced_sync():
    node = Node()
    numbers = [node.put(key) for key in (b"a", b"/dlog/catalog", b"b", b"/dlog/catalog", b"c")]
    assert node.step() == numbers[:1]
    assert node.finish() == numbers[1:]


@pytest.mark.parametrize("cause", ["own key", "syncs on"])
def test_a_sync_without_new_entries_counts_as_a_stall_until_it_ends(cause):
    node = Node()
    node.put(b"/dlog/catalog" if cause == "own key" else b"key")
    node.step()
    if cause == "syncs on":
        node.store.log.change_policy(SMALL)
    for now in (SECOND, 3 * SECOND):
        node.store.check_disk(now)
    assert node.store.stalled_ns == 2 * SECOND
    node.finish()
    node.store.check_disk(4 * SECOND)
    assert node.store.stalled_ns == 0
