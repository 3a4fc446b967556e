"""Pairs of faults of links and clocks, on the sender's own code with a clock that the test drives.

Each pair runs beside the staying fault alone, with the same messages.
"""

from itertools import product
from random import Random

import pytest

from cluster.emulator.faults.fault import ActiveFault
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.testing.sim.scenario import _RuledNetwork
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.network import LinkProfile
from node.faults.rules import FaultRules
from node.raft.messages import Append
from node.transport.faulty import FaultyLinks
from node.transport.paced import PacedLinks
from node.wire.codec import Sender, encode_alone
from node.wire.messages import NodeBeat
from tests.cluster.pairs.plan import HOUR_MS, LASTING, can_be_mild, fault_of
from tests.node.rig import CLUSTER
from wal.common.quantities import MS

MEMBERS = (1, 2, 3, 4, 5)
STEP_MS, BEGIN_MS, END_MS, SETTLED_MS, LAST_MS = 20, 100, 200, 400, 900
"""One fault begins at 0 and the other at `BEGIN_MS`. After `SETTLED_MS`, nothing may be left of the ended one."""
ENDING, STAYING = 1, 2


def faults_of(group):
    return [
        fault_of(verb, 1, len(MEMBERS), is_mild=is_mild, **({"peer": "n2"} if "peer" in verb.options else {}))
        for verb in LASTING
        for is_mild in (False, True)
        if verb.group == group and (can_be_mild(verb) or not is_mild)
    ]  # fmt: skip


def rules_of(fault, number, from_ms=0):
    return ActiveFault(number, fault.verb, fault.nodes, fault.options, 7, from_ms * MS, 0).rules(
        MEMBERS
    )


class Link:
    """n1 sends a heartbeat and an Append to n2 in each step, as `PeerTransport` does."""

    def __init__(self):
        self.ms, self.arrivals = 0, []
        self.rules = FaultRules(1, lambda: self.ms * MS)
        self.faulty = FaultyLinks(self.rules, self._send, is_paced=self._is_paced)
        self.paced = {
            node: PacedLinks(Sender(CLUSTER, node, 1), self.rules, self._put, paces_all=False)
            for node in (1, 2)
        }
        self._under_way = []

    def play(self, changes):
        """Return when which message arrived: (ms, ms of its sending)."""
        for self.ms in range(0, LAST_MS, STEP_MS):
            if self.ms in changes:
                self.faulty.replace(changes[self.ms])
            if self.ms == SETTLED_MS:
                self.rules.hits.clear()
            stamp = b"%04d" % self.ms
            self.faulty.take(NodeBeat(0, 1, 2, 0, False), [2 * stamp])
            self.faulty.take(Append(0, 1, 2, 1, 0, 0, 0, ()), [2 * stamp + bytes(600)])
            self.paced[1].release()
            while self._under_way:
                to, parts = self._under_way.pop(0)
                end = self.paced[to]
                for part in parts if parts[0] else end.receive(end.header_of(parts), parts):
                    if part[:4] == part[4:8]:  # otherwise a bit of the stamp has flipped
                        self.arrivals.append((self.ms, int(bytes(part[:4]))))
        return self.arrivals

    def _is_paced(self, message):
        return isinstance(message, Append) and self.paced[1].takes(message)

    def _send(self, message, parts):
        if self._is_paced(message):
            return self.paced[1].send("data", message, parts)
        return self._put("data", 2, parts)

    def _put(self, _lane, to, parts):
        self._under_way.append((to, parts))
        return True


def check_link(ending, staying, ending_is_first):
    ends = rules_of(ending, ENDING, 0 if ending_is_first else BEGIN_MS)
    stays = rules_of(staying, STAYING, BEGIN_MS if ending_is_first else 0)
    both, alone = Link(), Link()
    if ending_is_first:
        both.play({0: ends, BEGIN_MS: ends + stays, END_MS: stays})
    else:
        both.play({0: stays, BEGIN_MS: stays + ends, END_MS: stays})
    alone.play({BEGIN_MS if ending_is_first else 0: stays})

    def settled(link):
        return [(at, sent) for at, sent in link.arrivals if at >= SETTLED_MS]

    assert both.rules.hits.keys() == alone.rules.hits.keys(), "the wrong faults strike"
    expected, got = len(settled(alone)), len(settled(both))
    assert abs(got - expected) <= expected / 4, (
        f"{got} messages arrive, and {expected} under one fault"
    )
    longest_ms = max((at - sent for at, sent in settled(alone)), default=0)
    assert all(at - sent <= longest_ms + STEP_MS for at, sent in settled(both)), "messages are late"
    if (
        expected
        and ending.verb.word in ("jam", "delay")
        and staying.verb.word in ("delay", "jitter")
    ):
        sent = [sorted(sent for _, sent in link.arrivals) for link in (both, alone)]
        assert sent[0] == sent[1], "messages that the ended fault kept never arrive"
    if any(rule.effect == "cut" and (1, 2) in rule.links and not rule.every_ns for rule in stays):
        assert not [at for at, _ in both.arrivals if at >= END_MS], "messages cross the cut"


LINK_PAIRS = list(product(faults_of("net"), faults_of("net"), (True, False)))
Random(1).shuffle(LINK_PAIRS)
PARTS = 12


@pytest.mark.long(1, core=["0", "1"])
@pytest.mark.parametrize("part", range(PARTS))
def test_a_link_carries_what_it_would_under_the_staying_fault_alone(part):
    wrong = []
    for ending, staying, ending_is_first in LINK_PAIRS[part::PARTS]:
        try:
            check_link(ending, staying, ending_is_first)
        except AssertionError as error:
            order = "first" if ending_is_first else "second"
            wrong.append(
                f"`{ending}` ({order}) ends under `{staying}`: {str(error).splitlines()[0]}"
            )
    assert not wrong, "\n".join(wrong)


def test_a_clock_runs_as_it_would_under_the_staying_fault_alone():
    def advance(first, then):
        ms, readings = 0, {}
        rules = FaultRules(1, lambda: ms * MS)
        rules.replace(first)
        for ms in range(0, LAST_MS, STEP_MS):
            if ms == END_MS:
                rules.replace(then)
            readings[ms] = rules.now_ns()
        return [readings[ms] - readings[SETTLED_MS] for ms in readings if ms >= SETTLED_MS]

    for ending, staying in product(faults_of("clock"), repeat=2):
        ends, stays = rules_of(ending, ENDING), rules_of(staying, STAYING)
        assert advance(ends + stays, stays) == advance(stays, stays), f"{ending}, {staying}"


def test_the_simulator_lets_delayed_messages_leave_when_their_fault_ends():
    heap, arrived = EventHeap(), []
    network = _RuledNetwork(
        heap, 1, LinkProfile(in_order=True), lambda *_: arrived.append(heap.now)
    )
    network.rules[1] = rules = FaultRules(1, lambda: heap.now)
    stays = rules_of(fault_of(ACTIONS_BY_NAME["net-jitter"], 1, 5, is_mild=True), STAYING)
    rules.replace(
        rules_of(fault_of(ACTIONS_BY_NAME["net-jam"], 1, 5, is_mild=False), ENDING) + stays
    )
    network.send(1, 2, encode_alone(Sender(CLUSTER, 1, 1), NodeBeat(0, 1, 2, 0, False)))
    heap.run_until(END_MS * MS)
    rules.replace(stays)
    network.follow_rules()
    heap.run_until(2 * HOUR_MS * MS)
    assert [END_MS * MS <= at < SETTLED_MS * MS for at in arrived] == [True]
