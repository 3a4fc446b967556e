"""A simulator's schedule on real processes."""

from dataclasses import replace
from pathlib import Path

import pytest

from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.schedule import GUESTS_ONLY, FaultKind, ScheduledFault

pytestmark = pytest.mark.process

MS = 1_000_000


@pytest.mark.long(3)
def test_the_faults_of_a_schedule_are_carried_out_and_nothing_is_lost(home: Path) -> None:
    faults = (
        ScheduledFault(0, 500 * MS, FaultKind.CRASH, "leader", 600 * MS),
        ScheduledFault(1, 700 * MS, FaultKind.CUT, "one", 100 * MS),
        ScheduledFault(2, 1_500 * MS, FaultKind.PAUSE, "one", 300 * MS),
    )
    plan = replace(draw_plan(1), nodes=3, faults=faults, safety_ns=3_000 * MS)
    found = run_scenario(scenario_of(plan), 1, home)
    assert found.verdict == "pass", str(found)
    assert [one.action for one in found.evidence.faults.values()] == [
        "kill",
        "net-partition",
        "pause",
    ]


@pytest.mark.long(1)
def test_every_kind_of_simulated_fault_has_a_real_one() -> None:
    kinds = set()
    for plan in map(draw_plan, range(200)):
        check(scenario_of(plan))
        kinds |= {fault.kind for fault in plan.faults}
    assert kinds == set(FaultKind) - set(GUESTS_ONLY)
