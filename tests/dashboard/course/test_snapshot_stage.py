"""The optional stage raft-snapshots passes two correct nodes, and fails each planted mistake."""

import re

import pytest

from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.check.finding import Verdict
from dashboard.course import catalogue, lesson, own_raft
from tests.planted.own_raft_bugs import edited
from tests.planted.snapshot_bugs import MISTAKES, WITH_SNAPSHOTS

STAGE = "raft-snapshots"


def play(program, stage=STAGE):
    return run_scenario(scenario.load(stage), 1, program.parent, bin=(str(program),))


@pytest.mark.long(1, core=True)
def test_the_lesson_and_the_mistakes_fit_their_nodes(tmp_path_factory):
    _, shown, edit, *_ = lesson.load(catalogue.find("own-snapshots")).step
    assert all(own_raft.excerpt(name, shown.using["node"]) for name in shown.using["methods"])
    assert own_raft.FULL.read_text().count(edit.using["old"]) == 1
    for name, (node, _, edits) in MISTAKES.items():
        compile(edited(edits, tmp_path_factory.mktemp("node"), node).read_text(), name, "exec")


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("stage", [STAGE, *scenario.stages()])
def test_the_full_node_passes(stage, tmp_path):
    result = play(own_raft.copy("full", tmp_path), stage)
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
def test_the_reference_node_passes_once_it_has_snapshots(tmp_path):
    result = play(edited(WITH_SNAPSHOTS, tmp_path))
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_fails_the_stage(name, tmp_path):
    node, caught_by, edits = MISTAKES[name]
    result = play(edited(edits, tmp_path, node))
    print(result)
    reasons = [one.document()["reason"] for one in result.problems if one.verdict is Verdict.FAIL]
    assert any(re.search(caught_by, reason, re.DOTALL) for reason in reasons)
