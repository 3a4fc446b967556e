"""Several runs at once."""

import json
import multiprocessing
import os
import signal
from functools import partial
from types import SimpleNamespace

import pytest

from cluster.common.exits import CommandError, UnavailableError
from cluster.testing.chaos.jobs import Capacity, Jobs
from cluster.testing.chaos.report.files import conclude
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.sim.scenario import simulate_scenario
from tests.support.commands import call_raftdeck
from tests.support.waiting import until

pytestmark = pytest.mark.process


def meet(own, other):
    own.touch()
    until(other.exists)
    return os.getpid()


def refuse():
    raise UnavailableError("no start")


def stay(began, cleaned):
    try:
        began.touch()
        until(lambda: False)
    finally:
        cleaned.touch()


def test_runs_overlap_and_a_run_alone_waits_for_them(tmp_path):
    a, b = tmp_path / "a", tmp_path / "b"
    with Jobs() as jobs:
        jobs.start("a", partial(meet, a, b))
        jobs.start("b", partial(meet, b, a))
        assert jobs.alone("c", b.exists) is True
        assert multiprocessing.active_children() == []
        taken = dict([jobs.take(), jobs.take()])
    assert len({os.getpid(), taken["a"](), taken["b"]()}) == 3


@pytest.mark.parametrize(
    ("play", "kind", "text"),
    [
        (refuse, UnavailableError, "no start"),
        (partial(open, "/missing/file"), FileNotFoundError, "missing"),
        (partial(signal.raise_signal, signal.SIGKILL), CommandError, "fewer --jobs"),
    ],
)
def test_the_error_of_a_worker_reaches_the_caller(play, kind, text):
    with Jobs() as jobs, pytest.raises(kind, match=text):
        jobs.alone("", play)


def test_closing_lets_the_runs_clean_up(tmp_path):
    with Jobs() as jobs:
        jobs.start("", partial(stay, tmp_path / "began", tmp_path / "cleaned"))
        until((tmp_path / "began").exists)
    assert (tmp_path / "cleaned").exists()


@pytest.mark.parametrize(
    ("busy_s", "free_gib", "present", "jobs"),
    [(50, 8, 1, 2), (50, 8, 3, 3), (50, 1, 2, 2), (5, 8, 4, 4), (100, 8, 4, 2), (400, 8, 2, 1)],
)
def test_two_cores_carry_as_many_runs_as_their_cpu_time_and_memory_allow(
    monkeypatch, busy_s, free_gib, present, jobs
):
    monkeypatch.setattr("cluster.testing.chaos.jobs.usable_cpu_numbers", lambda: {0, 1})
    monkeypatch.setattr("cluster.testing.chaos.jobs._busy_s", iter((0, busy_s)).__next__)
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(available=free_gib << 30))
    (capacity := Capacity()).played_s = 100
    assert capacity.jobs(present) == jobs


@pytest.mark.long(3, core=True)
def test_simulated_runs_have_the_same_results_in_the_same_order(tmp_path):
    (scenario := tmp_path / "s.toml").write_text('title = "T"\nseconds = 1\n')

    def runs(jobs):
        words = "--simulated", "--seed", 1, "--repeat", 4, "--jobs", jobs, "--json"
        done = call_raftdeck("test", scenario, *words, "--out", tmp_path)
        found = json.loads(done.stdout)["runs"]
        return [(x["seed"], [check["reason"] for check in x["checks"]]) for x in found]

    assert runs(3) == runs(1)


@pytest.mark.long(3)
@pytest.mark.parametrize("alone", [[], [Finding("tested", Verdict.UNKNOWN, "too little")]])
def test_a_failure_that_does_not_repeat_alone_is_unknown(alone, tmp_path, monkeypatch):
    (scenario := tmp_path / "s.toml").write_text('title = "T"\nseconds = 1\n')
    late = iter([[Finding("recovery", Verdict.FAIL, "late", topic=Topic.RECOVERY)], [], alone])

    def run_plan(plan, seed, directory, *_, **__):
        evidence = simulate_scenario(plan.scenario, seed, directory).evidence
        evidence.found += next(late)
        evidence.save(directory)
        return conclude(directory)

    init = Jobs.__init__
    monkeypatch.setattr(Jobs, "__init__", lambda jobs, **_: init(jobs, has_workers=False))
    monkeypatch.setattr("cluster.testing.chaos.runner.run_plan", run_plan)
    words = "--seed", 1, "--repeat", 2, "--jobs", 2, "--json"  # with some seeds, no cas succeeds
    done = call_raftdeck("test", scenario, *words, "--out", tmp_path)
    assert [x["verdict"] for x in json.loads(done.stdout)["runs"]] == ["unknown", "pass"]
    assert "it failed beside other runs, but not alone" in done.stdout


@pytest.mark.long(3)
def test_a_run_that_did_not_start_is_repeated_after_the_others_are_shown(tmp_path, monkeypatch):
    (scenario := tmp_path / "s.toml").write_text('title = "T"\nseconds = 1\n')
    errors = iter([UnavailableError("no start"), None, KeyboardInterrupt()])

    def run_plan(plan, seed, directory, *_, **__):
        if error := next(errors):
            raise error
        return simulate_scenario(plan.scenario, seed, directory)

    init = Jobs.__init__
    monkeypatch.setattr(Jobs, "__init__", lambda jobs, **_: init(jobs, has_workers=False))
    monkeypatch.setattr("cluster.testing.chaos.runner.run_plan", run_plan)
    done = call_raftdeck(
        "test", scenario, "--seed", 1, "--repeat", 2, "--jobs", 2, "--out", tmp_path
    )
    assert (done.returncode, "[1/2] again alone" in done.stderr) == (130, True)
    assert "pass    s, seed 2" in done.stdout


@pytest.mark.long(10)
def test_a_failure_that_overload_could_cause_is_repeated_alone(tmp_path):
    head = 'title = "T"\nseconds = 1\n[cluster]\nnodes = 3\n'
    (calm := tmp_path / "calm.toml").write_text(head)
    (late := tmp_path / "late.toml").write_text(f'{head}[[step]]\nexpect = "up=0"\nwithin_s = 0.1')
    done = call_raftdeck("test", late, calm, "--jobs", 2, "--json", "--out", tmp_path / "runs")
    assert [x["verdict"] for x in json.loads(done.stdout)["runs"]] == ["fail", "pass"]
    assert "[1/2] again alone" in done.stderr
    assert len([*tmp_path.glob("runs/*-late-*")]) == 2
