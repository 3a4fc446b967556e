"""A new cluster elects its first leader early. A node with a past keeps its whole timeout."""

from node.assembly import Member, Ports, assemble
from node.raft.types import GroupId
from tests.node.rig import Node, open_store
from wal.common.quantities import MS


def first_timeout_ns(node, hurries, **more):
    node.disk.kill()
    store, _, stored = open_store(node.disk, node.number, node.policy)
    member = Member(node.number, node.voters, seed=1, hurries=hurries, **more)
    multi = assemble(member, stored, Ports(node.clock, node.wire, store, node.replies))
    return multi.groups[GroupId(0)].core.timer_at - node.clock.now_ns()


def test_only_the_first_timeout_of_a_new_node_is_short():
    node = Node()
    assert first_timeout_ns(node, True) == first_timeout_ns(node, False) - 135 * MS > 0
    node.boot()
    node.lead_alone()
    assert first_timeout_ns(node, True) == first_timeout_ns(node, False)


def test_long_timers_do_not_delay_the_start_of_a_cluster_with_a_gateway():
    timers = {"election_ms_min": 9_000, "election_ms_max": 18_000}
    assert first_timeout_ns(Node(), True, has_gateway=True, **timers) <= 300 * MS
