"""Changing the voters with joint consensus (Raft §6; thesis §4)."""

from collections import Counter
from types import SimpleNamespace

import pytest

from node.raft.membership import first_step
from node.raft.messages import Append, Vote
from node.raft.quorum import is_quorum, quorum_reached
from node.raft.types import Membership, NodeId, Role
from node.runtime.backpressure import _lagging
from node.wire.messages import SnapshotPart
from tests.node.raft.kit import MS, Cluster


def ids(*numbers: int) -> tuple[NodeId, ...]:
    return tuple(NodeId(number) for number in numbers)


def change(cluster: Cluster, leader: int, *voters: int) -> None:
    """Ask the leader for other voters, and let heartbeats pass until it is done."""
    for number in voters:
        if number not in cluster.nodes:
            cluster.join(number)
    for _ in range(20):
        leading = cluster.leader()
        assert leading is not None
        core = cluster.core(leading)
        done = core.membership == Membership(ids(*voters))
        if done and core.memberships.last_index <= core.commit and leading in voters:
            return
        core.wake(cluster.now)
        core.change_voters(ids(*voters))
        cluster.turn(leading)
        cluster.settle()
        cluster.heartbeat(leading)
    raise AssertionError(f"still {cluster.core(leader).membership}")


@pytest.fixture
def cluster() -> Cluster:
    cluster = Cluster(3)
    cluster.elect(1)
    return cluster


def test_a_quorum_needs_a_majority_of_both_while_the_voters_change() -> None:
    joint = Membership(ids(3, 4, 5), outgoing=ids(1, 2, 3))
    assert not is_quorum(joint, ids(3, 4, 5))
    assert not is_quorum(joint, ids(1, 2, 3))
    assert is_quorum(joint, ids(2, 3, 4))
    assert quorum_reached(joint, dict(zip(ids(1, 2, 3, 4, 5), (9, 9, 5, 7, 3), strict=True))) == 5


def test_a_node_learns_the_log_before_it_votes(cluster: Cluster) -> None:
    for _ in range(5):
        cluster.propose(1)
        cluster.settle()
    cluster.join(4)
    cluster.core(1).change_voters(ids(1, 2, 3, 4))
    cluster.turn(1)
    assert cluster.core(1).membership.learners == ids(4)
    cluster.isolate(4)
    for _ in range(5):
        cluster.heartbeat(1)
    assert cluster.core(1).membership.learners == ids(4), "it waits for the log"
    cluster.heal()
    for _ in range(8):
        cluster.heartbeat(1)
    assert cluster.core(4).membership == Membership(ids(1, 2, 3, 4))
    assert cluster.core(4).commit == cluster.core(1).commit


def test_a_learner_never_campaigns(cluster: Cluster) -> None:
    cluster.join(4)
    for _ in range(10):
        cluster.now += 1000 * MS
        assert not cluster.tick(4)
    assert cluster.core(4).role is Role.FOLLOWER


def test_a_learner_votes_if_asked(cluster: Cluster) -> None:
    """It may be a voter already, and not know it yet."""
    cluster.join(4)
    core = cluster.core(4)
    vote = Vote(core.config.group, NodeId(2), NodeId(4), core.term + 5, 9, 5)  # type: ignore[arg-type]
    cluster.step(vote)
    assert core.vote == 2


@pytest.mark.parametrize("voters", [(1, 2, 3, 4, 5), (1, 2), (1,), (4, 5, 6), (1, 2, 4)])
def test_the_voters_change_to_any_others_without_losing_anything(
    cluster: Cluster, voters: tuple[int, ...]
) -> None:
    cluster.propose(1, "before")
    cluster.settle()
    change(cluster, 1, *voters)
    leader = cluster.leader()
    assert leader in voters
    cluster.propose(leader, "after")
    cluster.settle()
    cluster.heartbeat(leader)
    for number in voters:
        assert cluster.core(number).commit == cluster.core(leader).commit


def test_a_removed_leader_leads_until_its_removal_is_committed(cluster: Cluster) -> None:
    """openraft #2091, scylladb #10618."""
    cluster.core(1).change_voters(ids(2, 3))
    cluster.turn(1)
    assert cluster.core(1).membership == Membership(ids(2, 3), outgoing=ids(1, 2, 3))
    cluster.settle()
    cluster.now += 50 * MS
    cluster.tick(1)
    last = cluster.core(1).memberships.last_index
    assert cluster.core(1).membership == Membership(ids(2, 3))
    cluster.drop(1, kind=Append)
    for _ in range(2):
        cluster.now += 50 * MS
        cluster.tick(1)
        cluster.drop(1, kind=Append)
        assert cluster.core(1).role is Role.LEADER, f"entry {last} is not committed"
    for _ in range(6):
        cluster.now += 50 * MS
        cluster.tick(1)
        cluster.settle()
    assert cluster.core(1).role is Role.FOLLOWER
    assert cluster.leader() in (2, 3)


