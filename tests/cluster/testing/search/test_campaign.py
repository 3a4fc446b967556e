"""The loop of a search, with runs whose results the test chooses."""

import json
import os
import signal
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.common.exits import UnavailableError
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import PlayedStep
from cluster.testing.chaos.jobs import Jobs, LostWorkerError
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Judgement, Topic, Verdict
from cluster.testing.search.draw import draw_run
from cluster.testing.search.report import NOT_YET, as_document, as_text
from cluster.testing.search.session import _modification_times
from cluster.testing.search.state import Point, State, read_state
from tests.support.commands import call_raftdeck

PASSED = Finding("set", Verdict.PASS, "fine")
LATE = Finding("recovery", Verdict.FAIL, "too late", topic=Topic.RECOVERY)


def in_this_process(jobs, *, has_workers, init=Jobs.__init__):
    init(jobs, has_workers=False)


@pytest.fixture
def clock(monkeypatch):
    """With `clock.run(outcome)`, a run takes 40 s."""

    def run(outcome):
        clock.now += 40
        return outcome

    clock = SimpleNamespace(now=0, run=lambda outcome: partial(run, outcome))
    for module in ("search.runs", "shrink.search", "sim.campaigns.shrink"):
        monkeypatch.setattr(f"cluster.testing.{module}.monotonic", lambda: clock.now)
    return clock


@pytest.fixture
def search(monkeypatch, tmp_path):
    """Each outcome is that of one run. Ctrl-C follows the last."""

    def run(*outcomes, code=130, out=None, stderr=False, has_faults=False, jobs=1):
        left = iter(outcomes)

        def run_plan(plan, seed, directory):
            if isinstance(outcome := next(left, KeyboardInterrupt()), BaseException):
                raise outcome
            if callable(outcome):
                outcome = outcome()
            (directory / "data").mkdir()
            (evidence := plan.evidence(seed)).found.append(outcome)
            evidence.played = [PlayedStep(x, 0) for x in plan.scenario.step if has_faults]
            evidence.save(directory)
            return RunResult(directory, evidence, judgement=Judgement([outcome]))

        monkeypatch.setattr("cluster.testing.search.runs.run_plan", run_plan)
        monkeypatch.setattr(Jobs, "__init__", in_this_process)
        done = call_raftdeck(
            "test", "--search", "1h", "-w", "set", "--jobs", jobs, "--out", out or tmp_path, "--json",
            *(("--seed", 1) if has_faults else ()),
        )  # fmt: skip
        assert done.returncode == code, done.stderr
        return json.loads(done.stdout) if done.stdout and not stderr else done.stderr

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


def test_the_results_of_a_kept_run_name_its_report_where_it_is_now(search, tmp_path):
    (failure,) = search(Finding("set", Verdict.FAIL, "lost"))["failures"]
    (kept,) = tmp_path.glob("*/*/results.json")
    assert [json.loads(kept.read_text())["report"]] == failure["reports"]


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


def test_a_killed_worker_blames_nothing_and_the_search_can_continue(search, tmp_path):
    assert "killed" in search(LostWorkerError("killed"), code=4).splitlines()[-1]
    assert [json.loads(x.read_text())["is_over"] for x in tmp_path.glob("*/search.json")] == [False]


def test_the_directory_of_a_search_does_not_continue_with_other_nodes(search, tmp_path):
    search(PASSED)
    (path,) = tmp_path.glob("*/search.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"system": "etcd 3.5.1"}))
    assert "has the search of etcd 3.5.1" in search(out=path.parent, code=2)


def test_runs_that_did_not_start_beside_others_blame_no_setting(search):
    found = search(PASSED, *[UnavailableError("no start")] * 3, PASSED, PASSED, jobs=3)
    assert (found["runs"]["pass"], [x for x in found["left_out"] if "setting" in x]) == (3, [])


def test_a_failure_beside_a_late_recovery_is_stored_before_that_is_repeated(search):
    told = search(PASSED, LATE, Finding("set", Verdict.FAIL, "lost"), jobs=2, stderr=True)
    assert told.index("this is failure 1") < told.index("run 2 again alone")


def test_a_failure_that_waited_for_its_repeat_gets_it_after_ctrl_c(search):
    assert search(LATE)["failures"] == []
    found = search(LATE)
    assert (found["unconfirmed"], [x["symptom"] for x in found["failures"]]) == ([], ["recovery"])


def test_a_repeat_that_has_found_another_failure_is_not_played_again_after_ctrl_c(search):
    lost = Finding("set", Verdict.FAIL, "lost")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "cluster.testing.search.triage.Triage._exclude",
            lambda *_: signal.raise_signal(signal.SIGINT),
        )
        assert len(search(LATE, lost)["failures"]) == 1
    assert "again alone" not in search(PASSED, stderr=True)


