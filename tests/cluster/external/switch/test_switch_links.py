"""The queues of the switch, on a clock of the test's own."""

from cluster.external.switch import links
from cluster.external.switch.counts import Counts, create_counts
from cluster.external.switch.packets import IP
from node.faults.rules import COUNTED_MAX, Rule
from node.raft.types import FOREVER

MS = 1_000_000
PACKET = bytes(IP + 1_500)


class Bench:
    def __init__(self, *rules):
        self.now, self.strikes, self.drops = 0, [], []
        self.links = links.Links(
            (1, 2, 3), lambda: self.now, strike=self.strikes.append, drop=self.drops.append
        )
        self.links.replace(rules)

    def arrivals(self, now):
        self.now = now
        return [link for link, _ in self.links.due()]


def rule(fault, effect, from_ns=0, **fields):
    return Rule(fault, effect, from_ns, FOREVER, ((1, 2), (3, 2)), **fields)


def test_a_packet_waits_for_its_delay_or_for_the_end_of_the_fault():
    bench = Bench(rule(1, "delay", by_ns=50 * MS))
    bench.links.send((1, 2), PACKET)
    assert bench.arrivals(49 * MS) == []
    bench.links.send((3, 2), PACKET)
    assert bench.arrivals(50 * MS) == [(1, 2)]
    bench.links.replace([])
    assert bench.arrivals(50 * MS) == [(3, 2)]


def test_a_cut_drops_a_packet_that_is_under_way():
    delay = rule(1, "delay", by_ns=50 * MS)
    bench = Bench(delay)
    bench.links.send((1, 2), PACKET)
    bench.links.replace([delay, rule(2, "cut", MS)])
    assert (bench.arrivals(50 * MS), bench.strikes, bench.drops) == ([], [1, 2], [1])


def test_a_narrow_link_keeps_its_rate_and_drops_what_would_wait_a_second():
    bench = Bench(rule(1, "bandwidth", rate=15_000))
    for _ in range(30):
        bench.links.send((1, 2), PACKET)
    assert [len(bench.arrivals(ms * MS)) for ms in (99, 500, 9_000)] == [0, 5, 5]
    assert len(bench.drops) == 20


def test_a_jam_holds_a_bounded_number_of_bytes_on_each_link_and_on_all(monkeypatch):
    monkeypatch.setattr(links, "LINK_BYTES_MAX", 20_000)
    monkeypatch.setattr(links, "WAITING_BYTES_MAX", 30_000)
    bench = Bench(rule(1, "jam"))
    for link in [(1, 2)] * 100 + [(3, 2)] * 100:
        bench.links.send(link, PACKET)
    bench.links.replace([])
    assert bench.arrivals(0) == [(1, 2)] * 10 + [(3, 2)] * 5
    assert len(bench.drops) == 185


def test_a_long_fault_keeps_its_count_while_many_others_come_and_go(tmp_path):
    create_counts(tmp_path)
    switch, supervisor = Counts(tmp_path), Counts(tmp_path)
    for fault in range(2, 3 * COUNTED_MAX):
        switch.expect({1, fault})
        switch.strike(1)
        switch.strike(fault)
        assert [supervisor.of_fault(x) for x in (1, fault)] == [fault - 1, 1]
    assert supervisor.of_fault(3 * COUNTED_MAX - 5) == 1
