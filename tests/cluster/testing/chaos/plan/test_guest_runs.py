"""What `raftdeck test --bin` decides without a process: its flags, its faults, and its further checks."""

import subprocess
import sys
from pathlib import Path
from typing import get_args

import pytest
from msgspec.structs import replace

from cluster.common.exits import CommandError, Exit
from cluster.emulator.status.guests import GuestReport, StatusChange
from cluster.testing.chaos import runner
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.files import as_toml, load
from cluster.testing.chaos.scenario.kinds import GuestKind
from cluster.testing.chaos.scenario.script import (
    LatencyDist,
    Nemesis,
    Scenario,
    ScenarioCluster,
    Traffic,
)
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.kinds.program.judges import check_leaders, figures, measures
from dashboard.cli.main import main
from node.config import LATENCY_DISTS

ECHO = Scenario("", workload=Traffic(kind="echo"))


def test_a_scenario_can_name_every_workload_and_distribution_of_latency():
    assert get_args(LatencyDist) == LATENCY_DISTS
    assert sorted(get_args(GuestKind)) == sorted(GUEST_WORKLOADS)


@pytest.fixture
def planned(monkeypatch, tmp_path):
    """Return the scenario and the options that a command line would run."""

    def plan(line):
        found = []

        def stop(plan, *_, **options):
            found.append((plan.scenario, {"bin": plan.bin, **options}))
            raise CommandError(Exit.UNFIT, "not run")

        monkeypatch.setattr(runner, "run_plan", stop)
        main(["test", "--out", str(tmp_path), "--bin", sys.executable, *line.split()])
        return found[0]

    return plan


def test_the_defaults_are_those_of_maelstrom(planned):
    scenario, _ = planned("")
    traffic = scenario.workload
    assert (traffic.kind, traffic.rate, traffic.concurrency) == ("lin-kv", 5, 5)
    assert (scenario.seconds, scenario.cluster.nodes, scenario.steps_of(1)) == (60, 5, [])


@pytest.mark.parametrize(
    ("line", "nodes"),
    [
        ("--nodes n1", 1),
        ("--nodes a,b,c", 3),
        ("--node n1 -n n2", 2),
        ("--node-count 4 --nodes n1,n2", 4),
        ("-n 2 -n 3", 3),
    ],
)
def test_nodes_can_be_named_as_in_maelstrom(planned, line, nodes):
    assert planned(line)[0].cluster.nodes == nodes


def test_the_partition_of_a_single_node_is_left_out_with_a_note(planned, capsys):
    assert planned("--node-count 1 --nemesis partition,kill")[0].nemesis.faults == ("kill",)
    assert "no link to cut" in capsys.readouterr().err


def test_every_flag_reaches_the_scenario_and_survives_its_file(planned, tmp_path):
    scenario, options = planned(
        "-w txn-rw-register --node-count 25 --concurrency 2n --time-limit 20 --rate 1000 --latency 100"
        " --latency-dist uniform --nemesis partition,kill --nemesis-interval 3 --topology tree4"
        " --consistency-models read-committed --availability total --key-count 7 --max-txn-length 2"
        " --max-writes-per-key 9 --test-count 1 --log-stderr -- --rate -x"
    )
    assert scenario.cluster == ScenarioCluster(nodes=25, latency_ms=100, latency_dist="uniform")
    assert scenario.workload == Traffic(
        kind="txn-rw-register", rate=1000, concurrency=50, topology="tree4", key_count=7,
        consistency_models=("read-committed",), max_txn_length=2, max_writes_per_key=9,
    )  # fmt: skip
    assert (scenario.seconds, scenario.invariants.availability_min) == (20, 1)
    assert scenario.nemesis == Nemesis(("partition", "kill"), 3)
    assert (options["bin"], options["log"]) == ([sys.executable, "--rate", "-x"], ["stderr"])
    (tmp_path / "again.toml").write_text(as_toml(scenario))
    assert load(tmp_path / "again.toml") == scenario


@pytest.mark.parametrize(("text", "clients"), [("08", 8), ("+8", 8), ("1_0", 10), ("02n", 10)])
def test_concurrency_is_read_like_any_other_number(planned, text, clients):
    assert planned(f"--concurrency {text}")[0].workload.concurrency == clients


