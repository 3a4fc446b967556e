"""Held timers, timeouts by hand, and the settings for a class."""

from node.raft.messages import Heartbeat, PreVote, Vote, VoteReply
from node.raft.types import FOREVER, Role
from tests.node.raft.kit import GROUP, MS
from tests.node.raft.lone import Lone

HOUR = 3_600_000 * MS


def follower(*, lease=False, quiesce=False, **config):
    node = Lone(**config)
    node.step(Heartbeat(GROUP, 2, 1, 1, 0, 0, lease=lease))
    node.sync()
    node.step(Heartbeat(GROUP, 2, 1, 1, 0, 0, quiesce=quiesce))
    return node


def test_a_held_timer_keeps_its_remaining_time():
    node = follower()
    left = node.core.timer_at - node.now
    node.core.is_held = True
    node.core.tick(node.now + HOUR)
    assert (node.sync(), node.core.next_deadline) == ([], FOREVER)
    node.core.postpone(HOUR)
    node.core.is_held = False
    assert node.core.next_deadline == node.now + HOUR + left


def test_a_held_leader_sends_heartbeats_only_by_hand_and_does_not_step_down():
    node = Lone()
    node.lead()
    node.core.is_held = True
    node.core.tick(node.now + HOUR)
    assert node.sync() == []
    node.core.time_out(node.now + HOUR)
    assert [type(message) for message in node.sync()] == [Heartbeat, Heartbeat]
    assert node.core.role is Role.LEADER


def test_a_promise_forbids_a_timeout_by_hand_and_is_not_postponed():
    node = follower(lease=True)
    node.core.postpone(HOUR)
    assert node.core.is_bound(node.now + 149 * MS)
    assert not node.core.is_bound(node.now + 150 * MS)
    node.core.time_out(node.now + 150 * MS)
    assert [type(message) for message in node.sync()] == [PreVote, PreVote]


def test_without_pre_vote_a_timeout_begins_the_next_term():
    node = follower(pre_vote=False)
    node.core.time_out(node.now)
    assert [(type(message), message.term) for message in node.sync()] == [(Vote, 2), (Vote, 2)]


def test_without_pre_vote_only_a_promise_keeps_a_follower_from_voting():
    def votes(**config):
        node = follower(**config)
        node.step(Vote(GROUP, 3, 1, 2, 0, 0))
        return node.sync() == [VoteReply(GROUP, 1, 3, 2, True)]

    assert votes(pre_vote=False)
    assert not votes(pre_vote=False, lease=True)
    assert not votes()


def test_with_timers_only_a_follower_neither_rests_nor_reacts_to_a_broken_connection():
    assert follower(quiescence=True, quiesce=True).core.quiescent
    node = follower(quiescence=True, quiesce=True, timers_only=True)
    due = node.core.next_deadline
    node.core.forget_leader(node.now, 0)
    assert (node.core.quiescent, node.core.leader, node.core.next_deadline) == (False, 2, due)


def test_without_pre_vote_no_refusal_restarts_the_timer():
    """Otherwise each split vote would start all timers together again, and narrow timeouts would never drift apart."""
    node = follower(pre_vote=False)
    node.core.time_out(node.now)
    node.sync()
    due = node.core.timer_at
    for peer in (2, 3):
        node.core.step(VoteReply(GROUP, peer, 1, 2, False), node.now + MS)
    assert (node.core.role, node.core.timer_at) == (Role.FOLLOWER, due)
    node.core.step(VoteReply(GROUP, 2, 1, 3, False), node.now + 2 * MS)
    assert (node.core.term, node.core.timer_at) == (3, due)