def test_a_membership_that_only_a_dead_leader_knows_is_undone(cluster: Cluster) -> None:
    """hashicorp/raft #535."""
    cluster.isolate(1)
    cluster.core(1).change_voters(ids(1))
    cluster.turn(1)
    cluster.persist(1)
    assert cluster.core(1).membership.outgoing == ids(1, 2, 3)
    cluster.drop()
    cluster.run(2000 * MS)
    leader = cluster.leader()
    assert leader in (2, 3)
    assert cluster.core(1).role is not Role.LEADER
    cluster.heal()
    cluster.heartbeat(leader)
    cluster.heartbeat(leader)
    assert cluster.core(1).membership == Membership(ids(1, 2, 3))
    cluster.crash(1)
    assert cluster.core(1).membership == Membership(ids(1, 2, 3))


def test_a_change_survives_a_restart_and_a_torn_one_does_not_count(cluster: Cluster) -> None:
    cluster.core(1).change_voters(ids(1, 2))
    cluster.turn(1)
    arriving = cluster.between(1, 2, Append)
    cluster.deliver(*arriving)
    cluster.crash(2, torn_records=1)  # the record of the membership, and not its entry
    assert cluster.core(2).membership == Membership(ids(1, 2, 3))
    cluster.deliver(*cluster.between(1, 3, Append))
    cluster.crash(3, torn_records=2)
    assert cluster.core(3).membership.outgoing == ids(1, 2, 3)


def test_a_change_that_waits_for_a_dead_learner_can_be_cancelled(cluster: Cluster) -> None:
    cluster.join(9)
    cluster.isolate(9)
    cluster.core(1).change_voters(ids(1, 2, 3, 9))
    cluster.turn(1)
    cluster.settle()
    assert cluster.core(1).membership.learners == ids(9)
    cluster.core(1).change_voters(ids(1, 2, 3))
    cluster.turn(1)
    cluster.settle()
    cluster.now += 50 * MS
    cluster.tick(1)
    cluster.settle()
    assert cluster.core(1).membership == Membership(ids(1, 2, 3))


def test_nothing_to_do_is_no_step() -> None:
    assert first_step(Membership(ids(1, 2)), ids(1, 2)) is None
    assert first_step(Membership(ids(1, 2), incoming=ids(1, 3)), ids(1, 3)) is None


def with_learner(cluster: Cluster, *voters: int) -> None:
    """Change to these voters, with n4 as a permanent learner."""
    if 4 not in cluster.nodes:
        cluster.join(4)
    cluster.core(1).change_voters(ids(*voters), ids(4))
    cluster.turn(1)
    for _ in range(8):
        cluster.heartbeat(1)


def test_a_permanent_learner_stays_one_while_the_voters_change(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2, 3)
    cluster.join(5)
    with_learner(cluster, 1, 2, 5)
    assert cluster.core(4).membership == Membership(ids(1, 2, 5), permanent_learners=ids(4))
    assert cluster.core(4).commit == cluster.core(1).commit


def test_a_permanent_learner_does_not_complete_a_quorum(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2)
    cluster.isolate(2)
    cluster.propose(1)
    cluster.settle()
    assert cluster.core(1).commit < cluster.core(4).log.last_index


def test_a_candidate_does_not_ask_a_permanent_learner(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2, 3)
    cluster.isolate(1)
    cluster.now += 1000 * MS
    cluster.elect(2)
    assert cluster.core(4).leader == 2
    assert not cluster.core(4).vote


def test_a_promotion_waits_until_the_learner_has_caught_up(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2, 3)
    cluster.isolate(4)
    cluster.propose(1)
    for _ in range(20):
        cluster.heartbeat(1)
    cluster.core(1).change_voters(ids(1, 2, 3, 4))
    for _ in range(5):
        cluster.heartbeat(1)
    assert cluster.core(1).membership == Membership(ids(1, 2, 3), incoming=ids(1, 2, 3, 4))
    cluster.heal()
    change(cluster, 1, 1, 2, 3, 4)


def test_writes_never_pause_for_a_permanent_learner(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2, 3)
    flow = SnapshotPart, cluster.core(1).config.group
    unsent = SimpleNamespace(sizes=Counter({(3, flow): 1 << 20, (4, flow): 1 << 20}))
    assert _lagging(cluster.core(1), unsent) == [3]


def test_a_learner_without_heartbeats_calls_the_voters_and_stays_a_follower(
    cluster: Cluster,
) -> None:
    with_learner(cluster, 1, 2, 3)
    learner = cluster.core(4)
    learner.contacts = {}
    cluster.now += 1000 * MS
    learner.tick(cluster.now)
    assert ([x.to for x in learner.outbox.send_now], learner.leader) == ([1, 2, 3], 0)
    cluster.turn(4)
    cluster.settle()
    assert (learner.role, learner.term) == (Role.FOLLOWER, cluster.core(1).term)


def test_a_permanent_learner_that_had_to_lead_hands_over(cluster: Cluster) -> None:
    with_learner(cluster, 1, 2, 3)
    cluster.isolate(1)
    cluster.now += 1000 * MS
    cluster.core(4).blocked_campaigns = 3
    cluster.elect(4)
    cluster.heartbeat(4)
    assert cluster.core(4).leader in (2, 3)
