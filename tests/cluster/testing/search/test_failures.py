"""How a search groups failures, and what it blames for them."""

from types import SimpleNamespace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.kinds.server.starting import STARTED
from cluster.testing.chaos.evidence.record import Evidence, PlayedStep
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.check.finding import Anomaly, Finding, Topic, Verdict
from cluster.testing.search import failures
from cluster.testing.search.crash_signature import crash_signature
from cluster.testing.search.draw import Drawn
from cluster.testing.search.ingredients import EXPENSIVE, LOSES_POWER, Episode
from cluster.testing.search.recording import Recorder
from cluster.testing.search.state import Failure, Point, Setup, State
from cluster.testing.search.triage import Triage

KILL, PAUSE, CUT, TORN = map(Episode, ("kill", "pause", "power cut", "torn write"))


def failure_of(*episodes, **fields):
    return Failure(
        "set", "", failures.traits_of(episodes), 0, [x.kind for x in episodes], [], **fields
    )


def test_a_loss_by_a_kill_is_not_hidden_by_one_in_a_power_cut():
    known = failure_of(CUT)
    assert failures.known_failure([known], "set", [KILL]) is None
    assert failures.known_failure([known], "set", [KILL, TORN]) is known
    assert failures.blamed(known, [KILL, CUT]) == []
    assert failures.blamed(known, [CUT]) == ["power cut"]
    known.runs += 1
    assert failures.blamed(known, [KILL, TORN]) == [*LOSES_POWER]


def test_a_second_crash_during_an_action_leaves_out_the_action_and_no_kind():
    first, second = (
        Episode("kill at a point", Point("wal.sync.after", x, "during compact")) for x in "ab"
    )
    known = failure_of(first)
    assert failures.blamed(known, [first]) == ["kill at a point: after the sync of a"]
    known.runs += 1
    assert failures.blamed(known, [second]) == ["action compact"]


@pytest.mark.parametrize("first", [KILL, CUT])
def test_expensive_transactions_are_blamed_only_if_a_failure_returns_with_them(first):
    known = failure_of(first, load=[EXPENSIVE, "workload set"])
    assert failures.blamed(known, [KILL]) == []
    known.runs = 2
    assert failures.blamed(known, [KILL, TORN]) == [EXPENSIVE]


def test_a_symptom_that_follows_different_faults_in_one_workload_is_blamed_on_that_workload():
    first = failure_of(KILL, load=["workload watch", "setting few-files"])
    second = failure_of(CUT, load=["workload watch", "setting few-files"])
    third = failure_of(TORN, load=["workload bank"])
    assert failures.shared_workload(first, [first]) == []
    assert failures.shared_workload(second, [first, second]) == ["workload watch"]
    assert failures.shared_workload(third, [first, second, third]) == []
    first.symptom = "another"
    assert failures.shared_workload(second, [first, second]) == []


def test_a_failure_without_a_fault_is_blamed_on_its_load_however_often_it_returns():
    known = failure_of(load=failures.load_of(Setup(3, "set", settings=("few-files",)), 2))
    assert failures.blamed(known, []) == ["workload set"]
    known.load.remove("workload set")
    assert failures.blamed(known, [KILL]) == ["setting few-files"]
    known.kinds = ["kill"]  # but a later run has failed before its first fault
    assert failures.blamed(known, []) == ["setting few-files"]
    assert failures.load_of(Setup(3, "set", settings=("x",)), 1) == ["setting x", "workload set"]


@pytest.mark.parametrize(
    ("topic", "steps", "suspect"),
    [(Topic.CRASH, "fail", KILL), (Topic.RECOVERY, "fail", KILL), (Topic.CRASH, "pass", PAUSE), (Topic.DATA, "fail", PAUSE)],
)  # fmt: skip
def test_a_failure_that_ends_the_steps_is_blamed_on_the_last_episode_even_without_a_hit(
    topic, steps, suspect
):
    played = [PlayedStep(Step(title="pause"), 0, fault=1), PlayedStep(Step(title="kill"), 0)]
    found = [Finding("steps", Verdict(steps), "", topic=Topic.STEP)]
    faults = {1: FaultTruth(1, "pause", (1,), "", 0, None, None, 1, "")}
    evidence = Evidence(Scenario("t"), 1, found=found, played=played, faults=faults)
    finding = Finding("x", Verdict.FAIL, "", topic=topic)
    assert failures.suspects_in(evidence, finding, [PAUSE, KILL]) == [suspect]


