"""The track "Write your own Raft": its stages pass the reference node, and fail each classic mistake."""

import os
import re
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from cluster.common.exits import CommandError, Exit, UsageError
from cluster.testing.chaos import runner
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.kinds.program.directed import Keys
from cluster.testing.sim.campaigns import grading
from dashboard.cli.main import main
from dashboard.course import catalogue, lesson, own_raft
from tests.planted.own_raft_bugs import MISTAKES, edited
from tests.support.suites import sized

STAGES = [
    f"raft-{x}" for x in ("election", "replication", "partitions", "persistence", "power-cuts")
]
MISSING = {"type": "error", "code": 20}
OTHER_RAFT = {
    "ELECTION_S = 0.3": "ELECTION_S = 1.2",
    "HEARTBEAT_S = 0.05": "HEARTBEAT_S = 0.3",
    "BATCH_MAX = 64": "BATCH_MAX = 16",
    "dict.fromkeys(self.peers, 0)": "dict.fromkeys(self.peers, 0)\n"
    '            read = {"type": "read", "key": 0}\n'
    '            self.save_entry(self.last + 1, {"term": self.term, "client": "", "request": read})',
    'and entry["term"] == self.term:': 'and entry["term"] == self.term and entry["client"]:',
}
"""A correct node that is slower, and whose leaders begin with an entry that changes nothing."""


def play(stage: str, program: Path, directory: Path, seed: int = 1):
    return run_scenario(scenario.load(stage), seed, directory, bin=(str(program),))


def test_each_stage_has_a_part_whose_excerpts_and_edit_fit_the_reference_node() -> None:
    assert sorted(STAGES) == scenario.stages()
    *staged, simulated, _, _, _ = lesson.load(catalogue.find("your-own-raft")).pieces()
    assert own_raft.REFERENCE.read_text().count(simulated.step[1].using["old"]) == 1
    for stage, part in zip(STAGES, staged, strict=True):
        _, shown, edit, last, _ = part.step
        assert all(own_raft.excerpt(x)[0].startswith(f"def {x}(") for x in shown.using["methods"])
        assert own_raft.REFERENCE.read_text().count(edit.using["old"]) == 1
        assert last.do[0].startswith(f"test {stage} ")
        assert scenario.load(stage).hint


@pytest.mark.long(1, core=True)
def test_each_mistake_fits_the_reference_node_and_each_stage_has_some(tmp_path_factory) -> None:
    for name, mistake in MISTAKES.items():
        compile(edited(mistake.edits, tmp_path_factory.mktemp("node")).read_text(), name, "exec")
    assert {mistake.stage for mistake in MISTAKES.values()} == set(STAGES)


def test_the_skeleton_has_every_method_and_no_solution() -> None:
    found = own_raft.methods(own_raft.skeleton())
    assert found.keys() == own_raft.methods(own_raft.REFERENCE.read_text()).keys()
    assert {"on_timeout", "advance_commit", "restore", "flush"} < found.keys()
    assert all(len(method.body) <= 2 for method in found.values())


def test_a_copy_can_be_run_and_never_replaces_a_file(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["lesson", "--copy", "skeleton"]) == 0
    assert capsys.readouterr().out == "my_raft.py\n"
    assert os.access("my_raft.py", os.X_OK)
    Path("my_raft.py").write_text("a week of work")
    assert main(["lesson", "--copy", "skeleton"]) == Exit.USAGE
    assert "my_raft.py already exists" in capsys.readouterr().err
    assert Path("my_raft.py").read_text() == "a week of work"


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("verdict", "tag"), [("pass", "system-out"), ("fail", "failure"), ("unknown", "error")]
)
def test_one_command_grades_the_stages_and_fixed_seeds(tmp_path, monkeypatch, verdict, tag) -> None:
    def passes(plan, seed, directory, *_, **__):
        result = RunResult(directory, Evidence(plan.scenario, seed))
        result.judgement.findings.append(Finding("steps", Verdict.PASS, ""))
        return result

    def grade(_command, seeds, *_, **__):
        assert seeds == range(1, 201)
        if verdict == "unknown":
            raise UsageError("it does not opt in")
        return Finding("simulator", Verdict(verdict), "the reason")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runner, "run_plan", passes)
    monkeypatch.setattr(grading, "grade", grade)
    code = main(["test", "own-raft", "--bin", sys.executable, "--junit", "all.xml"])
    cases = ElementTree.parse("all.xml").getroot()
    assert [x.get("name") for x in cases] == [f"{x}[seed 1]" for x in (*STAGES, "raft-simulator")]
    assert (code, cases[-1][0].tag) == (Verdict(verdict).exit_code, tag)


