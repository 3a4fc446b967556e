"""A failed stage begins with what went wrong, and names one rule or none."""

from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.guests import GuestReport
from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import (
    COMMIT_RISES,
    ENTRIES_KEPT,
    ONE_VOTE,
    VOTES_KEPT,
    Breach,
    Rule,
)
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.report.files import junit, page
from cluster.testing.chaos.report.result import judge_evidence
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.check.audit.findings import NO_RULE, Offence, first_cause
from cluster.testing.check.audit.inquiry import Inquiry
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.kinds.program.directed import NO_STATUS, SEND_STATUS
from dashboard.course.own_raft import FULL
from tests.planted.own_raft_bugs import MISTAKES, edited


def failed_step(number, text, advice):
    reason = f"step {number}: {text}"
    return Finding("steps", Verdict.FAIL, reason, topic=Topic.STEP, advice=advice).with_facts(
        step=number
    )


def lines_after(breach, directory):
    evidence = Evidence(scenario.load("raft-election"), 1, guests=GuestReport(breaches=(breach,)))
    evidence.found.append(failed_step(3, breach.text, "The hint of the step."))
    evidence.told_rules.append(breach.rule)
    return [x.strip() for x in str(judge_evidence(evidence, directory, Budget())).splitlines()[1:]]


def test_a_breach_with_one_cause_names_that_rule_and_no_hint(tmp_path):
    what, when, why, rule, *rest = lines_after(Breach(ONE_VOTE, "n1 voted twice", 0), tmp_path)
    assert what == "what: n1 voted twice"
    assert when == 'when: in step 3 ("The leader is cut off, and returns")'
    assert why.endswith("the statuses show that n1 voted twice")
    assert rule == f"rule: {Rule.ONE_VOTE}"
    assert not [x for x in rest if x.startswith("hint")]


def test_a_breach_with_several_causes_names_no_rule_and_only_the_hint_of_its_step(tmp_path):
    lines = lines_after(Breach(ENTRIES_KEPT, "n1 cut its log", 0), tmp_path)
    assert lines[3] == f"rule: {NO_RULE}"
    assert [x for x in lines if x.startswith("hint")] == ["hint: The hint of the step."]


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("name", "rule"),
    [
        ("a vote for the longer log", Rule.VOTE_LOG),
        ("a read without a quorum", Rule.READ),
        ("a follower answers before its sync", Rule.SYNCED),
    ],
)
def test_the_recording_of_a_stage_names_the_rule(name, rule, tmp_path):
    mistake, told = MISTAKES[name], []
    program = (str(edited(mistake.edits, tmp_path)),)
    result = run_scenario(scenario.load(mistake.stage), 1, tmp_path, told.append, bin=program)
    # A busy machine leaves gaps in the recording, which may then prove nothing.
    allowed = [rule, NO_RULE] if result.evidence.overloads else [rule]
    assert any(result.summary[3].startswith(f"rule: {x}") for x in allowed), str(result)
    assert not [line for line in told if "net isolate" in line or "disk stall" in line]


VOTED_TWICE = Breach(ONE_VOTE, "n1 voted twice", 0)


def failed(directory, *findings, stage=None, breach=VOTED_TWICE, told=()):
    report = GuestReport(breaches=(breach,) if breach else ())
    evidence = Evidence(stage or scenario.load("raft-election"), 1, guests=report)
    evidence.found += findings
    evidence.told_rules += told
    return judge_evidence(evidence, directory, Budget())


def test_the_report_and_junit_begin_with_the_same_lines(tmp_path):
    result = failed(tmp_path)
    assert result.document()["summary"][3] == f"rule: {Rule.ONE_VOTE}"
    assert Rule.ONE_VOTE in ElementTree.fromstring(junit([result.document()], missing=0))[0][0].text
    assert Rule.ONE_VOTE in page(result)
    assert result.evidence.scenario.hint not in page(result)


def test_the_hint_of_a_finding_stays_and_that_of_a_step_goes_whole(tmp_path):
    lost = Finding("linearizable", Verdict.FAIL, "lost", advice="Sync!")
    text = str(failed(tmp_path, failed_step(3, "lost", "One.\nTwo."), lost, told=[ONE_VOTE]))
    assert "hint: Sync!" in text
    assert "One." not in text
    assert "Two." not in text


def test_the_first_failure_keeps_the_operations_that_it_cannot_explain(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "cluster.testing.chaos.report.cluster_text.explanation", lambda _: ["read 3 at 1.0 s"]
    )
    result = failed(tmp_path, Finding("linearizable", Verdict.FAIL, "stale read"), breach=None)
    assert "read 3 at 1.0 s" in str(result)


@pytest.mark.parametrize("breach", [Breach(ENTRIES_KEPT, "n1 cut its log", 0), VOTED_TWICE])
def test_a_crash_gets_its_last_output_and_no_advice_on_raft(breach, tmp_path):
    reason = "at 8.4 s: n0 exited with code 1\nIts last lines on stderr:\n  IndexError: 7"
    crash = Finding("no crash", Verdict.FAIL, reason, topic=Topic.CRASH).with_facts(at_s=8.4)
    result = failed(tmp_path, crash, breach=breach)
    assert result.summary == [
        "what: n0 exited with code 1",
        "when: at 8.4 s",
        "why:  its output ends with: IndexError: 7",
    ]
    assert "hint: " not in str(result)


