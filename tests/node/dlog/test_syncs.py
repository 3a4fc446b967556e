"""Records on storage nodes without syncs: when they become durable, and what a sequencer believes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from node.dlog.epochs import Epoch
from node.dlog.loop import Loop
from node.dlog.messages import Buffered, Describe, Done, Seal, Store
from node.dlog.quorums import Placement, Replication
from node.dlog.records import Head, Origin, Totals
from node.dlog.storage import Storage
from node.dlog.syncs import Syncs
from tests.node.rig import open_store
from tests.wal.support import IDENTITY, SMALL
from wal import Log, OpenOptions
from wal.checksum import crc32c
from wal.common.quantities import MS
from wal.faults.memory_disk import MemoryDisk

PARTITION, TERM, GROUP = 7, 2, 1
NODES = (1, 2, 3)


def head_at(offset):
    return Head(PARTITION, TERM, offset, 1, NODES, 0, Totals(), Origin(), 1, crc32c(b"x"))


class Desk:
    """Three storage nodes, and the `Syncs` of a sequencer that needs two copies."""

    def __init__(self, commit="buffered"):
        self.policy = replace(SMALL, commit=commit, driver="inline")
        self.disks = {node: MemoryDisk() for node in NODES}
        self.nodes = {node: self.open(node) for node in NODES}
        self.loop, self.up, self.renewals = Loop(self.send), set(NODES), []
        liveness = SimpleNamespace(up=lambda: self.up)
        self.syncs = Syncs(SimpleNamespace(loop=self.loop, liveness=liveness), PARTITION)
        epoch = Epoch(TERM, 1, Placement(Replication(), NODES), 0)
        self.loop.spawn(self.syncs.run(epoch, lambda: self.renewals.append(self.loop.now)))

    def open(self, node):
        opened = Log.open(self.disks[node], "/dlog", IDENTITY, OpenOptions(self.policy))
        return Storage(opened, open_store(MemoryDisk())[0], lambda: None)

    def send(self, node, number, request):
        async def answer():
            found = self.nodes[node].describe(request)
            await self.nodes[node].sync(found.heads)
            self.loop.receive(node, number, found)

        self.loop.spawn(answer())

    def run(self, task):
        results = []

        async def keep():
            results.append(await task)

        self.loop.spawn(keep())
        while not results:
            for storage in self.nodes.values():
                storage.turn(self.loop.now)
            self.loop.run(self.loop.now + MS)
        return results[0]

    def store(self, node, offset, term=TERM):
        request = Store(PARTITION, term, head_at(offset), b"x")
        return self.run(self.nodes[node].store(GROUP, request))

    def release(self, offset, holders):
        assert {type(self.store(node, offset)) for node in holders} == {Buffered}
        self.syncs.note_buffered(head_at(offset))

    def cut(self, node):
        """Cut the power, and return the offsets that the node still has."""
        self.disks[node].power_cut(None)
        self.nodes[node] = self.open(node)
        return [x.offset for x in self.nodes[node].describe(Describe(PARTITION, TERM, 0, 9)).heads]


@pytest.mark.parametrize(
    ("commit", "term", "reply", "kept"),
    [
        ("group", TERM, Done, [0]),
        ("buffered", TERM, Buffered, []),
        ("buffered", TERM + 1, Done, [0]),
    ],
    ids=["syncs on", "syncs off", "recovery"],
)
def test_done_means_durable(commit, term, reply, kept):
    desk = Desk(commit)
    assert type(desk.store(1, 0, term)) is reply
    assert desk.cut(1) == kept


def test_a_repeated_seal_names_only_durable_batches():
    desk = Desk()
    seal = Seal(PARTITION, TERM, TERM, 0)
    desk.run(desk.nodes[1].seal(GROUP, seal))
    desk.store(1, 0)
    assert desk.run(desk.nodes[1].seal(GROUP, seal)).heads == [head_at(0)]
    assert desk.cut(1) == [0]


def test_records_are_synced_on_demand_wherever_their_copies_are():
    desk = Desk()
    desk.release(0, (1, 2))
    desk.release(1, (2, 3))
    assert not desk.syncs.has(1)
    assert desk.run(desk.syncs.reach(2))
    assert [desk.cut(node) for node in NODES] == [[0], [0, 1], [1]]


@pytest.mark.parametrize("has_returned", [True, False])
def test_a_copy_that_a_power_cut_took_does_not_count_and_ends_the_epoch(has_returned):
    desk = Desk()
    desk.release(0, (1, 2, 3))
    desk.release(1, (1, 2))
    desk.cut(2)
    desk.up -= set() if has_returned else {2}
    assert not desk.run(desk.syncs.reach(2, 500 * MS))
    assert desk.syncs.has(1)
    assert "offset 1 lacks durable copies" in desk.syncs.problem
    assert desk.renewals
