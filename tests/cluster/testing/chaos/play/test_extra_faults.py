"""A run goes on until its nemesis has tested something. The simulator makes each of these runs the same."""

import pytest

from cluster.testing.chaos.scenario.script import Nemesis, Scenario, ScenarioCluster
from cluster.testing.sim.scenario import simulate_scenario
from tests.support.steps import mix_of

pytestmark = pytest.mark.long(3)


def played(directory, seed, *kinds, seconds=8, **fields):
    nemesis = Nemesis(kinds, **fields)
    scenario = Scenario("", "t", seconds=seconds, cluster=ScenarioCluster(3), nemesis=nemesis)
    result = simulate_scenario(scenario, seed, directory)
    assert result.verdict == "pass", str(result)
    return result, [text for _, text in result.evidence.story if "The run continues" in text]


def test_a_partition_of_the_leader_is_followed_by_one_of_a_follower(tmp_path):
    result, told = played(tmp_path, 1, "partition")
    assert told == [
        "The run continues, because no partition has left a follower behind while the others wrote."
    ]
    assert result.evidence.seconds < 12


def test_a_nemesis_with_chosen_nodes_strikes_no_others(tmp_path):
    result, told = played(tmp_path, 1, "partition", seconds=6, on="n2")
    assert not told
    assert {fault.nodes for fault in result.evidence.faults.values()} == {(2,)}


def test_kills_of_a_few_nodes_are_followed_by_one_of_all(tmp_path):
    result, told = played(tmp_path, 1, "kill", seconds=5)
    assert told == ["The run continues, because no kill has affected all nodes at once."]
    assert [*result.evidence.faults.values()][-1].nodes == (1, 2, 3)


def test_a_kill_that_came_before_the_first_write_is_played_again(tmp_path):
    result, told = played(tmp_path, 1, "kill", "partition", seconds=1, on="n2")
    assert "The run continues, because no kill has overlapped with requests yet." in told
    assert set(result.coverage.faults) == {"node kill", "net partition"}


def test_a_command_of_a_mix_that_the_seed_did_not_draw_is_played(tmp_path):
    mix = {"node pause n1": 1_000, "net isolate n2": 1}
    result = simulate_scenario(Scenario("", "t", seconds=2, mix=mix_of(mix)), 1, tmp_path)
    assert result.verdict == "pass", str(result)
    assert result.coverage.faults["net isolate"] == 1