def test_a_node_without_a_status_is_told_nothing_of_rules(tmp_path):
    step = failed_step(1, NO_STATUS, SEND_STATUS)
    text = str(failed(tmp_path, step, breach=None))
    assert "what: no node has sent a status" in text
    assert "hint: At the start" in text
    assert "rule" not in text


@pytest.mark.parametrize("is_stage", [False, True])
def test_only_a_scenario_that_says_so_is_a_stage(tmp_path, is_stage):
    (path := tmp_path / "mine.toml").write_text(
        f'title = "Mine"\n{"stage = true" if is_stage else ""}\nworkload = {{ kind = "lin-kv" }}\n'
        'step = [{ title = "Cut", do = "net isolate n1" }, { expect = "one leader" }]\n'
    )
    path.write_text(scenario.as_toml(scenario.load(path)))  # as repro.sh reads it
    mine, told = scenario.load(path), []
    system = SimpleNamespace(act=lambda *_, **__: SimpleNamespace(nodes=(1,), fault=1))
    list(
        Player(system, Evidence(mine, 1), lambda: 0.0, tell=told.append).play_step(mine.step[0], 1)
    )
    assert any("net isolate" in line for line in told) is not is_stage
    assert bool(failed(tmp_path, stage=mine).summary) is is_stage


def test_all_stages_say_so_and_other_workloads_cannot(tmp_path):
    assert all(scenario.load(x).stage for x in (*scenario.stages(), *scenario.OPTIONAL_STAGES))
    (tmp_path / "mine.toml").write_text('title = "Mine"\nstage = true\n')
    with pytest.raises(UsageError, match="stage = true needs the workload lin-kv"):
        scenario.load(tmp_path / "mine.toml")


def test_an_early_answer_is_blamed_on_the_commit_that_its_leader_then_announces():
    answer, commit = (Offence(0, "n1", "", (x,), None) for x in (Rule.ANSWER, Rule.COMMITTED))
    assert first_cause([answer, commit]) is commit
    assert first_cause([answer, commit._replace(node="n2")]) is answer


@pytest.mark.process
@pytest.mark.long(30)
def test_a_retry_with_another_answer_names_that_rule_and_keeps_the_hint(tmp_path):
    (program := tmp_path / "node.py").write_text(
        FULL.read_text().replace('if "session" not in request:', "if True:")
    )
    program.chmod(0o755)
    stage = scenario.load("raft-retries")
    result = run_scenario(stage, 1, tmp_path, lambda _: None, bin=(str(program),))
    assert result.summary[3].startswith("rule: A request takes effect once"), str(result)
    assert f"hint: {stage.step[3].hint}" in str(result)


@pytest.mark.parametrize(
    ("earlier", "check", "rule"),
    [(VOTES_KEPT, COMMIT_RISES, Rule.COMMIT_RISES), (COMMIT_RISES, ONE_VOTE, Rule.ONE_VOTE)],
)
def test_an_earlier_breach_that_cannot_fail_the_step_is_not_its_cause(
    earlier, check, rule, tmp_path
):
    report = GuestReport(breaches=(Breach(earlier, "other", 0), Breach(check, "this", 1)))
    evidence = Evidence(scenario.load("raft-election"), 1, guests=report, told_rules=[check])
    evidence.found.append(failed_step(3, "this", ""))
    assert judge_evidence(evidence, tmp_path, Budget()).summary[3] == f"rule: {rule}"


def test_a_hasty_read_is_not_the_cause_of_a_second_vote(tmp_path, monkeypatch):
    inquiry, answer = Inquiry(3, "lin-kv", [], 0), Sent(0, 0, 1, "n0", "c1", "read_ok", b"{}")
    inquiry.offences.append(Offence(0, "n0", "reads alone", (Rule.READ,), answer))
    monkeypatch.setattr("cluster.testing.kinds.program.causes.inquire", lambda *_: inquiry)
    assert lines_after(VOTED_TWICE, tmp_path)[3] == f"rule: {Rule.ONE_VOTE}"


def test_a_breach_is_only_listed_beside_a_step_that_waited_in_vain(tmp_path):
    result = failed(tmp_path, failed_step(3, "no write was acknowledged", "Retry."))
    assert result.summary[2].startswith("why:  unknown")
    assert "also broken, perhaps unrelated: " in str(result)
    assert Rule.ONE_VOTE in str(result)
    assert "hint: Retry." in str(result)


def test_a_forbidden_leader_is_explained_by_its_election(tmp_path, monkeypatch):
    inquiry = Inquiry(3, "lin-kv", [], 0)
    inquiry.offences += [Offence(0, "n0", "errs", (x,), None) for x in (Rule.KEEPS, Rule.ELECTED)]
    monkeypatch.setattr("cluster.testing.kinds.program.causes.inquire", lambda *_: inquiry)
    number = [x.expect for x in scenario.load("raft-election").step].index("no leader") + 1
    result = failed(tmp_path, failed_step(number, "a node leads", ""))
    assert result.summary[3] == f"rule: {Rule.ELECTED}"