@pytest.mark.parametrize("line", ["kv get -- --bin", "kv put key -- --bin=1"])
def test_the_word_bin_is_an_ordinary_argument_after_two_dashes(line, tmp_path):
    group, verb, *rest = line.split()
    assert main([group, verb, "--cluster", str(tmp_path), *rest]) == Exit.NO_CLUSTER


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("test --bin PYTHON -w bank", "needs raftdeck's own nodes"),
        ("test --bin PYTHON --nemesis partiton", "partition"),
        ("test random --nemesis partition -n 1", "at least 2 nodes"),
        ("test --bin PYTHON --nodes n1,n1", "names a node twice"),
        ("test --bin PYTHON --nodes five", "'five' is not a valid integer"),
        ("test --bin PYTHON --nodes 0", "1<=x<=25"),
        ("test --bin PYTHON --concurrency 60n", "at most 256"),
        ("test --bin PYTHON --concurrency 0n", "not a positive integer"),
        ("test --bin PYTHON --concurrency n", "not a positive integer"),
        ("test --bin PYTHON --availability 2", "neither 'total'"),
        ("test --bin PYTHON --engine lmdb", "cluster.engine is for raftdeck's own nodes"),
        ("test --bin PYTHON --simulated", "leave out --simulated"),
        ("test --bin PYTHON -w txn-list-append --consistency-models magic", "magic"),
        ("test --bin PYTHON torn-tail", "--workload lin-kv"),
        ("test --bin no-such-node.py", "no-such-node.py"),
        ("test lossy-links -w echo", "--bin"),
        ("test lossy-links --latency 0", "--latency is for your own node"),
        ("test lossy-links -n 16", "<= 15"),
        ("up -w echo", "--workload is for your own node"),
    ],
)
def test_a_line_that_cannot_work_is_refused_before_anything_starts(
    line, words, capsys, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    assert main([sys.executable if word == "PYTHON" else word for word in line.split()]) == 2
    assert words in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("nodes", [2, 5, 25])
@pytest.mark.parametrize("kind", ["partition", "kill", "pause"])
def test_a_nemesis_strikes_early_and_ends_each_fault_before_the_next(kind, nodes):
    scenario = replace(ECHO, seconds=20, cluster=ScenarioCluster(nodes), nemesis=Nemesis((kind,)))
    for seed in range(10):
        steps, free_at = scenario.steps_of(seed), 0.0
        assert steps == scenario.steps_of(seed) != scenario.steps_of(seed + 1)
        assert steps[0].at <= 20 / 3
        for step in steps:
            check_step(step, ())
            assert step.at >= free_at
            free_at = step.at + step.fault.options["for_ms"] / 1000
        assert free_at <= 20.001


def test_partitions_have_all_four_shapes():
    nemesis = Nemesis(("partition",), 1)
    scenario = replace(ECHO, seconds=100, cluster=ScenarioCluster(25), nemesis=nemesis)
    selectors = {step.fault.selector for step in scenario.steps_of(1)}
    assert {text if text == "all" else text.count("n") for text in selectors} == {1, 8, 12, "all"}


@pytest.mark.parametrize(
    ("terms", "lost", "verdicts"),
    [((), 0, []), ((1, 2), 0, ["pass"]), ((1, 1), 0, ["fail"]), ((1, 2), 1, ["unknown"])],
)
def test_one_leader_per_term_is_judged_by_every_status(terms, lost, verdicts):
    statuses = tuple(StatusChange(node, 0, "leader", term) for node, term in enumerate(terms, 1))
    report = GuestReport(statuses=statuses, statuses_lost=lost)
    assert [one.verdict for one in check_leaders(Evidence(ECHO, 1), report)] == verdicts


def test_messages_are_counted_per_operation():
    facts = {"operations": 10, "stable_latencies_ms": {"0.5": 2.5, "0.99": 80, "1": 1200}}
    report = GuestReport(client_messages=20, server_messages=55)
    assert figures(measures(report, [Finding("", Verdict.PASS, "", facts=facts)])) == {
        "messages per operation": "7.5 (5.5 between servers)",
        "stable latency, median / p99 / max": "2.5 / 80 / 1,200 ms",
    }


def test_the_recipe_runs_the_program_from_the_same_directory(tmp_path, monkeypatch):
    fake = tmp_path / "raftdeck"
    fake.write_text('#!/bin/sh\nprintf "%s\\n" "$PWD" "$@"\n')
    fake.chmod(0o755)
    (directory := tmp_path / "a run").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    Evidence(ECHO, 7).save_recipe(directory, bin=["./my node", "it's"])
    done = subprocess.run(["./repro.sh", "--json"], cwd=directory, capture_output=True, check=True)
    assert done.stdout.decode().splitlines() == [
        str(Path.cwd()), "test", str(directory / "scenario.toml"), "--seed", "7",
        "--bin", "./my node", "--json", "--", "it's",
    ]  # fmt: skip


@pytest.mark.process
def test_the_recipe_finds_raftdeck_without_an_activated_environment(tmp_path):
    Evidence(ECHO, 7).save_recipe(tmp_path)
    command, bare = ["./repro.sh", "--help"], {"PATH": "/usr/bin:/bin"}
    done = subprocess.run(command, cwd=tmp_path, env=bare, capture_output=True, check=True)
    assert b"raftdeck test" in done.stdout
