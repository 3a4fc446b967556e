"""A group for logs exists only once it is needed, and begins with voters on which all nodes agree."""

import pytest

from node.assembly import Member, Ports, assemble
from node.dlog.service import DlogPorts
from node.raft.messages import PreVote, Vote
from node.raft.types import GroupId, Index, NodeId, Role, Term
from tests.node.rig import MS, Cluster, Node, open_store

LATE = GroupId(1)


class LogNode(Node):
    """One of the first three nodes, or a later one, with two groups for logs."""

    def boot(self) -> None:
        super().boot()
        self.disk.kill()
        self.store, self.driver, stored = open_store(self.disk, self.number, self.policy)
        member = Member(self.number, self.voters[:3], seed=1, dlog_groups=2)
        dlog = DlogPorts(lambda: None, lambda: 0, 1)
        ports = Ports(self.clock, self.wire, self.store, self.replies, dlog=dlog)
        self.multi = assemble(member, stored, ports)

    @property
    def late(self):
        return self.multi.groups[LATE].core


def run(cluster: Cluster, ms: int = 600) -> None:
    for _ in range(ms // 20):
        for node in cluster.nodes.values():
            node.clock.now += 20 * MS
        cluster.settle()


@pytest.fixture
def changed() -> Cluster:
    """n4 and n5 have taken the places of n1 and n2, which still run."""
    cluster = Cluster(5, make=LogNode)
    run(cluster)
    for node in cluster.nodes.values():
        node.multi.table.change_voters((3, 4, 5), node.clock.now)
    run(cluster)
    assert cluster[5].core.membership.members == (3, 4, 5)
    return cluster


def test_a_change_of_the_voters_starts_no_group(changed):
    assert all(list(node.multi.groups) == [0] for node in changed.nodes.values())


def test_a_group_of_an_unchanged_cluster_begins_by_itself():
    cluster = Cluster(3, make=LogNode)
    cluster[2].multi.table.start(LATE)
    run(cluster)
    assert cluster[2].late.role is Role.LEADER
    assert cluster[1].late.leader == 2


def test_a_group_of_a_changed_cluster_waits_for_its_voters_and_stores_them(changed):
    for number in (3, 4, 5):
        changed[number].multi.table.start(LATE)
    run(changed)
    assert not any(changed[number].late.elections_started for number in (3, 4, 5))
    changed[4].multi.table.begin([LATE], (3, 4, 5), changed[4].clock.now)
    run(changed)
    assert changed[4].late.is_settled
    changed[5].boot()
    assert changed[5].late.membership.voters == (3, 4, 5)
    changed[5].multi.table.begin([LATE], (5,), changed[5].clock.now)
    assert changed[5].late.membership.voters == (3, 4, 5)


def test_a_node_that_missed_a_change_does_not_campaign_because_it_has_voted():
    """With one more such node, it would elect a second leader among the first voters."""
    node = LogNode(1, voters=3)
    node.turn(Vote(LATE, NodeId(4), NodeId(1), Term(1), Index(0), Term(0), False))
    for _ in ("before a restart", "after it"):
        node.pass_time(1_000 * MS)
        assert node.late.vote == 4
        assert not [x for x in node.wire.take(PreVote) if x.group == LATE]
        node.boot()
