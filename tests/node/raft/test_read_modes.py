"""Reads without a round of heartbeats of their own: on a follower, by lease, and of a bounded age."""

from dataclasses import replace

import pytest
from msgspec import structs

from node.raft import all_roles, voter
from node.raft.cause import Reason
from node.raft.messages import (
    Heartbeat,
    Message,
    PreVote,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
    VoteReply,
)
from node.raft.types import Index, NodeId, ReadContext, Role
from tests.node.raft.kit import Cluster

MS = 1_000_000


def elected(voters: int = 3, **config: int) -> Cluster:
    """Node 1 leads, and its first entry is committed everywhere."""
    cluster = Cluster(voters, **config)
    cluster.elect(1)
    cluster.run(60 * MS)
    return cluster


def read(cluster: Cluster, number: int, context: int, max_age_ns: int = 0) -> list[Message]:
    cluster.core(number).read(ReadContext(context), max_age_ns)
    return cluster.turn(number)


def lease_read(cluster: Cluster, context: int) -> list[Message]:
    cluster.core(1).read_by_lease(ReadContext(context))
    return cluster.turn(1)


def granted(cluster: Cluster, number: int) -> list[tuple[object, int, bool]]:
    node = cluster.nodes[number]
    taken: list[tuple[object, int, bool]] = [
        (grant.context, int(grant.index), grant.ok) for grant in node.grants
    ]
    node.grants.clear()
    return taken


# ---- followers ---------------------------------------------------------------------------------


def test_a_follower_reads_at_the_index_that_a_quorum_confirmed_to_its_leader():
    """Thesis §6.4, last paragraph."""
    cluster = elected(4)
    (question,) = read(cluster, 2, 70)
    assert isinstance(question, ReadIndex)
    beats = cluster.deliver(question)
    assert [type(message) for message in beats] == [Heartbeat] * 3
    assert granted(cluster, 2) == []
    cluster.settle()
    assert granted(cluster, 2) == [(70, cluster.core(1).commit, True)]


def test_a_follower_that_is_a_quorum_with_its_leader_needs_no_round():
    cluster = elected()
    (answer,) = cluster.deliver(*read(cluster, 2, 70))
    cluster.deliver(answer)
    assert granted(cluster, 2) == [(70, cluster.core(1).commit, True)]


def test_a_follower_that_lacks_the_commit_index_gets_it_with_its_read():
    cluster = elected()
    cluster.propose(1, "x")
    cluster.settle()
    read(cluster, 2, 70)
    cluster.settle()
    assert cluster.core(2).commit == cluster.core(1).commit
    assert granted(cluster, 2) == [(70, cluster.core(1).commit, True)]


def test_a_new_leader_answers_no_follower_before_its_first_commit():
    cluster = Cluster(3)
    cluster.elect_without_replication(1)
    cluster.at_deadline(1)
    cluster.deliver(*cluster.between(1, 2, Heartbeat))
    assert cluster.deliver(*read(cluster, 2, 70)) == []


def test_reads_of_one_turn_share_a_question():
    cluster = elected()
    cluster.core(2).read(ReadContext(1))
    assert len(read(cluster, 2, 2)) == 1
    cluster.settle()
    assert [context for context, _, ok in granted(cluster, 2) if ok] == [1, 2]


def test_an_answer_to_an_older_question_proves_nothing_for_a_newer_read():
    """etcd#20418, for followers."""
    cluster = elected()
    (first,) = read(cluster, 2, 1)
    (answer,) = cluster.deliver(first)
    read(cluster, 2, 2)
    for _ in range(2):
        cluster.step(answer)
    assert [context for context, _, _ in granted(cluster, 2)] == [1]


@pytest.mark.parametrize("next_life", [1_000, 9_000], ids=["clock set back", "later"])
def test_an_answer_to_an_earlier_process_proves_nothing_after_a_restart(next_life):
    cluster = elected(incarnation=5_000)
    (question,) = read(cluster, 2, 1)
    (late,) = cluster.deliver(question)
    cluster.drop(kind=ReadIndexReply)
    cluster.nodes[2].config = replace(cluster.nodes[2].config, incarnation=next_life)
    cluster.crash(2)
    cluster.propose(1, "x")
    cluster.run(60 * MS)
    assert cluster.core(1).commit > late.index
    read(cluster, 2, 2)
    cluster.step(late)
    assert granted(cluster, 2) == []
    cluster.settle()
    assert granted(cluster, 2) == [(2, cluster.core(1).commit, True)]


