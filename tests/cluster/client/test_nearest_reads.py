"""With regions, follower and stale reads go to the nearest ready node."""

import pytest

from cluster.client.types import Get, stale
from node.wire.client import Status
from tests.cluster.client_script import MS, script

TIMEOUT_NS = 500 * MS


@pytest.fixture
def s():
    """n1 leads, and is the most distant node."""
    s = script()
    s.core.set_round_trips({1: 200 * MS, 2: 100 * MS, 3: 0})
    return s


def ask(s, after_ns=0):
    s.now += after_ns
    s.read(Get(b"key"), mode=stale(30))
    return s.poll_one()


def answer(s, sent, after_ns=0):
    s.now += after_ns
    s.answer(sent, [[1, None]])
    return sent.node


@pytest.mark.parametrize(("trips", "nearest"), [((9, 5, 0), 3), ((0, 5, 9), 1), ((0, 9, 0), 3)])
def test_the_nearest_node_answers_and_the_leader_only_if_it_is_nearer(s, trips, nearest):
    s.core.set_round_trips(dict(enumerate(trips, 1)))
    assert [answer(s, ask(s)) for _ in range(3)][1:] == [nearest] * 2


def test_a_silent_node_is_left_for_twice_as_long_each_time(s):
    for timeouts in (2, 4, 8, 16, 32, 32):
        assert ask(s, 100 * MS).node == 3
        s.poll(TIMEOUT_NS)
        assert answer(s, s.poll_one(50 * MS)) == 2
        assert answer(s, ask(s, timeouts * TIMEOUT_NS - 100 * MS)) == 2


def test_a_node_that_answers_late_is_left_until_it_has_recovered(s):
    for _ in range(2):
        assert answer(s, ask(s), TIMEOUT_NS + MS) == 3
        assert answer(s, ask(s)) == 2
        assert answer(s, ask(s, 2 * TIMEOUT_NS)) == 3


def test_a_search_reaches_the_most_distant_node_although_refusals_are_slow(s):
    s.refuse(ask(s), Status.NOT_LEADER)
    s.refuse(second := s.poll_one(2 * TIMEOUT_NS), Status.NOT_LEADER)
    assert (second.node, answer(s, s.poll_one(50 * MS)), ask(s).node) == (2, 1, 3)


def test_a_new_client_waits_briefly_for_its_connection_to_the_nearest_node(s):
    sent = ask(s)
    for expected in (3, 3, 3, 3, 2):
        s.core.not_sent(sent.outgoing, s.now)
        sent = s.poll_one(50 * MS)
        assert sent.node == expected


def test_on_slow_hardware_a_hint_to_a_silent_leader_is_ignored_for_longer(s):
    s.core.allow(lambda _: TIMEOUT_NS)
    s.read(Get(b"key"))
    assert s.poll_one().node == 1
    s.poll(2 * TIMEOUT_NS)
    s.refuse(s.poll_one(3 * TIMEOUT_NS), Status.NOT_LEADER, leader=1)
    assert s.poll_one(50 * MS).node == 3
