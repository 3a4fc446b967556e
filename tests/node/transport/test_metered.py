"""Frames that wait in a slow card when their link ends."""

import pytest

from node.faults.rules import FaultRules, Rule
from node.hardware.notation import read_hardware
from node.raft.types import FOREVER
from node.transport.metered import MeteredLinks
from node.transport.nic import EmulatedNic
from node.wire.messages import Relay
from wal.common.quantities import MS


class Pair:
    def __init__(self, nic):
        self.now, self.rules, self.links = 1, {}, {}
        for node in (1, 2):
            device = EmulatedNic(node, lambda: self.now)
            device.follow(read_hardware(nic=nic))
            self.rules[node] = FaultRules(node, device.clock)
            self.links[node] = MeteredLinks(
                device,
                self.rules[node],
                lambda lane, peer, parts: self.links[peer].receive(lane, parts),
            )

    def crossing_after(self, seconds):
        for _ in range(20 * seconds):
            self.now += 50 * MS
            for links in self.links.values():
                links.release()
        return [self.links[node].is_crossing(3 - node, (Relay, 0)) for node in (1, 2)]


@pytest.mark.parametrize("nic", ["out:10kB/s", "in:10kB/s"])
@pytest.mark.parametrize("end", ["cut", "kill", "none"])
def test_both_ends_know_of_a_slow_frame_until_a_cut_or_a_kill_drops_it(nic, end):
    pair = Pair(nic)
    pair.links[1].send("data", 2, [bytes(40_000)], Relay(0, 1, 2, 0, ()))
    assert pair.crossing_after(1) == [True, True]
    for node in (1, 2):
        if end == "cut":
            pair.rules[node].replace([Rule(1, "cut", pair.now, FOREVER, ((1, 2),))])
        elif end == "kill":
            pair.links[node].forget(3 - node)
    assert pair.crossing_after(1) == [end == "none"] * 2
    assert pair.crossing_after(3) == [False, False]
    assert len(pair.links[2].arrived) == (end == "none")


def test_a_frame_that_a_full_nic_drops_leaves_the_earlier_frame_late():
    pair = Pair("in:10kB/s")
    pair.links[1].send("data", 2, [bytes(40_000)], Relay(0, 1, 2, 0, ()))
    pair.crossing_after(1)
    (deadlines,) = pair.links[2]._waiting.values()
    before = list(deadlines)
    pair.links[2]._nic.receive = lambda *_, **__: False
    pair.links[1].send("data", 2, [bytes(100)], Relay(0, 1, 2, 0, ()))
    pair.crossing_after(1)
    assert list(deadlines) == before
