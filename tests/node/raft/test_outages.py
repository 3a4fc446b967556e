"""Rules that keep a connected majority serving, and a catch-up cheap."""

import pytest
from msgspec.structs import replace

from node.policy import members, successor
from node.policy.state import Peer
from node.raft.cause import Reason
from node.raft.messages import Append, Heartbeat, HeartbeatReply, PreVote, TimeoutNow, Wake
from node.raft.progress import PROBE_BYTES, Progress
from node.raft.types import Membership, Role
from tests.node.raft.kit import MS, Cluster, make_batch
from tests.node.raft.letters import (
    heartbeat,
    heartbeat_reply,
    pre_vote,
    pre_vote_reply,
    refusal,
    vote,
    vote_reply,
)
from tests.node.raft.lone import Lone, lone_leader


def expire(lone):
    lone.now = lone.core.next_deadline
    lone.core.tick(lone.now)
    return lone.turn()


def of(kind, messages):
    return [each for each in messages if isinstance(each, kind)]


def timed_out_candidate():
    lone = Lone()
    expire(lone)
    lone.step(pre_vote_reply((2, 1), 1, granted=True))
    lone.sync()
    expire(lone)
    expire(lone)
    assert (lone.core.role, lone.core.term) == (Role.PRE_CANDIDATE, 1)
    return lone


def test_a_vote_that_arrives_after_two_timeouts_still_elects():
    lone = timed_out_candidate()
    lone.step(vote_reply((2, 1), 1, granted=True))
    assert (lone.core.role, lone.core.term, lone.core.elected_by) == (Role.LEADER, 1, (1, 2))


def test_a_late_vote_does_not_count_after_a_leader_was_heard():
    lone = timed_out_candidate()
    lone.step(heartbeat((3, 1), 1))
    expire(lone)
    lone.step(vote_reply((2, 1), 1, granted=True))
    assert lone.core.role is Role.PRE_CANDIDATE


def test_a_voter_supports_no_new_term_until_its_vote_is_durable():
    lone = Lone()
    lone.step(vote((2, 1), 1))
    assert lone.step(pre_vote((3, 1), 2)) == expire(lone) == []
    lone.sync()
    assert lone.step(pre_vote((3, 1), 2)) == [pre_vote_reply((1, 3), 2, granted=True)]


def test_a_leader_whose_disk_stalls_as_it_campaigns_again_tells_its_followers():
    lone = lone_leader(quiescence=True)
    lone.core.campaign_again(lone.now)
    assert lone.turn() == []
    assert [each.to for each in of(Wake, expire(lone))] == [2, 3]


def test_a_restarted_follower_that_lacks_nothing_gets_its_log_confirmed():
    lone = lone_leader()
    (probe,) = lone.step(heartbeat_reply((2, 1), 1, commit=1, received=0))
    assert (probe.prev_index, probe.batches) == (1, ())


def test_a_follower_that_takes_no_entries_costs_one_small_probe_per_heartbeat():
    lone, sent = lone_leader(), []
    for index in range(2, 10):
        batch = make_batch(1, index)
        lone.core.propose(replace(batch, meta=replace(batch.meta, size=4 * PROBE_BYTES)))
    lone.sync()
    lone.step(refusal((2, 1), 1, 9, (1, 1)))
    for _ in range(20):
        lone.now += 50 * MS
        sent += of(Append, lone.step(heartbeat_reply((2, 1), 1, commit=1, received=1)))
    assert 0 < sum(x.meta.size for each in sent for x in each.batches) <= 20 * PROBE_BYTES


def test_after_a_failed_transfer_another_follower_is_the_successor():
    lone = lone_leader()
    assert successor.best(lone.policy, (2, 3)) == 2
    lone.policy.transfer(2, Reason.REMOVAL, lone.now)
    lone.policy.time_out(lone.now + 1000 * MS)
    assert successor.best(lone.policy, (2, 3)) == 3


def test_a_follower_is_slow_until_it_stores_a_later_entry_in_time():
    peer = Peer(progress := Progress(1))
    progress.has_received(1)
    progress.silent_checks = 0
    for _ in range(2):
        peer.check_storing(1)
    progress.acknowledged(1)
    assert peer.is_slow
    progress.acknowledged(2)
    assert not peer.is_slow