def test_a_leader_ignores_an_answer_to_a_round_that_it_has_not_started():
    cluster = elected(incarnation=5_000)
    read(cluster, 1, 1)
    (reply,) = cluster.deliver(*cluster.between(1, 2, Heartbeat))
    cluster.step(structs.replace(reply, round=9_000))
    assert granted(cluster, 1) == []
    cluster.step(reply)
    assert granted(cluster, 1) == [(1, cluster.core(1).commit, True)]


@pytest.mark.parametrize("lost", [ReadIndex, ReadIndexReply])
def test_a_lost_question_or_answer_is_repeated(lost):
    cluster = elected()
    read(cluster, 2, 1)
    while not cluster.drop(kind=lost):
        cluster.deliver(cluster.network[0])
    cluster.run(120 * MS)
    assert [(context, ok) for context, _, ok in granted(cluster, 2)] == [(1, True)]


def test_a_follower_without_a_leader_refuses():
    cluster = Cluster(3)
    assert read(cluster, 2, 1) == []
    assert granted(cluster, 2) == [(1, 0, False)]


def test_a_follower_refuses_its_reads_when_it_loses_the_leader_that_it_asked():
    """The refusal is definite, so the client asks again."""
    cluster = elected()
    cluster.isolate(1)
    read(cluster, 2, 1)
    cluster.run(1_000 * MS)
    assert granted(cluster, 2) == [(1, 0, False)]


def test_a_read_wakes_a_quiescent_group_on_both_sides():
    cluster = elected(quiescence=True)
    cluster.run(1_000 * MS)
    assert cluster.core(1).quiescent
    assert cluster.core(2).quiescent
    cluster.core(2).wake(cluster.now)
    read(cluster, 2, 1)
    cluster.settle()
    assert [ok for *_, ok in granted(cluster, 2)] == [True]


# ---- bounded staleness -------------------------------------------------------------------------


def test_a_read_of_a_bounded_age_uses_an_earlier_answer_until_that_is_too_old():
    cluster = elected()
    cluster.heal()
    read(cluster, 2, 1)
    cluster.settle()
    index = granted(cluster, 2)[0][1]
    cluster.propose(1, "x")
    cluster.isolate(2)
    cluster.now += 99 * MS
    assert read(cluster, 2, 2, 100 * MS) == []
    assert granted(cluster, 2) == [(2, index, True)]
    cluster.now += MS
    assert [type(message) for message in read(cluster, 2, 3, 100 * MS)] == [ReadIndex]
    assert granted(cluster, 2) == []


# ---- leases ------------------------------------------------------------------------------------


def test_a_leader_with_a_lease_reads_at_once():
    """Thesis §6.4.1: the first read begins the lease, the next ones use it."""
    cluster = elected()
    core = cluster.core(1)
    assert core.lease_ns < core.config.election_ns_min
    assert len(lease_read(cluster, 1)) == 2
    cluster.settle()
    granted(cluster, 1)
    cluster.now += core.lease_ns - 1
    assert lease_read(cluster, 2) == []
    assert granted(cluster, 1) == [(2, core.commit, True)]
    cluster.now += 1
    assert len(lease_read(cluster, 3)) == 2


def test_a_leader_that_offered_its_leadership_has_no_lease():
    """The next leader needs nobody's patience (thesis §6.4.1)."""
    cluster = elected()
    core = cluster.core(1)
    core.transfer(NodeId(2), Reason.REQUEST, cluster.now)
    assert core.lease_ns
    assert [type(message) for message in cluster.turn(1)] == [TimeoutNow]
    assert core.lease_ns == 0


def test_only_a_leader_has_a_lease():
    assert elected().core(2).lease_ns == 0


def test_nobody_is_elected_during_a_lease_though_a_voter_restarts():
    """The voter has forgotten whom it followed, but it has promised that for an election timeout."""
    cluster = elected()
    cluster.isolate(3)
    cluster.now = cluster.core(3).next_deadline - MS
    core = cluster.core(1)
    lease_read(cluster, 1)
    cluster.settle()
    lease_end = cluster.now + core.lease_ns
    assert [ok for *_, ok in granted(cluster, 1)] == [True]
    cluster.heal()
    cluster.isolate(1)
    cluster.crash(2)
    cluster.core(2).promise(cluster.now)
    cluster.at_deadline(3)
    cluster.settle()
    assert cluster.core(3).role is not Role.LEADER
    assert cluster.now < lease_end
    cluster.run(1_000 * MS)
    assert Role.LEADER in (cluster.core(2).role, cluster.core(3).role)


