"""A node hands its leaderships over before it stops (`node.process.drain`)."""

from node.process.drain import DRAIN_NS_MAX, Drain
from node.raft.types import NodeId, Role
from node.wire.client import Refusal, Status
from tests.node.rig import MS, SESSION, Cluster, write_of


def drain_of(cluster: Cluster, number: int) -> Drain:
    node = cluster[number]
    return Drain(node.multi, node.clock.now)


def is_over(cluster: Cluster, drain: Drain, number: int = 1) -> bool:
    return drain.is_over(cluster[number].clock.now)


def test_a_leader_stops_when_another_node_leads(three):
    drain = drain_of(three, 1)
    assert not is_over(three, drain)
    three.settle()
    assert is_over(three, drain)
    assert [three[n].core.role for n in (1, 2, 3)].count(Role.LEADER) == 1
    assert three[1].core.role is Role.FOLLOWER


def test_all_groups_are_handed_over():
    cluster = Cluster(3, groups=4)
    deadlines = [group.core.next_deadline for group in cluster[1].multi.groups.values()]
    cluster[1].clock.now = max(deadlines)
    for node in cluster.nodes.values():
        node.clock.now = cluster[1].clock.now
    cluster[1].turn()
    cluster.settle()
    led = [group.core.role is Role.LEADER for group in cluster[1].multi.groups.values()]
    assert any(led)
    drain = drain_of(cluster, 1)
    assert not is_over(cluster, drain)
    cluster.settle()
    assert is_over(cluster, drain)
    assert all(group.core.leader != 1 for group in cluster[1].multi.groups.values())


def test_a_write_that_comes_meanwhile_waits_and_is_sent_to_the_new_leader(three):
    drain = drain_of(three, 1)
    assert not is_over(three, drain)
    three[1].runtime.write([write_of(SESSION)])
    three[1].turn()
    assert three[1].replies.take() == []
    three.settle()
    [(_, reply)] = three[1].replies.take()
    assert isinstance(reply, Refusal)
    assert reply.status is Status.NOT_LEADER
    assert reply.origin.leader == three[1].core.leader != 0


def test_a_follower_stops_at_once(three):
    assert is_over(three, drain_of(three, 2), 2)


def test_the_last_nodes_of_a_cluster_do_not_wait_for_each_other(three):
    """`raftdeck down` stops all nodes: without a quorum of others, nobody can lead after this node."""
    three[1].multi.peer_lost(NodeId(2), three[1].clock.now, 30 * MS)
    assert is_over(three, drain_of(three, 1))


def test_the_time_is_limited(three):
    three.cut = {1}
    drain = drain_of(three, 1)
    leader = three[1]
    assert not is_over(three, drain)
    for peer in (2, 3):  # they are alive, but the messages of the transfer are lost
        leader.multi.detector.contacts[NodeId(peer)] = leader.clock.now + DRAIN_NS_MAX
    leader.clock.now += DRAIN_NS_MAX - 1
    assert not is_over(three, drain)
    leader.clock.now += 1
    assert is_over(three, drain)


def test_another_node_is_asked_if_the_first_one_ends():
    five = Cluster(5)
    leader = five.elect(1)
    drain = drain_of(five, 1)
    assert not is_over(five, drain)
    first = leader.core.leadership.transfer.target
    leader.multi.peer_lost(first, leader.clock.now, 30 * MS)
    assert not is_over(five, drain)
    assert leader.core.leadership.transfer.target not in (first, 1)
