"""A fault of the network cuts the same links on real nodes and in the simulators."""

import json
from dataclasses import replace
from itertools import permutations

import pytest

from cluster.emulator.faults.fault import ActiveFault, with_peers
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.selectors import select
from cluster.testing.sim.guests.plan import GuestPlan, draw_guest_plan
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.record import Life, frame_of_node
from cluster.testing.sim.world.outages import victims_of
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import decode_as, encode_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from tests.support.steps import fault_parts
from wal.common.quantities import SECOND

RING = ScheduledFault(0, SECOND, FaultKind.RING, "all", SECOND)


def reached(cuts, size):
    """Return how many nodes each node reaches and hears, with itself, in sorted order."""
    return sorted(
        (size - sum(a == node for a, _ in cuts), size - sum(b == node for _, b in cuts))
        for node in range(1, size + 1)
    )


def simulated(plan):
    (fault,), world = plan.faults, World(plan)
    world.play.strike(fault, victims_of(fault, plan.seed, list(world.nodes), None))
    return {ends for ends in permutations(world.nodes, 2) if world.network.link(*ends).cuts}


def real(plan):
    nodes = tuple(frame_of_node(node, Life(), 0) for node in World(plan).nodes.values())
    frame = ClusterFrame(0, 0, "", "", 0, 1, nodes)
    verb, selector, options = fault_parts(str(scenario_of(plan).step[0].do))
    victims = (1,) if selector == "random" else select(selector, frame).nodes
    fault = ActiveFault(1, verb, victims, with_peers(options, frame, 1), 7, 0, 0)
    return set(fault.rules(range(1, plan.nodes + 1))[0].links)


@pytest.mark.parametrize("size", [4, 5, 6, 7, 9])
@pytest.mark.parametrize(
    ("kind", "victims"),
    [
        ("ring", "all"),
        ("bridge", "all"),
        ("cut", "minority"),
        ("cut-out", "one"),
        ("cut-out", "minority"),
        ("cut-in", "majority"),
    ],
)
def test_a_simulated_fault_and_its_real_one_have_one_shape(kind, victims, size):
    fault = replace(RING, kind=FaultKind(kind), victims=victims)
    plan = replace(draw_plan(1), nodes=size, faults=(fault,))
    cuts = simulated(plan)
    assert cuts
    assert reached(cuts, size) == reached(real(plan), size)


def without_rings(plan):
    document = json.loads(encode_plan(plan))
    del document["plan"]["rings"]
    return json.dumps(document)


def test_a_ring_of_seven_leaves_each_node_five_but_three_in_an_older_schedule():
    plan = replace(draw_plan(1), nodes=7, faults=(RING,))
    assert reached(simulated(decode_as(Plan, encode_plan(plan))), 7) == [(5, 5)] * 7
    assert reached(simulated(decode_as(Plan, without_rings(plan))), 7) == [(3, 3)] * 7


def test_a_seed_of_a_program_has_the_real_ring_and_its_older_schedule_keeps_its_own():
    plan = draw_guest_plan(1, "lin-kv")
    assert (plan.rings, decode_as(GuestPlan, without_rings(plan)).rings) == (
        "majority",
        "neighbours",
    )
