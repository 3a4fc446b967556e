"""`within_s` replaces the time for which one step waits."""

import pytest

from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.sim.scenario import simulate_scenario

pytestmark = pytest.mark.long(3)


@pytest.mark.parametrize(
    ("fault", "within_s"), [("node kill majority --for 4s", 2), ("node pause majority", 70)]
)
def test_a_step_waits_for_its_own_time_and_an_endless_fault_lasts_as_long(
    fault, within_s, tmp_path
):
    steps = (
        Step(do=parse_command(fault)),
        Step(at=0.5, expect=parse_expectation("writes"), within_s=within_s),
    )
    scenario = Scenario("", "t", seconds=1, cluster=ScenarioCluster(3), step=steps)
    reasons = [x.reason for x in simulate_scenario(scenario, 1, tmp_path).problems]
    assert f"step 2: no write was acknowledged within {within_s} s" in reasons


def test_a_failed_expectation_has_its_time_and_its_line_among_the_steps(tmp_path):
    steps = (Step(at=1.5, expect=parse_expectation("no writes")),)
    scenario = Scenario("", "t", seconds=3, cluster=ScenarioCluster(3), step=steps)
    result = simulate_scenario(scenario, 1, tmp_path)
    (finding,) = (x for x in result.problems if x.judge == "steps")
    assert 1.5 <= finding.at_s < 3
    assert (finding.at_s, "fail: step 1 (expect no writes)") in [
        (at_s, text.rpartition(": ")[0]) for at_s, text in result.evidence.story
    ]