def led_by_a_full_disk(*cut_links):
    cluster = Cluster()
    cluster.elect(1)
    cluster.cut_links |= {*cut_links}
    cluster.run(600 * MS)
    cluster.core(1).note_disk(cluster.now, full=True)
    return cluster


def test_a_full_leader_that_is_cut_from_one_follower_is_replaced():
    cluster = led_by_a_full_disk((1, 3), (3, 1))
    cluster.run(3000 * MS)
    assert cluster.leader() in (2, 3)


def test_a_full_leader_keeps_its_term_if_the_silent_follower_is_really_gone():
    cluster = led_by_a_full_disk((1, 3), (3, 1), (2, 3), (3, 2))
    cluster.run(20_000 * MS)
    assert (cluster.leader(), cluster.core(2).term, cluster.core(2).leader) == (1, 1, 1)
    assert of(Heartbeat, cluster.at_deadline(1) + cluster.at_deadline(1))


def test_the_acknowledgement_of_an_earlier_append_does_not_end_a_probe():
    progress = Progress(5)
    progress.sent(6, 100)
    progress.acknowledged(4)
    assert not progress.may_send(64, 1 << 20)
    progress.acknowledged(6)
    assert progress.may_send(64, 1 << 20)


def test_a_node_without_a_vote_campaigns_once_after_its_log_has_blocked_three_requests():
    lone = Lone(batches=[make_batch(1, 1)])
    lone.core.memberships.base = Membership((2, 3))
    lone.sync()
    assert expire(lone) == []
    lone.step(*[pre_vote((2, 1), 2)] * 3)
    assert [len(of(PreVote, expire(lone))) for _ in range(3)] == [2, 0, 0]


def wish(cluster, *voters, silent=()):
    members.change(cluster.nodes[cluster.leader()].policy, Membership(voters), silent)


def test_a_change_that_needs_a_silent_node_is_passed_on_once_by_each_leader_and_stops_no_write():
    cluster = Cluster(quiescence=True, timers_only=True)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.run(1000 * MS)
    for _ in range(60):
        core = cluster.core(leader := cluster.leader())
        wish(cluster, 1, 3)
        cluster.propose(leader)
        cluster.settle()
        assert core.commit == core.log.last_index
        cluster.run(50 * MS)
    assert (cluster.leader(), cluster.core(1).term) == (1, 3)


def test_an_idle_leader_passes_on_a_change_that_needs_a_node_which_it_does_not_hear():
    cluster = Cluster(quiescence=True)
    cluster.elect(1)
    cluster.run(1000 * MS)
    cluster.cut_links |= {(1, 2), (2, 1)}
    cluster.run(1000 * MS)
    assert cluster.core(1).quiescent
    cluster.core(1).wake(cluster.now)
    wish(cluster, 1, 2, silent=[2])
    cluster.run(100 * MS)
    assert (cluster.leader(), cluster.core(3).cause.reason.name) == (3, "CHANGE")


def test_a_candidate_does_not_spread_its_term_before_its_requests_have_left():
    lone = Lone()
    expire(lone)
    lone.step(pre_vote_reply((2, 1), 1, granted=True))
    assert lone.step(pre_vote((3, 1), 1)) == []


def test_a_change_is_soon_passed_on_again_if_the_transfer_has_failed():
    cluster = Cluster(quiescence=True, timers_only=True)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.run(1000 * MS)
    wish(cluster, 1, 3)
    cluster.at_deadline(1)
    assert cluster.drop(kind=TimeoutNow)
    for _ in range(40):
        wish(cluster, 1, 3)
        cluster.run(50 * MS)
    assert cluster.leader() == 2


@pytest.mark.parametrize("learners", [(), (1,)])
def test_a_leader_without_a_vote_steps_down_if_its_offer_is_lost(learners):
    cluster = Cluster(4)
    cluster.elect(1)
    cluster.loses = lambda message: type(message) is TimeoutNow
    cluster.core(1).change_voters((2, 3, 4), learners)
    cluster.run(1200 * MS)
    assert cluster.leader() in (2, 3, 4)
    assert cluster.core(1).cause.reason is Reason.REMOVAL


def test_a_full_leader_steps_down_if_all_its_offers_are_lost():
    cluster = led_by_a_full_disk()
    cluster.loses = lambda message: type(message) is TimeoutNow
    cluster.run(3500 * MS)
    assert cluster.leader() in (2, 3)


