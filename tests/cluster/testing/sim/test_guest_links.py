"""With --ordered-links, a program gets the messages of each peer in order and at most once."""

import sys
from collections import defaultdict
from dataclasses import replace

import pytest

from cluster.common.exits import UsageError
from cluster.external.maelstrom.journal import Step
from cluster.testing.sim.guests.plan import draw_guest_plan
from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.schedule import FaultKind
from dashboard.course.own_raft import REFERENCE
from wal.common.quantities import MS, SECOND


@pytest.mark.long(1)
@pytest.mark.process
@pytest.mark.parametrize("is_ordered", [True, False])
def test_late_messages_are_overtaken_only_on_unordered_links(is_ordered):
    faults = (
        GuestFault(0, 500 * MS, FaultKind.LATE, "all", 500 * MS, 100),
        GuestFault(1, 600 * MS, FaultKind.PAUSE, "one", 300 * MS),
        GuestFault(2, 1200 * MS, FaultKind.CRASH, "one", MS),
    )
    plan = draw_guest_plan(1, nodes=3, ordered_links=is_ordered)
    with Processes(command_for([sys.executable, "-S", REFERENCE], 60)) as processes:
        run = run_guest(replace(plan, faults=faults, safety_ns=2 * SECOND), processes, journal=True)
    arrived = defaultdict(list)
    for step in run.journal:
        if isinstance(step, Step) and step.cause and step.cause.sender:
            arrived[step.cause.sender, step.node].append(step.cause.id)
    assert run.failure is None
    assert run.exercised.effects["delay"]
    assert all(ids == sorted(set(ids)) for ids in arrived.values()) == is_ordered


def test_ordered_links_get_no_duplicates():
    plans = [draw_guest_plan(seed, ordered_links=True) for seed in range(50)]
    assert FaultKind.DUPLICATE not in {fault.kind for plan in plans for fault in plan.faults}
    with pytest.raises(UsageError, match="leave out duplicate"):
        draw_guest_plan(1, nemesis=["duplicate"], ordered_links=True)
