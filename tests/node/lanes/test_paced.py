"""The pacer between two nodes, with a clock and sockets that the test drives."""

from random import Random

import pytest

from node.fault_rules import FaultRules, Rule
from node.lanes import pacer
from node.lanes.codec import Sender, WireError
from node.lanes.faulty import with_flipped_bit
from node.lanes.paced import HEADER_BYTES, PacedLinks
from node.raft.messages import Append
from node.raft.types import FOREVER
from tests.node.rig import CLUSTER
from wal.common.quantities import MS, SECOND

LARGE = Random(1).randbytes(200_000)


def rule(effect, number=1, **options):
    return Rule(number, effect, 0, FOREVER, links=((1, 2),), **options)


class Pair:
    """Node 1 sends to node 2."""

    def __init__(self, rate=0, delay_ms=1):
        self.now, self.delay_ns = SECOND, delay_ms * MS
        self.under_way, self.arrived = [], []
        self.rules = FaultRules(1, lambda: self.now)
        self.rules.replace([rule("bandwidth", rate=rate)] if rate else [])
        self.ends = {
            node: PacedLinks(Sender(CLUSTER, node, 1), self.rules, self.put, paces_all=not rate)
            for node in (1, 2)
        }

    def put(self, _lane, to, parts):
        self.under_way.append((self.now + self.delay_ns, to, parts))
        return True

    def send(self, content, group=0, term=1):
        return self.ends[1].send("data", Append(group, 1, 2, term, 0, 0, 0, ()), [content])

    def run(self, ms):
        for _ in range(ms):
            self.now += MS
            self.ends[1].release()
            while self.under_way and self.under_way[0][0] <= self.now:
                _, to, parts = self.under_way.pop(0)
                end = self.ends[to]
                self.arrived += map(
                    bytes, parts if parts[0] else end.receive(end.header_of(parts), parts)
                )

    def crossing(self):
        return [self.ends[node].is_crossing(3 - node, (Append, 0)) for node in (1, 2)]


@pytest.mark.parametrize("delay_ms", [1, 30])
@pytest.mark.parametrize("rate", [20_000, 125_000, 2_000_000])
def test_a_frame_fills_the_link_and_leaves_no_gap_between_heartbeats(rate, delay_ms):
    pair, beats = Pair(rate, delay_ms), []
    pair.send(bytes(4 * rate))
    while not pair.arrived:
        assert len(beats) < 100
        beats += pair.rules.fate(2, "Heartbeat", 60).leaves
        assert beats[-1] - pair.now < 250 * MS
        assert len(beats) < 2 or beats[-1] - beats[-2] < 150 * MS
        pair.run(50)


@pytest.mark.parametrize("delay_ms", [1, 300])
def test_the_window_of_a_wide_link_grows_whatever_its_delay(delay_ms):
    pair = Pair(delay_ms=delay_ms)
    pair.send(bytes(4 << 20))
    pair.run(16 * 2 * delay_ms)
    assert pair.arrived


@pytest.mark.parametrize(
    ("round_trip_ms", "rate", "kib"),
    [(1, 10**8, 2048), (600, 10**8, 2048), (1500, 10**8, 2048), (1, 100_000, 113), (1, 20_000, 35)],
)
def test_the_window_of_a_consumer_follows_the_rate_and_not_the_delay(round_trip_ms, rate, kib):
    window = pacer.Window(16 << 10, SECOND)
    for _ in range(10):
        size = min(window.size, 2 << 20)
        window.measure(size, size, round_trip_ms * MS + size * SECOND // rate)
    assert size >> 10 == kib


def test_a_small_frame_on_an_idle_link_leaves_unchanged():
    pair = Pair()
    pair.send(b"small")
    assert [parts for _, _, parts in pair.under_way] == [[b"small"]]


def test_a_group_keeps_its_order_and_does_not_hold_up_another():
    pair = Pair(125_000)
    for content, group in ((LARGE, 0), (b"behind", 0), (b"other", 1)):
        pair.send(content, group)
    pair.run(200)
    assert (pair.arrived, pair.crossing()) == ([b"other"], [True, True])
    pair.run(2_500)
    assert (pair.arrived, pair.crossing()) == ([b"other", LARGE, b"behind"], [False, False])


def test_a_later_term_does_not_wait_for_the_frames_of_an_earlier_one():
    pair = Pair(125_000)
    pair.send(LARGE)
    pair.send(b"new", term=2)
    pair.run(200)
    assert pair.arrived == [b"new"]


def test_lost_pieces_cost_their_frame_and_no_other():
    pair = Pair()
    pair.send(LARGE)
    pair.send(b"next")
    pair.under_way.clear()
    pair.run(250)
    assert pair.crossing() == [False, False]
    pair.run(100)
    assert pair.arrived == [b"next"]


@pytest.mark.parametrize(
    ("rules", "arrived"), [([rule("cut", 2)], []), ([], [LARGE])], ids=["cut", "heal"]
)
def test_a_change_of_the_faults_applies_to_a_frame_that_is_crossing(rules, arrived):
    pair = Pair(20_000)
    pair.send(LARGE)
    pair.run(200)
    pair.rules.replace(rules)
    pair.run(700)
    assert (pair.arrived, pair.crossing()) == (arrived, [False, False])
    assert pair.ends[1].is_used == bool(rules)


def test_a_full_queue_still_takes_the_first_frame_of_a_flow(monkeypatch):
    monkeypatch.setattr(pacer, "WAITING_BYTES_MAX", 300_000)
    pair = Pair(20_000)
    assert [pair.send(LARGE, group) for group in (0, 0, 1)] == [True, False, True]


def test_every_flipped_bit_of_a_header_is_noticed():
    pair = Pair()
    pair.send(LARGE)
    for bit in range(8 * HEADER_BYTES):
        with pytest.raises(WireError):
            pair.ends[2].header_of(with_flipped_bit(pair.under_way[0][2], bit))
