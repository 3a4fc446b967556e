"""What each mode of reads promises, in simulated clusters where some nodes are cut off from the others.

Clients still reach these nodes, and keep asking them as long as they answer.
"""

from dataclasses import replace
from unittest.mock import PropertyMock, patch

import pytest

from cluster.testing.sim.campaigns.judges import judge_run
from cluster.testing.sim.checks.oracle import OracleError
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from wal.common.quantities import MS, SECOND

SEEDS = (1, 2)
CUT = ScheduledFault(0, SECOND, FaultKind.CUT, "leader", 1500 * MS)
SLOW_CLOCK = ScheduledFault(1, SECOND - 1, FaultKind.CLOCK_RATE, "leader", 1500 * MS, 100)
"""The leader's clock runs at a tenth of the rate of the others. A lease allows for a tenth less."""


def plan_with(seed: int, reads: tuple[str, ...], *faults: ScheduledFault) -> Plan:
    plan = draw_plan(seed)
    return replace(
        plan, reads=reads, faults=faults, safety_ns=3 * SECOND, pace_ns=20 * MS, operations=120
    )


def run(plan: Plan) -> None:
    world = World(plan)
    world.run()
    judge_run(world)


@pytest.mark.parametrize(
    ("mode", "victims"), [("lease", "leader"), ("follower", "minority"), ("stale:0.2", "minority")]
)
@pytest.mark.long(3)
def test_a_read_keeps_its_promise_while_its_node_is_cut_off(mode: str, victims: str) -> None:
    for seed in SEEDS:
        run(plan_with(seed, (mode,), replace(CUT, victims=victims)))


@pytest.mark.long(3, core=True)
def test_a_lease_read_is_old_if_the_leaders_clock_is_too_slow() -> None:
    """The assumption about clocks, broken on purpose: judged by the full promise, a run fails."""
    with patch.object(Plan, "keeps_time", PropertyMock(return_value=True)):
        run(plan_with(1, ("linearizable", "follower"), CUT, SLOW_CLOCK))
        with pytest.raises(OracleError, match="was acknowledged before"):
            run(plan_with(1, ("lease",), CUT, SLOW_CLOCK))


@pytest.mark.long(3)
def test_leases_promise_less_when_a_fault_changes_clocks() -> None:
    for seed in SEEDS:
        run(plan_with(seed, ("lease", "stale:0.2"), CUT, SLOW_CLOCK))
