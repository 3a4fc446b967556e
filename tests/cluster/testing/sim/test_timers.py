"""Lease reads stay linearizable while the nodes change their timers, each at its own time."""

from dataclasses import replace

import pytest

from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Invariants, Scenario, ScenarioCluster, Step
from cluster.testing.check.finding import Verdict
from cluster.testing.sim.campaigns.judges import judge_run
from cluster.testing.sim.checks.oracle import OracleError
from cluster.testing.sim.checks.shadow_state import InvariantError
from cluster.testing.sim.scenario import _plan_of, simulate_scenario
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.timers import TimerChange
from cluster.testing.sim.world.world import World
from node.config import Timers
from node.raft.core import Core


def run(seed):
    world = World(draw_plan(seed, "timers"))
    world.run()
    judge_run(world)


@pytest.mark.long(3, core=["read"])
@pytest.mark.parametrize(
    ("seed", "error", "finding"),
    [(24, OracleError, "was acknowledged before"), (3, InvariantError, "lease is protected")],
    ids=["read", "promise"],
)
def test_lease_reads_are_current_unless_a_lease_follows_its_nodes_timers(
    seed, error, finding, monkeypatch
):
    run(seed)
    change_timers = Core.change_timers

    def with_promise(core, config, timeouts, now):
        change_timers(core, config, timeouts, now)
        core.promise_ns = config.election_ns_min

    monkeypatch.setattr(Core, "change_timers", with_promise)
    with pytest.raises(error, match=finding):
        run(seed)


def test_a_scenario_gets_no_late_messages_from_its_seed():
    assert draw_plan(2).stragglers
    assert not _plan_of(Scenario("Nothing happens."), 2).stragglers


def test_a_schedule_keeps_its_changes_of_timers_and_names_a_wrong_one():
    plan = draw_plan(1, "timers")
    assert decode_as(Plan, encode_plan(plan)) == plan
    wrong = replace(plan, timer_changes=(TimerChange(0, 1, Timers(50, 20, 40)),))
    with pytest.raises(ScheduleError, match="timer_changes 1: expected 0 < heartbeat_ms"):
        decode_as(Plan, encode_plan(wrong))


@pytest.mark.long(3)
@pytest.mark.parametrize(("timeout_ms", "verdict"), [(3_000, Verdict.PASS), (60, Verdict.FAIL)])
def test_a_pause_of_the_leader_causes_an_election_only_with_a_short_timeout(
    timeout_ms, verdict, tmp_path
):
    steps = (
        Step(at=0.5, do=parse_command(f"tune --election-ms-min {timeout_ms} --stretch off")),
        Step(at=1, do=parse_command("node pause leader --for 1s")),
    )
    scenario = Scenario(
        "Timers", "timers", seconds=3, cluster=ScenarioCluster(nodes=3), step=steps,
        invariants=Invariants(elections_max=0),
    )  # fmt: skip
    result = simulate_scenario(scenario, 2, tmp_path)
    assert result.verdict is verdict, result.judgement
