"""Whole groups that are quiescent: they keep their leader, and replace one that is lost."""

import pytest

from node.raft.types import Role
from tests.node.raft.kit import MS, Cluster
from tests.node.raft.quiescent import all_quiescent, make_quiescent_cluster


@pytest.mark.long(1)
def test_a_quiescent_group_keeps_its_leader_however_long():
    cluster = make_quiescent_cluster()
    cluster.run(60_000 * MS)
    assert all_quiescent(cluster)
    assert {(core.leader, core.term) for _, core in cluster.cores()} == {(1, 1)}


def test_a_write_wakes_all_nodes_and_all_become_quiescent_again():
    cluster = make_quiescent_cluster()
    cluster.propose(1)
    cluster.settle()
    assert cluster.core(1).commit == 2
    cluster.run(600 * MS)
    assert all_quiescent(cluster)
    assert {(core.commit, core.term) for _, core in cluster.cores()} == {(2, 1)}


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
def test_a_node_of_a_quiescent_group_restarts_and_rejoins(number):
    cluster = make_quiescent_cluster()
    cluster.crash(number)
    cluster.run(1500 * MS)
    assert all_quiescent(cluster)
    leaders = {core.leader for _, core in cluster.cores()}
    assert len(leaders) == 1
    if number != 1:
        assert (leaders, cluster.core(1).term) == ({1}, 1), "it disturbed nobody"


def test_a_quiescent_leader_that_is_cut_off_is_replaced_and_steps_down():
    cluster = make_quiescent_cluster()
    cluster.isolate(1)
    cluster.run(700 * MS)
    assert cluster.leader() in (2, 3)
    assert cluster.core(1).role is not Role.LEADER
    cluster.heal()
    cluster.run(1500 * MS)
    assert all_quiescent(cluster)
    assert len({core.leader for _, core in cluster.cores()}) == 1


def test_a_follower_that_is_cut_off_returns_to_a_group_that_went_on():
    cluster = make_quiescent_cluster()
    cluster.isolate(3)
    cluster.run(500 * MS)
    cluster.propose(1)
    cluster.settle()
    cluster.run(1000 * MS)
    assert cluster.core(1).quiescent, "without the third"
    cluster.heal()
    cluster.run(1500 * MS)
    assert all_quiescent(cluster)
    assert {(core.commit, core.leader, core.term) for _, core in cluster.cores()} == {(2, 1, 1)}


def test_a_peer_that_is_heard_but_hears_nothing_keeps_the_group_awake():
    cluster = Cluster(3, quiescence=True)
    cluster.elect(1)
    cluster.cut_links.add((1, 3))
    cluster.run(2000 * MS)
    assert (cluster.leader(), cluster.core(1).quiescent, cluster.core(1).term) == (1, False, 1)
    cluster.heal()
    cluster.run(1500 * MS)
    assert all_quiescent(cluster)
