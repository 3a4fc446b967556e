"""The loop of a search, with runs whose results the test chooses."""

import json

import pytest

from cluster.chaos.report.result import RunResult
from cluster.check.finding import Finding, Judgement, Topic, Verdict
from cluster.system.exits import UnavailableError
from tests.support.commands import call_raftdeck

PASSED = Finding("set", Verdict.PASS, "fine")
LATE = Finding("recovery", Verdict.FAIL, "too late", topic=Topic.RECOVERY)


@pytest.fixture
def search(monkeypatch, tmp_path):
    """Each outcome is that of one run. Ctrl-C follows the last."""

    def run(*outcomes):
        left = iter(outcomes)

        def run_plan(plan, seed, directory):
            if isinstance(outcome := next(left, KeyboardInterrupt()), BaseException):
                raise outcome
            return RunResult(directory, plan.evidence(seed), judgement=Judgement([outcome]))

        monkeypatch.setattr("cluster.search.campaign.run_plan", run_plan)
        done = call_raftdeck("test", "--search", "1h", "-w", "set", "--out", tmp_path, "--json")
        assert done.returncode == 130, done.stderr
        return json.loads(done.stdout)

    return run


def test_the_same_command_continues_after_ctrl_c_and_passed_runs_are_removed(search, tmp_path):
    first, second = search(PASSED, PASSED), search(PASSED)
    assert (second["seed"], second["runs"]["pass"]) == (first["seed"], 3)
    assert {x.name for x in tmp_path.glob("*/*")} == {"lock", "results.json", "search.json"}


def test_only_the_first_run_with_a_kind_of_doubt_is_kept(search, tmp_path):
    found = search(*[Finding("faults struck", Verdict.UNKNOWN, why) for why in "ab"])
    assert found["unknown"] == {"faults struck: a": 2}
    (run,) = [x for x in tmp_path.glob("*/*") if x.is_dir()]
    assert found["unknown_reports"] == {"faults struck: a": str(run / "report.html")}


@pytest.mark.parametrize("later", [(), (PASSED, PASSED)])
def test_a_late_recovery_that_does_not_repeat_is_listed_but_no_failure(search, later):
    found = search(LATE, *later)
    assert ([*found["unconfirmed"].values()], found["failures"]) == (["recovery: too late"], [])


def test_a_late_recovery_that_repeats_is_a_failure(search):
    found = search(LATE, PASSED, LATE)
    assert (found["unconfirmed"], [x["symptom"] for x in found["failures"]]) == ({}, ["recovery"])


@pytest.mark.parametrize("refusals", [1, 2])
def test_a_setting_is_left_out_only_after_two_failed_starts(search, refusals):
    found = search(*[UnavailableError("no start")] * refusals, PASSED)
    assert ("setting small-segments" in found["left_out"]) == (refusals == 2)
