"""A run becomes a scenario whose steps are the faults that struck."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.played import played_scenario
from cluster.testing.chaos.evidence.record import Evidence, PlayedStep, Sample
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.checks import warnings
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.files import as_short_toml, load, names
from cluster.testing.chaos.scenario.moments import parse_moment
from cluster.testing.chaos.scenario.script import (
    Nemesis,
    Scenario,
    ScenarioCluster,
    Step,
    TimedStep,
    Traffic,
)
from cluster.testing.sim.scenario import simulate_scenario
from tests.support.steps import mix_of

CALM = Scenario("t", "t", seconds=4, cluster=ScenarioCluster(3), workload=Traffic(rate=50))
DRAWN = replace(CALM, nemesis=Nemesis(("partition", "kill"), 1))


def read_back(scenario, directory):
    (path := directory / "played.toml").write_text(as_short_toml(scenario), encoding="utf-8")
    return load(path)


def strike(evidence, line, node, span_s, *, strikes=1, step=None):
    number, (began, ended) = len(evidence.faults) + 1, span_s
    times = 1000 * began, 1000 * ended, None
    evidence.take([FaultTruth(number, "", (node,), line, *times, strikes, "")])
    step = step or Step(do=parse_command(line), optional=True)
    evidence.played.append(PlayedStep(step, began, parse_command(line), 7, number))


@pytest.mark.parametrize("has_steps", [True, False])
def test_a_drawn_fault_gets_its_real_duration_and_the_role_that_it_struck(has_steps):
    states = dict.fromkeys((1, 2, 3), "")
    evidence = Evidence(DRAWN, 1, samples=[Sample(0, states, [(1, 2)])])
    strike(evidence, "node kill n1 --for 1s", 1, (1, 3))
    strike(evidence, "net partition n1 --for 1s", 1, (2, 3), strikes=0)
    strike(evidence, "net partition n2 --for 9s", 2, (5, 7))
    if not has_steps:
        evidence.played.clear()
    played = played_scenario(evidence)
    assert [(x.at, str(x.do)) for x in played.step] == [
        (1, "node kill n1 --for 1s"),
        (5, "net partition leader --for 2s"),
    ]
    assert (played.seconds, played.nemesis, warnings(played)) == (7, Nemesis(), [])


def test_the_strikes_at_one_recovery_are_one_step_that_waits_in_time():
    evidence, aimed = (
        Evidence(DRAWN, 1),
        Step(when=parse_moment("each starts"), do=parse_command("node kill it")),
    )
    strike(evidence, "node kill all --for 1s", 1, (1, 2))
    for node in (1, 2):
        strike(evidence, f"node kill n{node}", node, (2, 3), step=aimed)
    assert played_scenario(evidence).step[1:] == (replace(aimed, at=1, seed=7),)


@pytest.mark.long(1)
def test_a_file_without_defaults_is_the_same_scenario(tmp_path):
    for scenario in map(load, names()):
        assert read_back(scenario, tmp_path) == replace(scenario, is_built_in=False)
    assert "election_ms" not in as_short_toml(CALM)


@pytest.mark.long(3)
def test_the_played_steps_strike_the_same_nodes_with_another_seed(tmp_path):
    def faults(evidence):
        return [(x.action, x.nodes) for x in evidence.faults.values() if x.strikes]

    drawn = replace(DRAWN, nemesis=Nemesis(("partition",), 1), mix=mix_of({"net delay random": 1}))
    first = simulate_scenario(drawn, 1, tmp_path).evidence
    played = read_back(played_scenario(first), tmp_path)
    assert not played.mix
    assert len(played.step) > 3
    (again := tmp_path / "again").mkdir()
    assert faults(simulate_scenario(played, 2, again).evidence) == faults(first)


@pytest.mark.long(3)
def test_each_node_is_struck_at_its_own_moment(tmp_path):
    steps = [
        Step(at=1, do=parse_command(f"node kill n{node} --for {300 * node}ms"))
        for node in (1, 2, 3)
    ]
    steps.append(
        Step(when=parse_moment("each starts"), do=parse_command("node kill it --for 100ms"))
    )
    result = simulate_scenario(read_back(CALM.with_only(steps), tmp_path), 1, tmp_path)
    assert [x.nodes for x in result.evidence.faults.values()] == [(1,), (2,), (3,)] * 2


def test_a_fault_at_a_moment_is_stored_as_the_step_that_waits_for_it():
    waiting, evidence = (
        Step(when=parse_moment("each starts"), do=parse_command("node kill it")),
        Evidence(Scenario("t"), 1),
    )
    system = SimpleNamespace(act=lambda *_, **__: SimpleNamespace(nodes=(2,), fault=7))
    list(
        Player(system, evidence, float).play_step(
            TimedStep(do=parse_command("node kill n2"), waiting=waiting), 1
        )
    )
    assert [(x.step, x.command, x.fault) for x in evidence.played] == [
        (waiting, parse_command("node kill n2"), 7)
    ]
