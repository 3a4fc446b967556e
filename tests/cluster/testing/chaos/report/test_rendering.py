"""Every form of a result has its statement, the server's arguments and the advice, also for an earlier release's run."""

import html
import itertools
import json
import re
from xml.etree import ElementTree

import pytest
from click.testing import CliRunner

from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import EVIDENCE, HISTORY, Evidence, Scope
from cluster.testing.chaos.report.files import junit, page
from cluster.testing.chaos.report.result import judge_directory
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.kinds.server.profile import PROFILE
from dashboard.cli.testing.check import check
from tests.cluster.testing.kinds.program.in_memory import answered_by
from tests.support.paths import ROOT


def forms(result):
    suite = ElementTree.fromstring(junit([result.document()], missing=0))
    texts = "".join(suite.itertext()), html.unescape(page(result))
    checked = CliRunner().invoke(check, [str(result.directory)]).output
    return [str(result), checked, json.dumps(result.document()), *texts]


def judged(directory, *found, played=None, **fields):
    Evidence(played or Scenario("t"), 1, found=list(found), **fields).save(directory)
    return judge_directory(directory, Budget())


@pytest.mark.parametrize("verdict", Verdict)
def test_every_form_says_what_was_tested_and_with_which_arguments(tmp_path, verdict):
    finding = Finding("check", verdict, "why")
    result = judged(tmp_path, finding, scope=Scope(), arguments=["--", "--sync", "a b"])
    assert result.verdict is verdict
    for text in forms(result):
        assert f"tested: {result.coverage.text}" in text
        assert "with: -- --sync 'a b'" in text
    assert result.document()["coverage"] == result.coverage.document()


def test_every_form_has_the_advice_once_in_its_check(tmp_path):
    result = judged(tmp_path, Finding("check", Verdict.UNKNOWN, "why", advice="Wait longer."))
    assert [text.count("hint: Wait longer.") for text in forms(result)] == [1] * 5
    assert result.problems[0].facts["hint"] == "Wait longer."


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ([], []),
        (["--appendfsync", "no"], ["--", "--appendfsync", "no"]),
        (["--requirepass", "x", "--port=1"], ["--", "--requirepass", "***", "--port=1"]),
        (["--set=db.password=x=y"], ["--", "--set=db.password=***"]),
        (["--peer=tcp://me:x@host:1"], ["--", "--peer=tcp://me:***@host:1"]),
    ],
)
def test_the_arguments_of_a_server_are_shown_without_secrets(given, shown):
    recipe = ROOT / "tests/cluster/testing/kinds/server/clients/store.toml"
    assert PROFILE.setup.arguments(NodeProgram.of_server(recipe, given)) == shown


@pytest.mark.parametrize("has_program", [True, False])
def test_only_the_run_of_a_program_speaks_of_error_codes(tmp_path, has_program):
    values, reads = {}, itertools.count(1)

    def forgetful(body):
        if body["type"] == "write":
            values[body["key"]] = body["value"]
            return {"type": "write_ok"}
        if body["type"] == "read" and body["key"] in values and next(reads) % 5:
            return {"type": "read_ok", "value": values[body["key"]]}
        return {"type": "error", "code": 20 if body["type"] == "read" else 22}

    (tmp_path / HISTORY).write_text(answered_by(forgetful, "lin-kv")[0])
    cluster = {} if has_program else {"server": "store"}
    tables = {"title": "", "workload": {"kind": "lin-kv", "rate": 5}, "cluster": cluster}
    result = judged(tmp_path, played=read_scenario(tables), model="lin-kv")
    assert result.verdict is Verdict.FAIL
    for text in forms(result):
        assert bool(re.search(r"error \d|Maelstrom", text)) is has_program


def of_earlier_release(directory, played, *found):
    Evidence(played, 1).save(directory)
    stored = json.loads((directory / EVIDENCE).read_text())
    stored["found"] = [
        {"judge": judge, "verdict": verdict, "reason": reason, "lines": [], "facts": facts}
        for judge, verdict, reason, facts in found
    ]
    (directory / EVIDENCE).write_text(json.dumps(stored))
    return judge_directory(directory, Budget())


def test_the_hint_in_a_stored_reason_becomes_the_advice(tmp_path):
    reason = "step 3: n1 cut its log\nhint: Of the rule.\nhint: Of the step."
    stage = scenario.load("raft-election")
    result = of_earlier_release(tmp_path, stage, ("steps", "fail", reason, {"step": 3}))
    (step,) = result.problems
    assert (step.topic, step.reason) == (Topic.STEP, "step 3: n1 cut its log")
    assert re.findall("hint: .*", str(result)) == ["hint: Of the step."]
    assert step.document()["reason"] == reason
    assert result.summary[0] == "what: n1 cut its log"


def test_stored_findings_keep_their_rule_and_their_note(tmp_path):
    rule = "followers catch up", "fail", "n1 lags\nhint: Send a status.", {}
    acks = "acks=1", "pass", "3 were lost", {"lost_records": 3, "undecided_records": 0}
    result = of_earlier_release(tmp_path, Scenario("t"), rule, acks)
    assert result.problems[0].advice == "Send a status."
    assert result.problems[0].document()["reason"] == rule[2]
    assert result.notes == ["acks=1: 3 were lost"]


def test_a_reason_of_today_is_never_split(tmp_path):
    reason = "git said:\nhint: pull first"
    (problem,) = judged(tmp_path, Finding("steps", Verdict.FAIL, reason, topic=Topic.STEP)).problems
    assert (problem.reason, problem.advice) == (reason, "")