def test_a_candidate_asks_a_new_learner_that_is_still_an_outgoing_voter():
    cluster = Cluster()
    cluster.elect(1)
    cluster.core(1).change_voters((2,), (3,))
    cluster.turn(1)
    cluster.settle()
    assert cluster.core(2).membership == Membership((2,), (1, 2, 3), permanent_learners=(3,))
    cluster.isolate(1)
    cluster.core(3).is_held = True  # so node 2 must ask
    cluster.run(1000 * MS)
    assert cluster.leader() == 2


def working_cluster(**config):
    cluster = Cluster(quiescence=True, **config)
    cluster.elect(1)
    cluster.run(700 * MS)
    return cluster


def test_a_stalled_leader_whose_entries_do_not_reach_one_follower_is_replaced():
    cluster = working_cluster(timers_only=True)
    cluster.stalled, cluster.loses = {1}, lambda x: type(x) is Append and (x.sender, x.to) == (1, 3)
    cluster.propose(1)
    cluster.run(4000 * MS)
    assert cluster.leader() == 2


def test_a_node_that_returns_within_a_heartbeat_of_its_removal_may_lead():
    cluster = working_cluster(timers_only=True)
    wish(cluster, 1, 2)
    while cluster.core(1).membership != Membership((1, 2)):
        cluster.at_deadline(1)
        cluster.settle()
    for _ in range(30):
        wish(cluster, 1, 2, 3)
        cluster.propose(1)
        cluster.run(100 * MS)
    assert cluster.nodes[1].policy.transfer(3, Reason.REQUEST, cluster.now) is None


@pytest.mark.parametrize("obstacle", ["all lag a little", "one declines", "one gets no offer"])
def test_a_leader_that_must_leave_finds_an_next_leader_without_an_election_timeout(obstacle):
    cluster = working_cluster(timers_only=True)
    if obstacle == "one gets no offer":
        cluster.loses = lambda x: type(x) is TimeoutNow and x.to == 2
        cluster.core(1).note_disk(cluster.now, full=True)
    else:
        if obstacle == "one declines":
            cluster.nodes[2].policy.own_lags.note(9, 5000 * MS, "apply", cluster.now, 2000 * MS)
        else:
            for its in cluster.core(1).leadership.progress.values():
                its.last_reply = replace(its.last_reply, apply_ms=100)
            cluster.loses = lambda x: type(x) is HeartbeatReply and x.to == 1
        wish(cluster, 2, 3)
    for _ in range(200):
        cluster.run(10 * MS)
        assert cluster.leader()
    assert cluster.leader() != 1


def test_a_preferred_node_that_has_declined_for_long_leads_soon_after_it_has_caught_up():
    cluster = Cluster(quiescence=True, preferred=2)
    cluster.elect(1)
    for lag_ms in [5000] * 60 + [0] * 6:  # each offer is declined
        policy = cluster.nodes[2].policy
        policy.own_lags.note(9, lag_ms * MS, "apply", cluster.now, 2000 * MS)
        policy.has_declined = False
        cluster.core(1).wake(cluster.now)
        cluster.run(1000 * MS)
    assert cluster.leader() == 2


def test_a_silent_leader_neither_announces_a_commit_nor_repeats_an_append():
    cluster = Cluster(announces_commit=True)
    cluster.elect(1)
    first, _ = of(Append, cluster.propose(1))
    cluster.persist(1)
    cluster.drop(to=3)
    cluster.deliver(first)
    cluster.core(1).fall_silent(cluster.now + 900 * MS)
    sent = cluster.deliver(*cluster.persist(2))
    assert cluster.core(1).commit == cluster.core(1).log.last_index
    for _ in range(3):
        cluster.now += 50 * MS
        sent += cluster.step(heartbeat_reply((3, 1), 1))
    assert sent == []


@pytest.mark.parametrize(("votes", "wait_ms", "role"), [
    ((2,), 0, Role.CANDIDATE), ((2, 3), 0, Role.LEADER), ((2,), 5_000, Role.LEADER),
])  # fmt: skip
def test_without_pre_vote_a_node_that_may_have_lost_entries_needs_all_votes(votes, wait_ms, role):
    lone = Lone(pre_vote=False)
    lone.core.asks_all_until = lone.now + 5_000 * MS
    expire(lone)
    lone.sync()
    lone.now += wait_ms * MS
    lone.step(*[vote_reply((voter, 1), 1, granted=True) for voter in votes])
    assert lone.core.role is role
