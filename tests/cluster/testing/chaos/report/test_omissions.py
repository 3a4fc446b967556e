"""Whatever a run leaves out is named in its verdict: in the text, the JSON, the JUnit file and the report."""

import html
import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.scenario.traffic import unused_keys
from cluster.testing.sim.real import scenario_of
from cluster.testing.sim.scenario import differences
from cluster.testing.sim.world.plan import draw_plan
from tests.support.commands import call_raftdeck

MINE = """
title = "t"
seconds = 2
cluster = { nodes = 3, engine = "lmdb", election_ms = 600 }
workload = { kind = "bank", rate = 50, value_bytes = [9] }
invariants = { memory_mb_max = 100000 }
"""


@pytest.fixture(autouse=True)
def in_a_directory_with_a_scenario(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(MINE)


def verdicts(*words):
    """Return the four forms of the verdict of one run."""
    done = call_raftdeck("test", *words, "--seed", 1, "--json", "--junit", "junit.xml")
    (run,) = json.loads(done.stdout)["runs"]
    return {
        "text": done.stderr[done.stderr.rindex(f"{run['verdict']:<7} mine, seed 1") :],
        "json": "\n".join(run["notes"]),
        "junit": ElementTree.parse("junit.xml").findtext("testcase/system-out"),
        "report": html.unescape(Path(run["report"]).read_text()),
    }


def assert_named(forms, *texts):
    assert [(form, text) for form in forms for text in texts if text not in forms[form]] == []


@pytest.mark.long(1, core=True)
def test_a_simulated_run_names_the_workload_and_the_settings_that_it_drops():
    assert_named(
        verdicts("mine.toml", "--simulated"),
        'own clients replace workload.kind = "bank", workload.rate = 50',
        'cluster.engine = "lmdb" is ignored',
    )


@pytest.mark.long(1, core=True)
def test_a_simulated_run_cannot_pass_a_limit_on_memory():
    done = call_raftdeck("test", "mine.toml", "--simulated", "--seed", 1, "--json")
    (run,) = json.loads(done.stdout)["runs"]
    assert run["verdict"] == "unknown"
    assert "leave out --simulated, or remove memory_mb_max" in done.stderr


def test_the_simulator_follows_or_names_every_key_of_the_cluster():
    followed = {"nodes", "nodes_min", "groups", "election_ms"}
    followed |= {"election_ms_min", "election_ms_max", *OF_HARDWARE}
    for key in ScenarioCluster.__struct_fields__:
        found = differences(Scenario("t", cluster=ScenarioCluster(**{key: 77})))
        assert found == ([] if key in followed else [f"cluster.{key} = 77 is ignored"])


@pytest.mark.long(1, core=True)
def test_the_scenarios_that_all_leaves_out_are_in_the_json_and_the_junit_file(monkeypatch):
    monkeypatch.setattr("dashboard.cli.testing.scenarios.names", lambda: ["figure-8", "mine.toml"])
    words = ("test", "all", "--simulated", "--seed", 1, "--junit", "junit.xml")
    assert "left out: figure-8; reports" in call_raftdeck(*words).stdout
    reason = json.loads(call_raftdeck(*words, "--json").stdout)["left_out"]["figure-8"]
    suite = ElementTree.parse("junit.xml").getroot()
    assert (suite.get("tests"), suite.get("skipped")) == ("2", "1")
    assert suite.find("testcase[@name='figure-8']/skipped").get("message") == reason


@pytest.mark.process
@pytest.mark.long(3)
def test_a_run_on_a_running_cluster_names_the_settings_that_it_cannot_have(home):
    with LocalCluster.launch(ClusterSpec(name="own", data_dir=home / "data", nodes=1)) as cluster:
        cluster.wait_ready(60)
        forms = verdicts("mine.toml", "--cluster", "own")
    assert_named(
        forms,
        "nodes: the running cluster has 1, not 3",
        'cluster.election_ms = 600, cluster.engine = "lmdb"',
        "the workload bank ignores workload.value_bytes = [9]",
    )


@pytest.mark.parametrize(
    ("traffic", "unused"),
    [
        (Traffic("echo", topology="line"), ['workload.topology = "line"']),
        (Traffic("broadcast", topology="line"), []),
        (Traffic("lin-kv", key_count=2, max_txn_length=9), ["workload.max_txn_length = 9"]),
        (Traffic("register", input="notes", skew=1), ['workload.input = "notes"']),
    ],
)
def test_a_key_that_the_workload_has_no_use_for_is_named(traffic, unused):
    assert unused_keys(Scenario("t", workload=traffic)) == unused


def test_a_command_names_the_workload_that_it_replaces():
    plan = plan_test(TestRequest(scenario="mine.toml", command=["true"], settings={"etcd": True}))
    assert 'the command replaces workload.kind = "bank"' in plan.scenario.changes


def test_a_seed_on_real_processes_names_what_only_the_simulator_has():
    changes = scenario_of(draw_plan(1, "policies")).changes
    assert "replace the seed's clients" in changes
    assert "changes of the sync policy" in changes
