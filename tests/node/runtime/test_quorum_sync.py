"""Without syncs, no snapshot has entries that a power cut can take from the other nodes."""

from dataclasses import replace

import pytest

from node.runtime.compaction import RETRY_NS_MIN
from node.runtime.quorum_sync import GIVE_UP_NS
from tests.node.rig import GROUP, MS, SESSION, Cluster, SnapshotNode, write_of
from tests.wal.support import SMALL


class Unsynced(SnapshotNode):
    def __init__(self, number, voters, groups):
        super().__init__(number, voters, groups, replace(SMALL, commit="buffered"))


@pytest.fixture
def cluster():
    """Three nodes that have applied the entries 1 and 2. Only the first is durable."""
    cluster = Cluster(3, make=Unsynced)
    leader = cluster.elect(1)
    leader.runtime.write([write_of(SESSION)])
    leader.turn()
    wait(cluster, 100 * MS)
    assert [node.runtime.applied for node in cluster.nodes.values()] == [2, 2, 2]
    return cluster


def wait(cluster, ns):
    for _ in range(ns // (50 * MS)):
        for node in cluster.nodes.values():
            node.clock.now += 50 * MS
        for _ in range(3):
            cluster.settle()


def ends_after_a_cut(cluster):
    for node in cluster.nodes.values():
        node.disk.power_cut(None)
        node.boot()
    return [node.core.log.last_index for node in cluster.nodes.values()]


@pytest.mark.parametrize(("taker", "ends"), [(None, [1, 1, 1]), (1, [2, 2, 1]), (2, [2, 2, 1])])
def test_a_quorum_keeps_the_entries_of_a_snapshot(cluster, taker, ends):
    cluster.cut = {3}
    if taker:
        cluster[taker].multi.compactor.hurry(GROUP)
        wait(cluster, 50 * MS)
        assert cluster[taker].runtime.snapshot_index == 2
    assert ends_after_a_cut(cluster) == ends


def test_an_isolated_node_gives_its_snapshot_up_and_takes_it_later(cluster):
    cluster.cut, node = {3}, cluster[3]
    node.multi.compactor.hurry(GROUP)
    wait(cluster, GIVE_UP_NS + 100 * MS)
    assert node.runtime.snapshot_index == 0
    assert "no quorum has synced" in node.multi.compactor.problem
    cluster.heal()
    wait(cluster, 2 * RETRY_NS_MIN)
    assert node.runtime.snapshot_index >= 2
    assert not node.multi.compactor.problem
