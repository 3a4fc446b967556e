"""A declared limit that a run cannot measure makes it `unknown`."""

import sys

import pytest
from msgspec.structs import replace

from cluster.testing.chaos.evidence.record import SIMULATED, CommandRecord, Evidence, Sample
from cluster.testing.chaos.judge.limits import judge_limits
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.expectations import Expect
from cluster.testing.chaos.scenario.files import as_toml, has_shipped_limit, load
from cluster.testing.chaos.scenario.script import (
    Invariants,
    Scenario,
    ScenarioCluster,
    Step,
    Traffic,
)
from cluster.testing.sim.scenario import simulate_scenario

BIG_ECHO = """
import json, sys
ballast = b"x" * 150_000_000
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    reply = {**body, "type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""


def verdicts(evidence):
    return [one.verdict for one in judge_limits(evidence, ())]


@pytest.mark.parametrize("key", Invariants.__struct_fields__)
@pytest.mark.parametrize(
    "kind_of_run", [{}, {"system": SIMULATED}, {"client": CommandRecord(["true"])}]
)
def test_every_limit_without_a_measurement_is_unknown_and_names_a_remedy(key, kind_of_run):
    evidence = Evidence(Scenario("", invariants=Invariants(**{key: 1})), 1, **kind_of_run)
    evidence.samples.append(Sample(0, {}, [], {"supervisor": 1}, {"supervisor": 1}))
    (found,) = judge_limits(evidence, ())
    assert (found.judge, found.verdict) == (key, "unknown")
    assert f"remove {key}" in found.advice


@pytest.mark.parametrize(
    ("name", "leaders", "verdict"),
    [("mine", [1, 1], ["unknown"]), ("mine", [1, 2], ["fail"]), ("rejoin-high-term", [1, 1], [])],
)
def test_without_terms_only_changes_of_the_leader_count_as_elections(name, leaders, verdict):
    limits = Invariants(elections_max=0)
    evidence = Evidence(Scenario("", name, invariants=limits, is_built_in=name != "mine"), 1)
    evidence.samples += [Sample(at, {}, [(0, node)]) for at, node in enumerate(leaders)]
    assert verdicts(evidence) == verdict


def test_the_limits_in_a_users_copy_of_a_built_in_scenario_are_the_users(tmp_path):
    built_in = load("pause-storm-backlog")
    copy = tmp_path / "pause-storm-backlog.toml"
    copy.write_text(as_toml(built_in))
    assert has_shipped_limit(built_in, "memory_mb_max")
    assert not has_shipped_limit(load(copy), "memory_mb_max")


def test_a_limit_for_a_real_server_does_not_bind_the_supervisor():
    limits = Invariants(memory_mb_max=20)
    evidence = Evidence(Scenario("", cluster=ScenarioCluster(server="etcd"), invariants=limits), 1)
    evidence.samples.append(Sample(0, {}, [], {"n1": 10, "supervisor": 80}))
    assert verdicts(evidence) == ["pass"]


def test_under_a_command_only_the_users_own_expectation_of_writes_is_unknown():
    own = Scenario("", "mine", step=(Step(expect=Expect.NO_WRITES),))
    assert verdicts(Evidence(own, 1, client=CommandRecord(["true"]))) == ["unknown"]
    shipped = load("heal-leader-crash")
    assert any(step.expect is Expect.WRITES for step in shipped.step)
    assert verdicts(Evidence(shipped, 1, client=CommandRecord(["true"]))) == []


@pytest.mark.long(3)
@pytest.mark.parametrize(("limit", "verdict"), [(400, "pass"), (401, "unknown")])
def test_a_built_in_scenario_passes_in_the_simulator_unless_the_limit_is_the_users(
    limit, verdict, tmp_path
):
    scenario = replace(load("pause-storm-backlog"), invariants=Invariants(memory_mb_max=limit))
    assert simulate_scenario(scenario, 1, tmp_path).verdict == verdict


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("limit", "verdict"), [(140, "fail"), (300, "pass")])
def test_the_memory_of_a_users_program_counts_and_not_that_of_its_wrapper(limit, verdict, tmp_path):
    scenario = Scenario(
        "",
        seconds=1,
        cluster=ScenarioCluster(1),
        workload=Traffic("echo", 20, 1),
        invariants=Invariants(memory_mb_max=limit),
    )
    result = run_scenario(scenario, 1, tmp_path, bin=[sys.executable, "-c", BIG_ECHO])
    assert result.verdict == verdict, str(result)
