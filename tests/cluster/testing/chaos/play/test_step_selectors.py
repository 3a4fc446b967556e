"""A step's selector can leave out the nodes of an earlier step."""

import pytest

from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.sim.scenario import simulate_scenario


@pytest.mark.long(1, core=True)
def test_a_follower_is_drawn_among_those_that_are_not_left_out(tmp_path):
    steps = [
        Step(expect=parse_expectation("healthy=all")),
        Step(do=parse_command("net delay follower --by 1ms"), name="slow"),
    ]
    steps += [
        Step(do=parse_command("net delay follower,-slow --by 1ms --for 1s"), seed=x)
        for x in range(8)
    ]
    scenario = Scenario("", "t", seconds=2, cluster=ScenarioCluster(3), step=tuple(steps))
    first, *others = (
        x.nodes for x in simulate_scenario(scenario, 1, tmp_path).evidence.faults.values()
    )
    assert (len(others), len({first, *others}), first in others) == (8, 2, False)