def test_a_killed_repeat_ends_the_search_and_says_so(search):
    assert "killed" in search(LATE, LostWorkerError("killed"), code=4).splitlines()[-1]


def test_a_failure_counts_if_the_time_ends_while_its_logs_are_read(search, monkeypatch):
    monkeypatch.setattr(
        "cluster.testing.search.campaign.learn_points",
        lambda *_: signal.raise_signal(signal.SIGALRM),
    )
    assert len(search(Finding("set", Verdict.FAIL, "lost"), code=1)["failures"]) == 1


def test_the_result_names_what_passed_runs_have_not_checked(search):
    silent = Finding("redelivery", Verdict.PASS, "", notes=["not checked: redelivery"])
    assert search(silent, PASSED, silent)["not_checked"] == {"not checked: redelivery": 2}


def test_the_result_names_the_run_that_the_time_limit_has_ended(search):
    found = search(PASSED, lambda: signal.raise_signal(signal.SIGALRM), code=0)
    assert (found["complete"], found["unfinished_run"][:6]) == (True, "run 2:")


def test_an_interrupted_search_is_named_and_continues_by_its_directory(search, tmp_path):
    first = search(PASSED)
    (path,) = tmp_path.glob("*/search.json")
    stored = json.loads(path.read_text()) | {"identity": "of an earlier recipe"}
    for key in (
        "goals",
        "listed",
        "unshrunk",
        "unrepeated",
        "shrunk_s",
    ):  # 0.16.0 had none of these
        del stored[key]
    path.write_text(json.dumps(stored))
    assert f"add --out {path.parent}" in search(stderr=True)
    second = search(PASSED, out=path.parent)
    assert (second["seed"], second["runs"]["pass"]) == (first["seed"], 2)


@pytest.mark.long(3, core=True)
def test_a_failure_is_shrunk_once_at_the_end_also_after_ctrl_c(search, clock):
    lost = Finding("set", Verdict.FAIL, "lost")
    (failure,) = search(lost, PASSED, lost, has_faults=True)["failures"]
    assert (failure["runs"], failure["folder"]) == (2, "")
    found = search(*[clock.run(PASSED)] * 100, code=1)
    (failure,) = found["failures"]
    assert failure["folder"]
    assert found["runs"]["pass"] > 50
    assert 0 < found["shrinking_seconds"] <= 720


@pytest.mark.long(3, core=True)
def test_many_failures_share_a_fifth_of_the_time(search, clock):
    lost = [clock.run(Finding(name, Verdict.FAIL, "lost")) for name in "abcde"]
    found = search(*lost, *[clock.run(PASSED)] * 100, code=1)
    assert [bool(x["folder"]) for x in found["failures"]] == [True] * 5
    assert 300 < found["shrinking_seconds"] <= 720


@pytest.mark.long(1, core=True)
def test_a_failure_that_does_not_repeat_keeps_the_data_of_its_run(search, tmp_path, clock):
    lost = Finding("set", Verdict.FAIL, "lost")
    (failure,) = search(lost, *[clock.run(PASSED)] * 100, code=1)["failures"]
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
    before = _modification_times(request)
    os.utime(output, (0, 0))
    assert _modification_times(request) == before
    os.utime(script, (0, 0))
    assert _modification_times(request) != before


@pytest.mark.long(3)
def test_a_setting_is_drawn_again_if_its_failure_returns_without_it(search):
    lost = Finding("set", Verdict.FAIL, "lost")
    assert "setting small-segments" in search(lost)["left_out"]
    assert "setting small-segments" not in search(lost, *[PASSED] * 100, code=1)["left_out"]


def test_a_kind_that_only_follows_an_early_fault_is_not_left_out(search, monkeypatch):
    def with_other_kinds(*given):
        return draw_run(*given)._replace(kinds=["early kill"])

    monkeypatch.setattr("cluster.testing.search.campaign.draw_run", with_other_kinds)
    found = search(PASSED, has_faults=True)
    assert len(found["kinds"]) > 1
    assert "its turn has not come" not in map(found["left_out"].get, found["kinds"])


