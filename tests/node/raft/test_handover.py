"""Handing the lead of a quiet group to the node that should have it (thesis §3.10)."""

from dataclasses import replace
from itertools import pairwise

import pytest
from msgspec import structs

from node.raft.cause import Reason
from node.raft.messages import (
    Heartbeat,
    Message,
    PreVote,
    TimeoutNow,
    Vote,
    VoteReply,
)
from node.raft.types import NodeId, Role
from tests.node.raft.kit import MS, Cluster
from tests.node.raft.letters import (
    ack,
    append,
    heartbeat,
    heartbeat_reply,
    timeout_now,
    vote,
)
from tests.node.raft.lone import Lone

PREFERRED = {"preferred": 2, "transfer_ns": 1000 * MS}


def make_cluster(**config: int) -> Cluster:
    cluster = Cluster(3, quiescence=True, **(PREFERRED | config))
    cluster.elect(1)
    return cluster


def watch(cluster: Cluster, ns: int) -> list[tuple[int, Message]]:
    """Let time pass; return what was sent meanwhile, with its time."""
    sent: list[tuple[int, Message]] = []
    send = cluster._send

    def noted(messages: list[Message]) -> list[Message]:
        sent.extend((cluster.now, message) for message in messages)
        return send(messages)

    cluster._send = noted  # type: ignore[method-assign]  # an onlooker
    cluster.run(ns)
    cluster._send = send  # type: ignore[method-assign]  # gone again
    return sent


def offers(sent: list[tuple[int, Message]]) -> list[int]:
    return [at for at, message in sent if isinstance(message, TimeoutNow)]


def make_follower(term: int = 1) -> Lone:
    """Node 1 follows 2 and has its only entry."""
    lone = Lone(3, quiescence=True)
    lone.contacts |= dict.fromkeys(lone.config.voters[1:], lone.now)
    lone.step(append((2, 1), term, (0, 0), [term], 1))
    lone.sync()
    return lone


# ---- the leader ----------------------------------------------------------------------------------


def busy_leader(**config):
    cluster = make_cluster(**config)
    core = cluster.core(1)
    core.is_busy = True
    return cluster, core


def test_a_busy_leader_keeps_a_quiet_group():
    cluster, _ = busy_leader()
    assert not offers(watch(cluster, 1500 * MS))