def break_connections(cluster: Cluster) -> None:
    """Cut node 1 off, and let the others notice it at once."""
    cluster.isolate(1)
    for number in (2, 3):
        cluster.core(number).forget_leader(cluster.now, 30 * MS)


def has_new_leader(cluster: Cluster) -> bool:
    return Role.LEADER in (cluster.core(2).role, cluster.core(3).role)


@pytest.mark.parametrize("state", ["awake", "quiescent", "first heartbeats lost", "restarted"])
def test_a_broken_connection_elects_nobody_before_the_lease_has_ended(state):
    """The leader may be alive. Node 2 is its successor, and node 3 has not heard of the lease."""
    cluster = elected(quiescence=state == "quiescent", heartbeat_ns=10 * MS)
    began = cluster.now
    cluster.core(1).wake(began)
    lease_read(cluster, 1)
    if state == "first heartbeats lost":
        cluster.drop(kind=Heartbeat)
        cluster.run(10 * MS)
    cluster.drop(to=3)
    cluster.settle()
    assert [ok for *_, ok in granted(cluster, 1)] == [True]
    if state == "restarted":
        cluster.crash(2)
        cluster.core(2).promise(cluster.now)
    cluster.run(90 * MS)
    assert cluster.core(2).quiescent == (state == "quiescent")
    break_connections(cluster)
    cluster.run(began + cluster.core(1).config.election_ns_min - 1 - cluster.now)
    assert not has_new_leader(cluster)
    cluster.run(30 * MS)
    assert has_new_leader(cluster)


def test_without_lease_reads_a_broken_connection_elects_a_leader_at_once():
    cluster = elected()
    read(cluster, 1, 1)
    cluster.settle()
    assert [ok for *_, ok in granted(cluster, 1)] == [True]
    break_connections(cluster)
    cluster.run(MS)
    assert has_new_leader(cluster)
    lease_read(cluster, 2)
    assert granted(cluster, 1) == [], "the round of a linearizable read gives no lease"


def test_heartbeats_ask_for_a_promise_only_until_the_lease_round_is_confirmed():
    cluster = elected()
    assert [beat.lease for beat in lease_read(cluster, 1)] == [True, True]
    cluster.settle()
    assert [beat.lease for beat in read(cluster, 1, 2)] == [False, False]


def test_a_change_of_the_voters_ends_the_lease():
    cluster = elected()
    lease_read(cluster, 1)
    cluster.settle()
    granted(cluster, 1)
    cluster.core(1).change_voters((NodeId(1), NodeId(2)))
    lease_read(cluster, 2)
    assert granted(cluster, 1) == []


def test_a_voter_that_learns_a_later_term_keeps_its_promise():
    """A late refusal from an old campaign raises the term, and the leader is forgotten."""
    cluster = elected()
    core = cluster.core(2)
    lease_read(cluster, 1)
    cluster.settle()
    all_roles.on_later_term(core, type(core.term)(core.term + 1), cluster.now)
    assert voter.is_sticky(core, cluster.now + core.config.election_ns_min - 60 * MS)
    assert not voter.is_sticky(core, cluster.now + core.config.election_ns_min)
    assert core.commit >= Index(1)


def win_by_late_votes(cluster: Cluster) -> list[Message]:
    """Return the pre-votes that node 1 sends between its vote requests and its victory."""
    cluster.at_deadline(1)
    cluster.deliver(*cluster.between(to=2))
    cluster.deliver(*cluster.between(to=1))
    cluster.persist(1)
    cluster.deliver(*cluster.between(to=2))
    cluster.persist(2)
    votes = cluster.drop(kind=VoteReply)
    cluster.network.clear()
    cluster.at_deadline(1)
    delayed = cluster.drop(kind=PreVote)
    cluster.step(*votes)
    return delayed


def test_a_delayed_pre_vote_of_the_leader_lets_nobody_be_elected_during_its_lease():
    cluster = Cluster()
    delayed = next(message for message in win_by_late_votes(cluster) if message.to == 2)
    cluster.settle()
    assert delayed.term > cluster.core(cluster.leader()).term == cluster.core(1).term
    cluster.isolate(3)
    cluster.now = cluster.core(3).next_deadline - MS
    lease_read(cluster, 1)
    cluster.settle()
    assert [ok for *_, ok in granted(cluster, 1)] == [True]
    cluster.step(delayed)
    cluster.heal()
    cluster.isolate(1)
    cluster.at_deadline(3)
    cluster.settle()
    assert lease_read(cluster, 2) == []
    assert [ok for *_, ok in granted(cluster, 1)] == [True]
    assert not has_new_leader(cluster)
