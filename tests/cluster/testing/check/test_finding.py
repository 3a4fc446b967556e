"""raftdeck and a user's program get the same class of finding, which works as in the releases."""

import copy
import dataclasses
import json
import pickle
import re
import typing

import msgspec
import pytest
import raftdeck

from cluster.testing.chaos.evidence.record import Evidence, read_evidence
from cluster.testing.chaos.judge.judges import judge_run
from cluster.testing.chaos.report.result import judge_evidence
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.set import check_set
from cluster.testing.check.finding import Anomaly, Culprit, Finding, Verdict
from cluster.testing.check.history import History
from cluster.testing.check.judge import JUDGES, Rules, judge
from tests.planted.promises.world import World
from tests.support.paths import ROOT

LOST = Finding("set", Verdict.FAIL, "lost", ["a line"], {"reads": 3}).with_facts(
    at_s=0.0,
    counts={"lost": 1},
    culprits=[Culprit("add 1", "c1@n1", 5, None), Culprit("read", "c2@n1", 7, 9, 0)],
)


def test_the_judges_take_a_programs_finding_and_leave_the_evidence_unchanged(tmp_path):
    own = raftdeck.Finding("own", Verdict.FAIL, "wrong", facts={"at_s": 2}, advice="Sync.")
    evidence = Evidence(Scenario("t"), 1, found=[own])
    before = copy.deepcopy(evidence)
    *_, last = judge_run(evidence, tmp_path, Budget()).judgement.findings
    assert (evidence, last.at_s, last.lines) == (before, 2, [])


def test_typed_fields_are_stored_and_shown_as_facts(tmp_path):
    Evidence(Scenario("t"), 1, found=[LOST]).save(tmp_path)
    (stored,) = read_evidence(tmp_path).found
    assert (stored.at_s, stored.counts, stored.culprits) == (0, LOST.counts, LOST.culprits)
    assert stored.facts == {
        "reads": 3, "at_s": 0, "anomalies": {"lost": 1},
        "culprits": [
            {"text": "add 1", "process": "c1@n1", "call_ns": 5, "ret_ns": None},
            {"text": "read", "process": "c2@n1", "call_ns": 7, "ret_ns": 9, "line": 0},
        ],
    }  # fmt: skip


def test_a_result_shows_what_a_program_has_changed_in_its_findings(tmp_path):
    result = judge_evidence(Evidence(Scenario("t"), 1, found=[LOST]), tmp_path, Budget())
    (one,) = result.problems
    assert type(one) is raftdeck.Finding
    assert pickle.loads(pickle.dumps(one)) == raftdeck.Finding(**dataclasses.asdict(one)) == one
    one.verdict, one.reason = Verdict.UNKNOWN, "a known bug"
    one.facts["ticket"] = one.facts.pop("at_s")
    assert "set: unknown: a known bug" in str(result)
    assert result.document()["checks"][-1].keys() & {"ticket", "at_s"} == {"ticket"}


@pytest.mark.parametrize("culprits", [None, 3, ["n1"], [{"node": "n1"}]])
def test_a_program_may_mean_something_else_by_the_name_of_a_fact(culprits):
    facts = {"culprits": culprits, "step": None}
    one = raftdeck.Finding("own", Verdict.PASS, "", [], dict(facts))
    assert (one.culprits, one.step, one.facts) == (None, None, facts)


def test_a_programs_culprit_with_further_fields_is_read_and_keeps_them():
    facts = {"culprits": [LOST.facts["culprits"][0] | {"shard": 2}]}
    one = raftdeck.Finding("own", Verdict.FAIL, "", [], dict(facts))
    assert (one.culprits, one.facts) == (LOST.culprits[:1], facts)


def test_the_checks_of_earlier_releases_give_a_program_the_public_classes():
    rules = Rules(Budget())
    for judgement in (judge(History(), "set", rules), JUDGES["set"](History(), rules)):
        assert type(judgement) is raftdeck.Judgement
        assert type(judgement.findings[0]) is type(check_set(History())) is raftdeck.Finding


@pytest.mark.parametrize("caller", ["__main__", "cluster.mine", "dashboard.mine"])
def test_a_check_returns_its_annotated_class_to_every_caller(caller):
    found = eval("check(History())", {"__name__": caller, "check": check_set, "History": History})
    assert type(found) is typing.get_type_hints(check_set)["return"] is raftdeck.Finding


def test_anomalies_and_the_doubt_are_copied_but_not_stored(tmp_path):
    anomalies = [Anomaly("lost", "", [])]
    one = LOST.changed(anomalies=anomalies).doubted("late").with_facts(step=2)
    assert (one.anomalies, one.doubt, one.step, LOST.step) == (anomalies, "late", 2, None)
    Evidence(Scenario("t"), 1, found=[one]).save(tmp_path)
    (stored,) = json.loads((tmp_path / "evidence.json").read_text())["found"]
    assert stored == dataclasses.asdict(one)
    assert not stored.keys() & {"anomalies", "doubt"}


def test_raftdeck_reads_facts_through_typed_attributes():
    rooms = ("chaos", "check", "crash", "kinds", "sim")
    folders = [ROOT / "cluster/kinds", *(ROOT / "cluster/testing" / room for room in rooms)]
    paths = (path for folder in folders for path in folder.rglob("*.py"))
    readers = {
        x.name for x in paths if re.search(rb'\.facts(\.get\(|\[(?!"hint"))', x.read_bytes())
    }
    assert readers == {"stored_findings.py", "finding.py"}


def test_stored_and_judged_evidence_has_the_public_class(tmp_path):
    (evidence := Evidence(Scenario("t"), 1, found=[LOST])).save(tmp_path)
    result = judge_evidence(evidence, tmp_path, Budget())
    assert read_evidence(tmp_path).found == result.evidence.found == result.problems


@pytest.mark.long(3)
@pytest.mark.parametrize("name", ["lin-kv", "txn-rw-register", "register"])
def test_a_workload_gives_a_program_the_public_class(name):
    (world := World(name, 1, 9)).play()
    assert set(map(type, world.evidence.found)) == {Finding}
    assert set(map(type, world.clients._workload.judge_final())) == {raftdeck.Finding}


def test_a_finding_is_a_plain_dataclass_that_msgspec_reads_back():
    assert msgspec.to_builtins(LOST).keys() == dataclasses.asdict(LOST).keys()
    assert msgspec.json.decode(msgspec.json.encode(LOST), type=Finding).reason == LOST.reason