@pytest.mark.parametrize("reason", [Reason.REQUEST, Reason.STOP, Reason.REMOVAL])
def test_a_planned_transfer_waits_for_the_work_outside_raft(reason):
    cluster, core = busy_leader(preferred=0)
    core.transfer(3, reason, cluster.now)
    assert not offers(watch(cluster, core.timeouts.high // 2))
    core.is_busy = False
    assert len(offers(watch(cluster, core.timeouts.high // 4))) == 1


@pytest.mark.parametrize(("reason", "timeouts"), [(Reason.REQUEST, 1), (Reason.DISK, 0)])
def test_work_that_never_ends_does_not_prevent_a_transfer(reason, timeouts):
    cluster, core = busy_leader(preferred=0)
    began, high = cluster.now, core.timeouts.high
    core.transfer(3, reason, began)
    assert [(at - began) // high for at in offers(watch(cluster, 2 * high))] == [timeouts]
    assert cluster.core(3).role is Role.LEADER


def test_a_quiet_group_moves_to_its_preferred_node_and_rests_there():
    cluster = make_cluster()
    sent = watch(cluster, 1500 * MS)
    assert len(offers(sent)) == 1
    assert {(core.leader, core.term, core.quiescent) for _, core in cluster.cores()} == {
        (2, 2, True)
    }
    assert not any(isinstance(message, PreVote) for _, message in sent), "nobody missed a leader"
    assert len(offers(watch(cluster, 5000 * MS))) == 0, "it is where it should be"


def test_a_group_without_a_preference_stays_where_it_is():
    cluster = make_cluster(preferred=0)
    assert offers(watch(cluster, 3000 * MS)) == []
    assert cluster.leader() == 1


@pytest.mark.long(1, core=True)
def test_a_group_that_works_is_not_moved():
    cluster = make_cluster()
    for _ in range(60):
        cluster.propose(1)
        cluster.settle()
        assert offers(watch(cluster, 50 * MS)) == []
    assert cluster.leader() == 1


def test_the_lead_is_not_offered_to_a_node_that_is_not_heard():
    cluster = make_cluster()
    cluster.isolate(2)
    assert offers(watch(cluster, 3000 * MS)) == []
    assert (cluster.leader(), cluster.core(1).quiescent) == (1, True)
    cluster.heal()
    cluster.run(1500 * MS)
    assert cluster.leader() == 2, "it returned"


def test_the_lead_is_offered_again_only_after_a_while_and_the_group_rests_meanwhile():
    cluster = make_cluster()
    send = cluster._send
    offered: list[int] = []

    def deaf(messages: list[Message]) -> list[Message]:
        offered.extend(cluster.now for message in messages if isinstance(message, TimeoutNow))
        send([message for message in messages if not isinstance(message, TimeoutNow)])
        return messages

    cluster._send = deaf  # type: ignore[method-assign]  # every offer is lost
    cluster.run(900 * MS)
    assert len(offered) == 1
    assert cluster.core(1).quiescent
    for _ in range(14):
        while cluster.core(1).hands_over:
            cluster.run(50 * MS)
        cluster.propose(1)
        cluster.settle()
        cluster.run(500 * MS)
    gaps = [later - before for before, later in pairwise(offered)]
    assert len(gaps) >= 2
    assert gaps[0] >= PREFERRED["transfer_ns"]
    assert gaps[1] >= 4 * PREFERRED["transfer_ns"]
    assert (cluster.leader(), cluster.core(1).term) == (1, 1)


def test_a_resting_group_returns_when_the_next_offer_is_due():
    cluster = make_cluster(transfer_ns=3000 * MS)
    cluster.run(1000 * MS)
    assert cluster.nodes[2].policy.transfer(NodeId(1), Reason.REQUEST, cluster.now) is None
    cluster.run(1000 * MS)
    assert (cluster.leader(), cluster.core(1).quiescent) == (1, True)
    cluster.run(3000 * MS)
    assert (cluster.leader(), cluster.core(2).quiescent) == (2, True)


def test_the_old_leader_sends_heartbeats_until_another_node_leads():
    """The target may be gone by now."""
    cluster = make_cluster()
    while not cluster.between(1, 2, TimeoutNow):
        cluster.settle()
        cluster.at_deadline(1)
    assert len(cluster.between(1, None, Heartbeat)) == 2
    assert not cluster.core(1).quiescent


# ---- the target, and the others ------------------------------------------------------------------


def test_the_target_campaigns_without_asking_first_behind_its_fsync():
    lone = make_follower()
    lone.step(heartbeat((2, 1), 1, 1, quiesce=True))
    lone.step(timeout_now((2, 1), 1))
    assert (lone.core.role, lone.core.term, lone.core.quiescent) == (Role.CANDIDATE, 2, False)
    assert lone.ready.send_now == ()
    votes = [message for message in lone.sync() if isinstance(message, Vote)]
    assert [(message.to, message.term, message.transfer) for message in votes] == [
        (2, 2, True),
        (3, 2, True),
    ]


@pytest.mark.parametrize("term", [1, 2])
def test_an_offer_of_another_term_or_another_node_is_ignored(term):
    lone = make_follower(term=2)
    lone.step(timeout_now((2 if term == 1 else 3, 1), term))
    assert (lone.core.role, lone.core.term, lone.core.leader) == (Role.FOLLOWER, 2, 2)
    assert lone.sync() == []


def test_an_offer_of_a_later_term_is_ignored_without_its_leader():
    lone = make_follower()
    lone.step(timeout_now((3, 1), 5))
    assert (lone.core.role, lone.core.term, lone.core.leader) == (Role.FOLLOWER, 5, 0)


def test_an_offer_that_comes_twice_is_taken_once():
    lone = make_follower()
    lone.step(timeout_now((2, 1), 1), timeout_now((2, 1), 1))
    assert lone.core.term == 2


def test_who_misses_its_leader_already_takes_no_offer():
    lone = make_follower()
    lone.core.tick(lone.core.next_deadline)
    assert lone.core.role is Role.PRE_CANDIDATE
    lone.step(timeout_now((2, 1), 1))
    assert (lone.core.role, lone.core.term) == (Role.PRE_CANDIDATE, 1)


def test_a_leader_takes_no_offer():
    lone = Lone(3, quiescence=True)
    lone.lead()
    lone.step(timeout_now((2, 1), 1))
    assert (lone.core.role, lone.core.term) == (Role.LEADER, 1)


@pytest.mark.parametrize("quiescent", [False, True])
def test_followers_with_a_leader_vote_only_for_the_node_that_it_chose(quiescent):
    """Thesis §4.2.3: the flag says that the leader itself asked for it."""
    lone = make_follower()
    lone.step(heartbeat((2, 1), 1, 1, quiesce=quiescent))
    assert lone.core.quiescent == quiescent
    request = vote((3, 1), 2, (1, 1))
    lone.step(request)
    assert [m for m in lone.sync() if isinstance(m, VoteReply)] == []
    lone.step(structs.replace(request, transfer=True))
    replies = [m for m in lone.sync() if isinstance(m, VoteReply)]
    assert [(reply.granted, reply.term) for reply in replies] == [(True, 2)]


def test_the_chosen_one_still_needs_a_good_log():
    lone = make_follower()
    lone.step(structs.replace(vote((3, 1), 2, (0, 0)), transfer=True))
    assert [m.granted for m in lone.sync() if isinstance(m, VoteReply)] == [False]


def test_a_target_that_lacks_an_entry_is_offered_nothing():
    """It is reachable, and has not agreed to quiescence."""
    lone = Lone(3, (), quiescence=True, **PREFERRED)
    lone.lead()
    lone.sync()
    lone.contacts |= dict.fromkeys(lone.config.voters[1:], lone.now + 10_000 * MS)
    lone.step(ack((3, 1), 1, 1))
    core = lone.core
    assert core.commit == 1
    for _ in range(12):
        lone.now = core.next_deadline
        sent = lone.tick(lone.now) + lone.turn()
        assert not any(isinstance(message, TimeoutNow) for message in sent)
        lone.step(heartbeat_reply((3, 1), 1, 9, 1, received=1, quiesce=True))
        lone.step(heartbeat_reply((2, 1), 1, 9, 0, received=0, quiesce=False))


def led_after(cluster: Cluster, seconds: int) -> int | None:
    """Return the leader after so long a load."""
    for _ in range(10 * seconds):
        if (leader := cluster.leader()) and not cluster.core(leader).hands_over:
            cluster.propose(leader)
        cluster.run(100 * MS)
    return cluster.leader()


def preferring_node_1(*, is_chosen: bool = True) -> Cluster:
    cluster = Cluster(
        quiescence=True, preferred=1, leader_nodes=(1,), is_chosen=is_chosen, transfer_ns=500 * MS
    )
    cluster.elect(1)
    cluster.run(100 * MS)
    return cluster


@pytest.mark.parametrize("how", ["transferred", "elected and then confirmed"])
def test_a_requested_leader_keeps_a_group_from_the_preferred_node_until_it_is_idle(how):
    cluster = preferring_node_1()
    reason = Reason.REQUEST if how == "transferred" else Reason.STOP
    assert cluster.nodes[1].policy.transfer(NodeId(2), reason, cluster.now) is None
    cluster.run(100 * MS)
    if how != "transferred":
        cluster.nodes[2].policy.transfer(NodeId(2), Reason.REQUEST, cluster.now)
    assert led_after(cluster, 2) == 2
    cluster.run(1000 * MS)
    assert cluster.leader() == 1


@pytest.mark.parametrize(("term", "attempts"), [(2, 0), (10, 1)])
def test_only_a_new_attempt_of_the_preferred_node_counts(term, attempts):
    lone = Lone(3, **PREFERRED)
    lone.step(append((3, 1), 9, (0, 0), [9], 1))
    lone.step(Vote(lone.config.group, 2, 1, term, 1, 9, transfer=True))
    assert lone.policy.backoff.attempts == attempts


def test_another_preferred_node_does_not_end_the_wait_of_a_membership_change():
    lone = Lone(3, **PREFERRED)
    lone.policy.backoff.count(Reason.CHANGE, (12,), 1000 * MS, lone.now)
    lone.policy.configure(
        replace(lone.preference, leader_nodes=(3,)), lone.config, lone.core.timeouts, lone.now
    )
    assert lone.policy.backoff.until == lone.now + 12_000 * MS


def test_the_preferred_node_returns_under_load_after_the_requested_leader_has_failed():
    cluster = preferring_node_1()
    cluster.nodes[1].policy.transfer(NodeId(2), Reason.REQUEST, cluster.now)
    cluster.run(100 * MS)
    cluster.isolate(1)
    cluster.crash(2)
    assert led_after(cluster, 1) in (2, 3)
    cluster.heal()
    assert led_after(cluster, 2) == 1


def test_a_requested_leader_gives_a_group_back_to_the_leader_region_under_load():
    cluster = preferring_node_1(is_chosen=False)
    cluster.nodes[1].policy.transfer(NodeId(2), Reason.REQUEST, cluster.now)
    cluster.run(100 * MS)
    assert cluster.leader() == 2
    assert led_after(cluster, 2) == 1
