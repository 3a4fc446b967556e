"""The optional stage raft-members passes three right nodes, and fails each planted mistake."""

import re

import pytest

from cluster.common.exits import CommandError
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.tables import read_step
from cluster.testing.check.finding import Verdict
from dashboard.course import catalogue, lesson, own_raft
from tests.planted.member_bugs import AT_COMMIT, JOINT, MISTAKES
from tests.planted.own_raft_bugs import edited


def play(edits, directory):
    program = edited(edits, directory, "full")
    return run_scenario(scenario.load("raft-members"), 1, directory, bin=(str(program),))


@pytest.mark.long(1, core=True)
def test_the_lesson_and_the_mistakes_fit_the_full_node(tmp_path_factory):
    _, shown, edit, *_ = lesson.load(catalogue.find("own-members")).step
    assert all(own_raft.excerpt(name, "full") for name in shown.using["methods"])
    planted = {edit.using["old"]: edit.using["new"]}
    for edits in (planted, AT_COMMIT, JOINT, *(edits for _, edits in MISTAKES.values())):
        compile(edited(edits, tmp_path_factory.mktemp("node"), "full").read_text(), "", "exec")


@pytest.mark.parametrize("keys", [{"expect": "removed nobody"}, {"send": "add nobody to leader"}])
def test_a_change_of_an_unknown_node_is_refused(keys):
    with pytest.raises(CommandError, match="nobody"):
        check_step(read_step(keys), ())


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("edits", [{}, AT_COMMIT, JOINT], ids=["append", "commit", "joint"])
def test_a_right_node_passes(edits, tmp_path):
    result = play(edits, tmp_path)
    assert result.verdict is Verdict.PASS, str(result)


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_fails_the_stage(name, tmp_path):
    caught_by, edits = MISTAKES[name]
    result = play(edits, tmp_path)
    print(result)
    reasons = [one.document()["reason"] for one in result.problems if one.verdict is Verdict.FAIL]
    assert any(re.search(caught_by, reason, re.DOTALL) for reason in reasons)
