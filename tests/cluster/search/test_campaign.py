"""The loop of a search, with runs whose results the test chooses."""

import json
import os
import signal
from types import SimpleNamespace

import pytest

from cluster.chaos.plan.request import TestRequest
from cluster.chaos.report.result import RunResult
from cluster.check.finding import Finding, Judgement, Topic, Verdict
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.exits import UnavailableError
from dashboard.cli.testing.searching import _versions
from tests.support.commands import call_raftdeck

PASSED = Finding("set", Verdict.PASS, "fine")
LATE = Finding("recovery", Verdict.FAIL, "too late", topic=Topic.RECOVERY)


@pytest.fixture
def search(monkeypatch, tmp_path):
    """Each outcome is that of one run. Ctrl-C follows the last."""

    def run(*outcomes, code=130):
        left = iter(outcomes)

        def run_plan(plan, seed, directory):
            if isinstance(outcome := next(left, KeyboardInterrupt()), BaseException):
                raise outcome
            if callable(outcome):
                outcome()
            (directory / "data").mkdir()
            return RunResult(directory, plan.evidence(seed), judgement=Judgement([outcome]))

        monkeypatch.setattr("cluster.search.runs.run_plan", run_plan)
        done = call_raftdeck("test", "--search", "1h", "-w", "set", "--out", tmp_path, "--json")
        assert done.returncode == code, done.stderr
        return json.loads(done.stdout) if done.stdout else done.stderr

    return run


def test_the_same_command_continues_after_ctrl_c_and_passed_runs_are_removed(search, tmp_path):
    first, second = search(PASSED, PASSED), search(PASSED)
    assert (second["seed"], second["runs"]["pass"]) == (first["seed"], 3)
    assert {x.name for x in tmp_path.glob("*/*")} == {"lock", "results.json", "search.json"}


def test_only_the_first_run_with_a_kind_of_doubt_is_kept(search, tmp_path):
    found = search(*[Finding("faults struck", Verdict.UNKNOWN, why) for why in "ab"])
    (run,) = [x for x in tmp_path.glob("*/*") if x.is_dir()]
    doubt = {"reason": "a", "report": str(run / "report.html"), "runs": 2}
    assert found["unknown"] == {"faults struck": doubt}


@pytest.mark.parametrize("later", [(), (PASSED, PASSED)])
def test_a_late_recovery_that_does_not_repeat_is_listed_but_no_failure(search, later):
    found = search(LATE, *later)
    assert ([x["reason"] for x in found["unconfirmed"]], found["failures"]) == (
        ["recovery: too late"],
        [],
    )


@pytest.mark.long(1, core=True)
def test_a_late_recovery_that_repeats_is_a_failure(search):
    found = search(LATE, PASSED, LATE)
    assert (found["unconfirmed"], [x["symptom"] for x in found["failures"]]) == ([], ["recovery"])


@pytest.mark.parametrize("refusals", [1, 2])
def test_a_setting_is_left_out_only_after_two_failed_starts(search, refusals):
    found = search(*[UnavailableError("no start")] * refusals, PASSED)
    assert ("setting small-segments" in found["left_out"]) == (refusals == 2)


@pytest.mark.long(1, core=True)
def test_late_recoveries_that_never_repeat_neither_end_the_search_nor_fill_the_disk(
    search, tmp_path
):
    found = search(*[LATE, PASSED, PASSED] * 22)
    assert sum(x["runs"] for x in found["unconfirmed"]) == found["runs"]["unknown"] == 22
    assert len([x for x in tmp_path.glob("*/*") if x.is_dir()]) == 3


@pytest.mark.long(1, core=True)
def test_a_stall_of_our_own_majority_that_repeats_is_a_failure(search):
    stall = Finding("steps", Verdict.FAIL, "step 4: no write", topic=Topic.STEP)
    assert [x["symptom"] for x in search(stall, stall)["failures"]] == ["steps"]


def test_the_result_names_what_passed_runs_have_not_checked(search):
    silent = Finding("redelivery", Verdict.PASS, "", notes=["not checked: redelivery"])
    assert search(silent, PASSED, silent)["not_checked"] == {"not checked: redelivery": 2}


def test_the_result_names_the_run_that_the_time_limit_has_ended(search):
    found = search(PASSED, lambda: signal.raise_signal(signal.SIGALRM), code=0)
    assert (found["complete"], found["unfinished_run"][:6]) == (True, "run 2:")


@pytest.mark.long(1, core=True)
def test_a_failure_that_does_not_repeat_keeps_the_data_of_its_run(search, tmp_path):
    (failure,) = search(Finding("set", Verdict.FAIL, "lost"), PASSED, PASSED)["failures"]
    assert [str(x.with_name("report.html")) for x in tmp_path.glob("*/*/data")] == failure[
        "reports"
    ]


def test_a_failure_on_a_full_disk_is_an_error_of_the_machine(search, monkeypatch):
    with monkeypatch.context() as full:
        full.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=5 << 20))
        assert "only 5 MiB are free" in search(PASSED, LATE, code=4)
    found = search(PASSED)
    assert (found["runs"]["pass"], found["failures"], found["unconfirmed"]) == (2, [], [])


def test_the_time_limit_does_not_end_a_search_that_cleans_up_after_ctrl_c(search):
    def interrupt():
        try:
            raise KeyboardInterrupt
        finally:
            signal.raise_signal(signal.SIGALRM)

    assert search(PASSED, interrupt)["complete"] is False


def test_a_change_of_a_script_that_the_recipe_names_begins_a_new_search(tmp_path):
    (tmp_path / "server.py").write_text("import store")
    (script := tmp_path / "store.py").touch()
    (output := tmp_path / "calls").touch()
    (recipe := tmp_path / "r.toml").write_text(
        'ports = ["client"]\n[[run]]\ncommand = "{python} {recipe_dir}/server.py {listen.client} {recipe_dir}/calls"'
    )
    request = TestRequest(program=NodeProgram.of_server(str(recipe)))
    before = _versions(request)
    os.utime(output, (0, 0))
    assert _versions(request) == before
    os.utime(script, (0, 0))
    assert _versions(request) != before


@pytest.mark.long(3)
def test_a_setting_is_drawn_again_if_its_failure_returns_without_it(search):
    lost = Finding("set", Verdict.FAIL, "lost")
    assert "setting small-segments" in search(lost)["left_out"]
    assert "setting small-segments" not in search(lost, code=1)["left_out"]