def test_a_key_must_stay_once_it_was_acknowledged_or_read() -> None:
    for is_acked in (True, False):
        keys = Keys()
        write = keys.write(1)
        (early,) = keys.reads(2)
        if is_acked:
            keys.take(write, {"type": "write_ok"}, 1)
        else:
            keys.take(keys.reads(1)[0], {"type": "read_ok", "value": write.key}, 1)
        keys.take(early, MISSING, 2)
        assert (early.outcome, keys.wrong) == ("ok", ""), "this read began before"
        keys.take(keys.reads(2)[0], MISSING, 3)
        assert f"n2 said at 3.0 s that the key {write.key} does not exist, but n1 had" in keys.wrong


@pytest.mark.parametrize(
    ("code", "offset", "wrong"),
    [(13, 0, "^$"), (11, 0, "refused its write with error 11"), (13, 1, "whose only value is")],
)
def test_a_read_returns_only_what_a_write_may_have_stored(code, offset, wrong) -> None:
    keys = Keys()
    write = keys.write(1)
    keys.take(write, {"type": "error", "code": code}, 1)
    keys.take(keys.reads(2)[0], {"type": "read_ok", "value": write.key + offset}, 2)
    assert re.search(wrong, keys.wrong)


@pytest.mark.parametrize(
    ("kind", "step", "words"),
    [
        ("lin-kv", 'send = "delete to leader"', "step 1: send: write it as"),
        ("lin-kv", 'send = "write 3 to old"', "'old' is not a selector"),
        ("lin-kv", 'expect = "leader not old"', "'old' is not a selector"),
        ("register", 'send = "read to leader"', "lin-kv"),
        ("echo", 'expect = "one leader"', "lin-kv"),
    ],
)
def test_a_wrong_directed_step_is_refused(tmp_path: Path, kind, step, words) -> None:
    path = tmp_path / "mine.toml"
    path.write_text(f'title = "T"\nworkload.kind = "{kind}"\n[[step]]\n{step}')
    with pytest.raises(CommandError, match=words):
        scenario.load(path)


@pytest.mark.process
@pytest.mark.parametrize("seed", range(1, sized(3, 21)))
@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.long(30, core=["raft-replication-1"])
def test_the_reference_node_passes(stage: str, seed: int, tmp_path: Path) -> None:
    result = play(stage, own_raft.copy("reference", tmp_path), tmp_path, seed)
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("stage", STAGES)
def test_another_correct_raft_passes_too(stage: str, tmp_path: Path) -> None:
    result = play(stage, edited(OTHER_RAFT, tmp_path), tmp_path)
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.needs("node")
@pytest.mark.parametrize("stage", STAGES)
def test_a_raft_of_another_design_in_javascript_passes(stage: str, tmp_path: Path) -> None:
    result = play(
        stage, Path(__file__).parents[2] / "cluster/testing/kinds/program/nodes/raft.js", tmp_path
    )
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.parametrize("name", MISTAKES)
@pytest.mark.long(30)
def test_a_mistake_is_caught_by_its_stage(name: str, tmp_path: Path) -> None:
    mistake = MISTAKES[name]
    result = play(mistake.stage, edited(mistake.edits, tmp_path), tmp_path)
    reasons = [one.document()["reason"] for one in result.problems if one.verdict is Verdict.FAIL]
    assert any(re.search(mistake.caught_by, reason, re.DOTALL) for reason in reasons), str(result)


@pytest.mark.process
@pytest.mark.long(30)
def test_the_skeleton_starts_and_fails_the_first_stage_with_a_hint(tmp_path: Path) -> None:
    result = play("raft-election", own_raft.copy("skeleton", tmp_path), tmp_path)
    (problem,) = result.problems
    assert re.search(
        "step 1: .*n1 is follower in term 0.*\nhint: .*election timeout",
        problem.document()["reason"],
    )
