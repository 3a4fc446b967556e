"""A leader hands over on request (thesis §3.10), and every node knows why it lost its leader."""

import pytest

from node.raft.cause import Cause, Reason, reason_of
from node.raft.messages import TimeoutNow
from node.raft.transfer import TransferRefusal
from node.raft.types import NodeId, Role
from tests.node.raft.kit import MS, Cluster
from tests.node.raft.letters import ack, timeout_now
from tests.node.raft.lone import Lone


@pytest.fixture
def three() -> Cluster:
    """Node 1 leads, and all logs are alike."""
    cluster = Cluster(3, quiescence=True)
    cluster.elect(1)
    cluster.heartbeat(1)
    return cluster


def transfer(cluster: Cluster, target: int, leader: int = 1) -> TransferRefusal | None:
    refusal = cluster.nodes[leader].policy.transfer(NodeId(target), Reason.REQUEST, cluster.now)
    cluster.turn(leader)
    return refusal


def reason(cluster: Cluster, number: int) -> tuple[Reason, int]:
    cause = cluster.core(number).cause
    return cause.reason, cause.leader


# ---- the leader ----------------------------------------------------------------------------------


def test_the_clients_of_the_old_leader_get_their_answers_first():
    """The target has everything, but the last entry is not committed yet."""
    lone = Lone(3, quiescence=True)
    lone.lead()
    lone.propose("x")
    lone.policy.transfer(NodeId(2), Reason.REQUEST, lone.now)
    assert not any(isinstance(message, TimeoutNow) for message in lone.step(ack((2, 1), 1, 1)))
    sent = lone.step(ack((2, 1), 1, 2))
    assert not any(isinstance(message, TimeoutNow) for message in sent), "own disk and n3 lack it"
    assert any(isinstance(message, TimeoutNow) for message in lone.sync())
    assert lone.core.commit == 2


def test_a_transfer_that_fails_ends_after_an_election_timeout(three):
    three.isolate(3)
    transfer(three, 3)
    three.run(three.core(1).timeouts.high - 50 * MS)
    assert three.core(1).hands_over
    three.run(100 * MS)
    assert (three.leader(), three.core(1).term, three.core(1).hands_over) == (1, 1, False)
    three.propose(1, "x")
    three.settle()
    assert three.core(1).commit == 2


def test_another_target_replaces_the_first_and_the_same_gets_no_more_time(three):
    three.isolate(2, 3)
    three.propose(1, "x")
    transfer(three, 3)
    leadership = three.nodes[1].leadership
    first = leadership.transfer
    assert first is not None
    three.now += 10 * MS
    transfer(three, 3)
    assert leadership.transfer is first
    transfer(three, 2)
    assert leadership.transfer is not None
    assert (leadership.transfer.target, leadership.transfer.began_at - first.began_at) == (
        2,
        10 * MS,
    )


@pytest.mark.parametrize(
    ("leader", "target", "refusal"),
    [
        (1, 1, TransferRefusal.LEADS_ALREADY),
        (1, 9, TransferRefusal.NO_VOTER),
        (2, 3, TransferRefusal.NOT_LEADER),
    ],
)
def test_an_impossible_transfer_is_refused_with_the_reason(three, leader, target, refusal):
    assert transfer(three, target, leader) is refusal
    assert three.between(kind=TimeoutNow) == []
    assert not three.core(leader).hands_over


def test_a_leader_whose_disk_hangs_hands_over_to_a_node_that_has_everything(three):
    """The others commit without it, so nobody has to wait for an election timeout."""
    timeout = three.core(1).timeouts.high
    three.propose(1, "x")
    for _ in range(2 * timeout // (50 * MS)):
        three.now += 50 * MS
        three.tick(1)
        for _ in range(4):
            for number in (1, 2, 3):
                if arriving := three.between(to=number):
                    three.deliver(*arriving)
                if number != 1:
                    three.persist(number)
        if three.leader() != 1:
            break
    assert (three.leader(), reason(three, 2)) == (2, (Reason.DISK, 1))


# ---- why there was an election -------------------------------------------------------------------


def test_the_first_leader_had_heard_no_other(three):
    assert reason(three, 1) == (Reason.START, 0)


def test_a_silent_leader_is_the_reason_with_the_length_of_its_silence(three):
    three.isolate(1)
    three.run(1000 * MS)
    winner = three.leader()
    assert winner in (2, 3)
    cause = three.core(winner).cause
    assert (cause.reason, cause.leader) == (Reason.SILENCE, 1)
    assert three.core(1).timeouts.low <= cause.after_ns <= three.core(1).timeouts.high
    assert reason(three, 1) == (Reason.NO_QUORUM, 1)


def test_a_broken_connection_is_the_reason_even_if_the_first_campaign_fails(three):
    three.isolate(1)
    three.core(2).forget_leader(three.now, 0)
    three.at_deadline(2)
    three.drop()
    three.core(3).forget_leader(three.now, 0)
    three.run(1000 * MS)
    winner = three.leader()
    assert winner in (2, 3)
    assert reason(three, winner) == (Reason.CONNECTION, 1)


def test_the_new_leader_knows_why_the_old_one_handed_over(three):
    three.nodes[1].policy.transfer(NodeId(2), Reason.STOP, three.now)
    three.turn(1)
    three.settle()
    assert not three.core(1).hands_over
    assert reason(three, 2) == (Reason.STOP, 1)
    assert reason(three, 3) == (Reason.LATER_TERM, 1)


def test_a_reason_of_a_newer_version_counts_as_a_request():
    assert reason_of(Reason.DISK) is Reason.DISK
    assert reason_of(4711) is Reason.REQUEST


def test_a_leader_that_is_deposed_notes_the_later_term(three):
    three.core(1).step(timeout_now((2, 1), 5), three.now)
    core = three.core(1)
    assert core.role is Role.FOLLOWER
    assert core.cause == Cause(Reason.LATER_TERM, NodeId(1), three.now, core.cause.after_ns)
