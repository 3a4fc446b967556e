"""The pacer between two nodes, with a clock and sockets that the test drives."""

from random import Random

import pytest

from node.faults.rules import FaultRules, Rule
from node.ports import Unsent
from node.raft.messages import Append
from node.raft.types import FOREVER
from node.transport import pacer
from node.transport.faulty import with_flipped_bit
from node.transport.paced import HEADER_BYTES, PacedLinks
from node.wire.codec import Sender, WireError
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
            self.turn(1)
            self.turn(2)

    def report_lags(self, lags_ms):
        for end, lag in zip(self.ends.values(), lags_ms, strict=True):
            end.lag_ns = lambda lag=lag: lag * MS

    def run_busy(self, lags_ms, seed):
        """Let each node sleep for up to its lag between turns. Return the seconds until a frame arrives."""
        draws, began, wakes = Random(seed), self.now, {1: 0, 2: 0}
        self.report_lags(lags_ms)
        while not self.arrived and self.now < began + 30 * SECOND:
            self.now += MS
            for node in [node for node, at in wakes.items() if at <= self.now]:
                wakes[node] = self.now + draws.random() ** 3 * lags_ms[node - 1] * MS
                self.turn(node)
        return (self.now - began) / SECOND

    def turn(self, node):
        end, frames, self.under_way = self.ends[node], self.under_way, []
        self.under_way += [x for x in frames if x[0] > self.now or x[1] != node]
        for at, to, parts in frames:
            if at <= self.now and to == node:
                joined = parts if parts[0] else end.receive(end.header_of(parts), parts)
                self.arrived += map(bytes, joined)
        end.release()

    def crossing(self):
        return [self.ends[node].is_crossing(3 - node, (Append, 0)) for node in (1, 2)]


@pytest.mark.long(1, core=True)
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


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    ("rate", "size", "lag_ms", "seconds"),
    [(125_000, 500_000, 60, 4.5), (125_000, 500_000, 150, 5.5), (0, 16 << 20, 150, 2)],
)
def test_busy_nodes_still_fill_their_link(rate, size, lag_ms, seconds, seed):
    pair = Pair(rate)
    pair.send(bytes(size))
    assert pair.run_busy((lag_ms, lag_ms), seed) < seconds


@pytest.mark.parametrize(
    ("lags_ms", "timeout_ms"), [((900, 0), 150), ((0, 30), 300), ((900, 900), 1000)]
)
@pytest.mark.parametrize("rate", [20_000, 125_000])
def test_a_window_that_allows_for_lag_lets_heartbeats_pass_in_time(rate, lags_ms, timeout_ms):
    pair, beats = Pair(rate), [SECOND]
    pair.report_lags(lags_ms)
    pair.send(bytes(3 * rate))
    for _ in range(50):
        beats += pair.rules.fate(2, "Heartbeat", 60).leaves
        assert beats[-1] - beats[-2] < timeout_ms * MS
        pair.run(50)


@pytest.mark.parametrize(("gap_ms", "kib"), [(0, 512), (50, 1)], ids=["stall", "narrow"])
def test_late_receipts_that_arrive_together_halve_the_window_once(gap_ms, kib):
    window = pacer.Window(1024, pacer.QUEUE_NS, 1 << 20)
    for number in range(20):
        window.measure(1000, 2000, 100 * MS, SECOND + number * gap_ms * MS)
    assert window.size >> 10 == kib


def test_unsent_bytes_are_reported_and_a_link_that_carries_less_is_slow():
    pair, unsent = Pair(), Unsent()
    for peer in (2, 3):  # node 3 confirms nothing
        pair.ends[1].send("data", Append(0, 1, peer, 1, 0, 0, 0, ()), [bytes(100_000)])
    pair.run(3)
    pair.ends[1].add_unsent(unsent)
    assert 0 < unsent.sizes[2, (Append, 0)] < unsent.sizes[3, (Append, 0)] < 100_000
    assert unsent.slow_peers == {3}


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
    assert pair.ends[1].crossing_appends(2) == (0,)
    pair.run(2_500)
    assert pair.ends[1].crossing_appends(2) == ()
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
    assert not pair.ends[1].is_used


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