def test_the_log_that_a_start_error_names_is_kept(search, monkeypatch):
    def no_start(plan, seed, directory):
        (directory / "node.log").write_text("bad flag")
        raise UnavailableError(f"n1 has ended; see {directory / 'node.log'}")

    monkeypatch.setattr("cluster.testing.search.runs._timed", no_start)
    told = search(code=UnavailableError("").exit_code)
    assert Path(told.split()[-1]).read_text() == "bad flag"


def test_a_run_counts_for_the_coverage_if_ctrl_c_comes_while_its_points_are_read(
    search, monkeypatch
):
    monkeypatch.setattr(
        "cluster.testing.search.campaign.learn_points", Mock(side_effect=KeyboardInterrupt)
    )
    assert search(PASSED)["coverage"]["pairs"]["reached"]


def test_a_search_that_has_counted_no_goals_estimates_no_time():
    point = Point("wal.sync.after", "log", "while serving", hits={"kill": 1})
    state = State("", 1, spent_s=60, points={"a": point, "b": Point("wal.sync.before", "log", "")})
    assert as_document(state, {})["seconds_to_cover"] is None


def test_what_a_confirmed_failure_rules_out_is_no_longer_awaited(search):
    found = search(LATE, LATE)
    assert found["left_out"]["setting small-segments"] == "suspected of failure 1"
    assert "kill + setting small-segments" in found["coverage"]["pairs"]["left_out"]


@pytest.mark.parametrize("text", ["; see {}", "\nIts last lines, from {}:\nbad flag"])
def test_the_log_that_the_refusal_of_a_setting_names_is_kept(search, monkeypatch, text):
    errors = iter([UnavailableError, UnavailableError, KeyboardInterrupt])

    def no_start(plan, seed, directory):
        (directory / "node.log").write_text("bad flag")
        raise next(errors)("n1 has ended" + text.format(directory / "node.log"))

    monkeypatch.setattr("cluster.testing.search.runs._timed", no_start)
    why = search()["left_out"]["setting small-segments"]
    assert Path(why.split()[-1]).read_text() == "bad flag"


def test_faults_that_are_still_to_come_are_not_shown_as_left_out():
    text = as_text(State("", 1), {"kill": NOT_YET, "delay": NOT_YET, "pause": "no signals"})
    assert [x.strip() for x in text.splitlines()[1:]] == [
        "not tried yet: kill; delay",
        "left out: pause (no signals)",
    ]


@pytest.mark.parametrize(
    ("system", "runs", "is_offered"),
    [("raftdeck", 1, True), ("etcd 3.5", 1, False), ("", 0, False)],
)
def test_only_a_search_with_runs_on_the_same_nodes_is_offered(
    search, tmp_path, system, runs, is_offered
):
    (other := tmp_path / "1-search-1").mkdir()
    State("other options", 1, system=system, outcomes={"pass": runs}).save(other)
    assert (f"add --out {other}" in search(stderr=True)) == is_offered


def test_a_search_that_has_ended_is_not_replaced_in_silence(search, tmp_path):
    State("", 1, is_over=True).save(tmp_path)
    assert f"the search in {tmp_path} has ended" in search(stderr=True)


@pytest.mark.parametrize("outcomes", [[Finding("set", Verdict.FAIL, "lost")], [LATE, LATE]])
def test_a_failure_is_stored_before_it_is_told(search, monkeypatch, tmp_path, outcomes):
    stored = []

    def note(line):
        if "this is failure" in line:
            stored.extend(read_state(x) for x in tmp_path.iterdir())

    monkeypatch.setattr("dashboard.cli.testing.searching.note", note)
    search(*outcomes)
    (state,) = stored
    assert (len(state.failures), any(state.unconfirmed.values())) == (1, False)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_after_a_verdict_waits_until_the_run_is_counted(search, monkeypatch, number):
    monkeypatch.setattr(
        "cluster.testing.search.triage.crash_signature",
        lambda *_: signal.raise_signal(number) or "",
    )
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        found = search(Finding("set", Verdict.FAIL, "lost"), PASSED)
    finally:
        signal.signal(signal.SIGINT, before)
    assert (len(found["failures"]), found["runs"]["pass"]) == (1, 0)
    assert found["coverage"]["pairs"]["reached"]


def test_a_search_that_was_moved_names_its_reports_in_the_new_place(search, tmp_path):
    search(Finding("set", Verdict.FAIL, "lost"), out=tmp_path / "old")
    (tmp_path / "old").rename(tmp_path / "new")
    (failure,) = search(PASSED, out=tmp_path / "new")["failures"]
    assert Path(failure["reports"][0]).parent.is_dir()
