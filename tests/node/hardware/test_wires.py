"""The shared direction of a card, on a clock of the test's own."""

from random import Random

import pytest

from node.hardware.wires import IDLE, SharedWire, Transfer
from wal.common.quantities import MS, SECOND


@pytest.fixture
def wire():
    made = SharedWire()
    made.set_rate(1_000_000, 0)
    return made


def arrivals(wire):
    """Return the ms at which each message arrives, rounded up as epoll does."""
    found = {}
    while (now := wire.next_ns) != IDLE:
        found |= {one.content: -(-now // MS) for one in wire.due(now)}
    return found


def test_connections_share_the_rate_and_distance_occupies_nothing(wire):
    wire.put(Transfer("a", "near", 500_000), 0)
    wire.put(Transfer("b", "far", 500_000, 80 * MS), 0)
    wire.put(Transfer("c", "heartbeat", 1_000), 100 * MS)
    assert arrivals(wire) == {"heartbeat": 103, "near": 1_001, "far": 1_081}
    assert wire.use(2 * SECOND).busy_ns == 1_001 * MS


def test_an_idle_receiver_adds_no_time_but_spends_its_idle_time_only_once(wire):
    for name in "ab":
        wire.put(Transfer(name, name, 1_000_000), 5 * SECOND, ahead_ns=SECOND)
    assert arrivals(wire) == {"a": 5_000, "b": 6_000}


def test_a_new_rate_applies_to_what_waits_and_a_shorter_distance_keeps_the_order(wire):
    wire.put(Transfer("a", 1, 11_000_000, 500 * MS), 0)
    wire.set_rate(10_000_000, SECOND)
    wire.put(Transfer("a", 2, 10), SECOND)
    assert [*arrivals(wire).items()] == [(1, 2_500), (2, 2_500)]


@pytest.mark.parametrize("seed", range(5))
def test_random_traffic_arrives_once_in_order_and_within_the_rate(wire, seed):
    draws, now, arrived, removed, busy_ns = Random(seed), 0, [], [], 0
    for number in range(300):
        now += draws.randrange(10 * MS)
        one = Transfer(number % 4, number, draws.randrange(1, 10_000), draws.choice((0, 20 * MS)))
        wire.put(one, now, draws.choice((0, 30 * MS)))
        removed += wire.discard(lambda x: x % 7 == 0, now) if number % 5 == 0 else []
        arrived += wire.due(now)
        assert sum(x.size for x in arrived) * 1_000 <= now + MS
        assert busy_ns <= (busy_ns := wire.use(now).busy_ns) <= now
    wire.hurry(now)
    arrived += wire.due(now)
    assert sorted(x.content for x in arrived + removed) == [*range(300)]
    for connection in range(4):
        own = [x.content for x in arrived if x.connection == connection]
        assert own == sorted(own)


def test_a_flood_fills_only_its_own_connection_until_that_is_closed(wire):
    assert sum(wire.put(Transfer("flood", object(), 16 << 20), 0) for _ in range(20)) == 4
    assert all(wire.put(Transfer("peer", name, 1_000), 0) for name in "ab")
    wire.close("flood", 0)
    assert arrivals(wire) == {"a": 1, "b": 2}
