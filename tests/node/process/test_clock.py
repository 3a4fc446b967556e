"""Raft's clock runs on while the machine sleeps, also under a clock fault."""

import time
from types import SimpleNamespace

import pytest

from node.faults.rules import FaultRules, Rule
from node.process import clock as clock_module
from node.process.clock import RealClock
from node.process.wrappers import wrap_groups
from node.raft.types import FOREVER, LONG_AGO
from node.transport.faulty import FaultyLinks
from wal.common.quantities import SECOND


@pytest.fixture
def machine(monkeypatch):
    machine = SimpleNamespace(awake_ns=100 * SECOND, slept_ns=7 * SECOND)
    monkeypatch.setattr(time, "monotonic_ns", lambda: machine.awake_ns)
    monkeypatch.setattr(clock_module, "boot_ns", lambda: machine.awake_ns + machine.slept_ns)
    return machine


def test_a_sleep_counts_once_and_one_before_the_start_does_not(machine):
    clock = RealClock()
    assert clock.begin_turn() == 100 * SECOND
    machine.slept_ns += 60 * SECOND
    assert [clock.begin_turn(), clock.begin_turn(), clock.now_ns()] == [160 * SECOND] * 3


def test_wrappers_go_with_their_fault_but_the_skew_of_the_clock_stays(machine):
    clock, links = RealClock(), FaultyLinks(FaultRules(1, time.monotonic_ns), print)
    groups = SimpleNamespace(due_ns=110 * SECOND, expiry_ns=110 * SECOND)

    def wrapped(*rules):
        links.replace(rules)
        return wrap_groups(groups, None, clock, links, None)

    assert wrapped(Rule(1, "cut", 0, FOREVER, links=((2, 3),))) is not groups
    assert wrapped() is groups
    assert wrapped(Rule(2, "jump", 0, FOREVER, clocks=(1,), by_ns=5 * SECOND)).expiry_ns == LONG_AGO
    machine.slept_ns += SECOND
    assert clock.begin_turn() == 106 * SECOND
    assert wrapped().due_ns == 105 * SECOND
    assert clock.begin_turn() == 106 * SECOND