@pytest.mark.parametrize(
    ("nodes", "anomaly", "facts", "may_lag"),
    [
        (3, "lost", {"diverged": True}, True),
        (3, "lost", {"diverged": True, "lost_everywhere": 1}, False),
        (3, "lost", {"diverged": False}, False),
        (3, "unexpected", {}, False),
        (1, "lost", {}, False),
    ],
)
def test_lag_explains_only_what_some_replicas_lack(nodes, anomaly, facts, may_lag, tmp_path):
    result = RunResult(tmp_path, Evidence(Scenario("t", cluster=ScenarioCluster(nodes)), 1))
    finding = Finding("set", Verdict.FAIL, "", facts=facts, topic=Topic.CONVERGENCE)
    finding = finding.changed(anomalies=[Anomaly(anomaly, "", [])])
    assert failures.may_be_slowness(result, finding) is may_lag


@pytest.mark.parametrize(
    ("done", "strikes", "is_reached"), [(2, 1, True), (1, 1, False), (2, 0, False)]
)
def test_an_episode_is_reached_only_if_all_its_commands_took_effect(done, strikes, is_reached):
    steps = (
        Step(title="pause"),
        Step(do=parse_command("net partition n1")),
        Step(do=parse_command("node pause n1")),
    )
    played = [PlayedStep(x, 0, x.do, fault=n) for n, x in enumerate(steps[: 1 + done])]
    faults = {
        n: FaultTruth(n, "", (1,), "", 0, None, None, x, "") for n, x in ((1, 1), (2, strikes))
    }
    evidence = Evidence(Scenario("t", step=steps), 1, played=played, faults=faults)
    assert [*failures.reached_episodes(evidence, [PAUSE])] == [PAUSE] * is_reached


def test_crashes_with_one_exit_code_differ_by_their_last_error(tmp_path):
    def symptom(*lines):
        (tmp_path / "logs").mkdir(exist_ok=True)
        output = ["panic: in an earlier life", STARTED, *lines, f"--- {crash.text}", "fatal: later"]
        (tmp_path / "logs/n2.log").write_text("\n".join(output))
        result = RunResult(tmp_path, Evidence(Scenario("t"), 1, events=[crash]))
        return failures.symptom_of(finding, crash_signature(result, finding))

    crash = Event(1, 5_000, "system", "crashed", 2, "n2 crashed: exit code 2", "exit 2")
    finding = Finding("no crash", Verdict.FAIL, crash.text, topic=Topic.CRASH).with_facts(at_s=5)
    stack = "main.panic(0xc0001)", "\tat Error in Main"
    assert symptom("panic: entry 17 is missing", *stack) == "no crash: panic: entry is missing"
    assert (
        symptom("Caused by: EOFException", *stack, "ERROR exiting now")
        == "no crash: Caused by: EOFException"
    )
    assert symptom("bye") == "no crash: crashed: exit code"


@pytest.mark.parametrize(("overlaps", "blamed"), [(0, "kill"), (1, "kill: the leader")])
def test_a_run_that_began_before_an_exclusion_does_not_widen_it(overlaps, blamed):
    known = failure_of(leader := Episode("kill", aim="the leader"))
    known.runs, known.overlaps = 4, overlaps
    assert failures.blamed(known, [leader]) == [blamed]


def test_overlaps_are_counted_for_an_excluded_action_and_survive_a_merge(tmp_path):
    crash = Episode("kill at a point", Point("wal.sync.after", "log", "during compact"))
    first, second = failure_of(crash), failure_of(crash)
    first.reports, second.reports = ["a/report.html"], ["b/report.html"]
    excluded = {"action compact": "suspected of failure 2"}
    state = State("", 1, failures=[first, second], excluded=excluded)
    runs = SimpleNamespace(state=state, space=SimpleNamespace(workloads="a"), directory=tmp_path)
    triage = Triage(runs, Recorder(list, print), 0)
    triage._returned(second, Drawn(1, Setup(3, "set"), (), [crash]), [crash])
    triage._merge(second, first)
    assert (first.runs, first.overlaps) == (3, 1)
