"""The table of faults is true for the simulator, and nothing is approximated in silence."""

from dataclasses import replace

import pytest

from cluster.emulator.faults.table import ACTIONS
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.scenario import differences, simulate_scenario
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.schedule import GUESTS_ONLY, FaultKind, ScheduledFault
from dashboard.cli.main import main
from tests.support.steps import fault_parts
from wal.common.quantities import MS

FAULTS = [verb for verb in ACTIONS if verb.counts]


def scenario(*lines, seconds=1):
    steps = tuple(Step(do=parse_command(line)) for line in lines)
    return Scenario(
        "One fault.", name="one", seconds=seconds, cluster=ScenarioCluster(5), step=steps
    )


def test_the_table_names_exactly_the_kinds_of_a_schedule():
    named = {kind for verb in ACTIONS for kind in verb.simulation.kinds}
    assert named == {kind.value for kind in FaultKind if kind not in GUESTS_ONLY}


@pytest.mark.long(3)
@pytest.mark.parametrize("verb", FAULTS, ids=lambda verb: verb.name)
def test_the_simulator_plays_a_fault_or_refuses_it_by_name(verb, tmp_path):
    line = verb.example.removeprefix("raftdeck ").partition(" --seed")[0]
    lines = ("node add --learner", "node promote n6") if verb.name == "promote" else (line,)
    evidence = simulate_scenario(scenario(*lines), 1, tmp_path).evidence
    if verb.simulation.impossible:
        assert f"cannot run {verb.command}: {verb.simulation.impossible}" in str(evidence.found)
    else:
        assert [fault.action for fault in evidence.faults.values() if fault.strikes] == [verb.name]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("disk slow n1 --by 5ms --on sync --odds 100 --for 1s", ""),
        ("net loss all --odds 3 --messages Vote", ""),
        ("disk slow n1 --on write", "--on write is ignored"),
        ("disk slow n1 --odds 5 --times 2", "--odds 5 is ignored; --times 2 is ignored"),
        ("disk full n1 --bytes 1000", "--bytes 1000 is ignored"),
        ("disk fail n1 --on rename", "--on rename is ignored"),
        ("disk at n1 wal.sync.after kill", "POINT wal.sync.after is ignored"),
        ("node stop n1", "not stopped cleanly"),
        ("node burst all", "cannot be simulated"),
    ],
)
def test_every_difference_in_the_simulator_is_named(line, words):
    found = differences(scenario(line))
    assert [words in text for text in found] == ([True] if words else [])


@pytest.mark.parametrize(
    ("line", "kind"),
    [
        ("disk fail n1", "sync-error"),
        ("disk fail n1 --on write", "write-error"),
        ("disk at n1 wal.sync.after error", "sync-error"),
        ("disk at n1 wal.sync.after stall", "stall-disk"),
        ("node kill n1", "crash"),
    ],
)
def test_the_options_choose_the_simulated_kind(line, kind):
    verb, _, options = fault_parts(line)
    assert verb.simulation.kind_for(options) == kind


@pytest.mark.long(1, core=True)
def test_an_ignored_option_is_on_the_terminal_and_in_the_results(tmp_path, capsys):
    path = tmp_path / "mine.toml"
    path.write_text('title = "x"\nseconds = 1\n[[step]]\ndo = "disk slow leader --odds 5"\n')
    assert main(["test", str(path), "--simulated", "--seed=1", "--json", f"--out={tmp_path}"]) == 0
    out, err = capsys.readouterr()
    assert "--odds 5 is ignored" in out
    assert "warning: in the simulator: disk slow leader --odds 5: --odds 5 is ignored" in err


@pytest.mark.parametrize(
    ("kind", "amount", "line", "is_exact"),
    [
        ("crash", 0, "node kill leader", True),
        ("crash", 1, "node kill leader", False),
        ("power", 0, "disk powercut leader", True),
        ("clock-rate", 500, "clock drift leader --speed 50", True),
        ("rot", 3, "file flip leader", False),
        ("members", 0, "node churn all", False),
        ("hold", 300, "net jitter leader --by 500ms", False),
        ("reset", 0, "net partition leader", False),
        ("restore", 0, "node kill leader", False),
        ("wall-clock", 0, "node kill leader", False),
    ],
)
def test_a_real_run_names_each_substitute(kind, amount, line, is_exact):
    fault = ScheduledFault(0, MS, FaultKind(kind), "leader", 200 * MS, amount)
    (step,) = scenario_of(replace(draw_plan(1), faults=(fault,))).step
    assert str(step.do) == f"{line} --for 200ms"
    assert step.say == "" if is_exact else str(fault) in step.say
