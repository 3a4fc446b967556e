"""The table of knobs: values, messages, policies and scenario steps."""

from dataclasses import fields

import pytest

from cluster.common.exits import CommandError, UsageError
from cluster.emulator.kind.names import load_kind
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.nodes import changed, leavers, policy_of, with_policy
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.table import KNOBS, read_changes, with_watching
from cluster.emulator.status.knobs import Knobs
from cluster.kinds.program import KIND as GUEST
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.sim.scenario import simulate_scenario
from scripts import _typed_knobs, reference
from wal.policy import PRESETS, SyncPolicy, policy_of_text


def test_frames_and_typed_keywords_have_exactly_the_knobs_of_the_table():
    assert [field.name for field in fields(Knobs)] == list(KNOBS)
    assert _typed_knobs.PATH.read_text("utf-8") == _typed_knobs.source(), reference.COMMAND


@pytest.mark.parametrize("knob", KNOBS.values(), ids=KNOBS)
def test_a_knob_turns_through_its_steps_and_reads_what_it_shows(knob):
    steps = list(knob.steps)
    assert [knob.read(knob.show(step)) for step in steps] == steps
    assert [knob.turned(step, 1) for step in steps] == [*steps[1:], steps[-1]]
    assert [knob.turned(step, -1) for step in steps] == [steps[0], *steps[:-1]]


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("writers", 0, "1 to 10000"),
        ("writers", True, "1 to 10000"),
        ("writers", 1.5, "1 to 10000"),
        ("rate", float("nan"), "or unlimited"),
        ("rate", "-5", "or unlimited"),
        ("value_bytes", "5MiB", "8 B to 4 MiB"),
        ("sync", "niave", "did you mean 'naive'"),
        ("sync", None, "choose from: naive, group, off"),
        ("wait_ms", "soon", "batch wait: 'soon' is not a valid time"),
        ("wal", "io=fast", "log options: io"),
        ("writer", 1, "did you mean 'writers'"),
    ],
)
def test_a_bad_value_is_refused_with_the_valid_ones(name, value, message):
    with pytest.raises(UsageError, match=message):
        read_changes({name: value})


def test_the_sync_time_of_a_real_server_comes_and_goes_with_power_loss_mode():
    server, on = load_kind("server"), Knobs(power_loss=True, sync_ms=4)
    assert with_watching({"sync_ms": 4}, Knobs(), server) == {"sync_ms": 4, "power_loss": True}
    assert with_watching({"sync_ms": 2}, on, server) == {"sync_ms": 2}
    assert with_watching({"power_loss": False}, on, server) == {"sync_ms": 0, "power_loss": False}
    assert with_watching({"sync_ms": 4}, Knobs(), GUEST) == {"sync_ms": 4}
    assert with_watching({"hardware": "slow"}, Knobs(), server)["power_loss"]
    with pytest.raises(UsageError, match="add --disk none"):
        with_watching({"power_loss": False}, Knobs(disk="1ms", power_loss=True), server)
    with pytest.raises(UsageError, match="needs power-loss mode"):
        with_watching({"sync_ms": 4, "power_loss": False}, on, server)


@pytest.mark.parametrize("name", sorted({*KNOBS} - {"sync_ms", "power_loss"} - OF_HARDWARE))
def test_a_users_program_has_only_the_knobs_of_its_machine(name):
    with pytest.raises(UsageError, match="program"):
        read_changes({name: KNOBS[name].steps[0]}, GUEST)


@pytest.mark.parametrize("text", [*PRESETS, "segment_bytes=1MiB,fill_step_bytes=64KiB,io=direct"])
def test_the_knobs_describe_any_first_policy_completely(text):
    first = policy_of_text(text)
    assert policy_of(with_policy(Knobs(), first), first) == first


def test_batch_size_and_wait_return_after_a_time_with_one_sync_per_write():
    first = SyncPolicy()
    preset = changed(Knobs(), {"wal": "low_latency"}, first)
    naive = changed(preset, {"sync": "naive"}, first)
    assert policy_of(naive, first) == SyncPolicy(commit="record")
    assert policy_of(changed(naive, {"sync": "group"}, first), first) == policy_of_text(
        "low_latency"
    )


def test_the_newest_nodes_leave_first(healthy_frame):
    assert leavers(healthy_frame, (1, 2, 3, 4, 5), 3) == (4, 5)


def test_a_step_takes_units_quotes_and_equals_signs():
    tune = parse_command(
        'raftdeck tune --value-bytes "1 MiB" --wait-ms=500us --wal io=direct --restart'
    )
    assert tune == Tune({"value_bytes": 1 << 20, "wait_ms": 0.5, "wal": "io=direct"}, False, True)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("tune", "as in"),
        ("tune all --sync naive", "as in"),
        ("tune --sync", "needs a value"),
        ("tune --synk naive", "did you mean '--sync'"),
        ("tune --sync off", "--unsafe"),
        ("tune --wal buffered", "--unsafe"),
    ],
)
def test_a_wrong_step_is_refused_before_the_scenario_runs(line, message):
    with pytest.raises(CommandError, match=f"step 1: .*{message}"):
        read_scenario({"title": "t", "step": [{"do": line}]})


def simulated(directory, *steps):
    scenario = Scenario("t", name="t", seconds=1, cluster=ScenarioCluster(nodes=3), step=steps)
    return simulate_scenario(scenario, 1, directory)


@pytest.mark.long(1)
def test_the_simulator_adds_nodes_and_refuses_the_load_by_name(tmp_path):
    result = simulated(
        tmp_path,
        Step(do=parse_command("tune --nodes 5"), expect=parse_expectation("healthy=5")),
        Step(do=parse_command("tune --load on")),
    )
    assert (
        "step 2: `tune --load on` could not be done: the simulator cannot run tune --load"
        in str(result)
    )


@pytest.mark.long(1)
def test_a_batch_wait_delays_simulated_writes(tmp_path):
    gaps = []
    for wait_ms in (1, 140):
        (directory := tmp_path / str(wait_ms)).mkdir()
        result = simulated(
            directory,
            Step(do=parse_command(f"tune --wait-ms {wait_ms}"), expect=parse_expectation("writes")),
            Step(say="done"),
        )
        assert f"batch wait: 0 ms → {wait_ms} ms" in [
            event.text for event in result.evidence.events
        ]
        (began, _), (ended, _) = result.evidence.story
        gaps.append(ended - began)
    assert gaps[0] < 0.14 <= gaps[1]
