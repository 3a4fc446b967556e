"""The simulator passes the full Raft, and finds the bugs of real libraries in it."""

import re
import sys

import pytest

from cluster.testing.sim.guests.processes import Processes, command_for
from cluster.testing.sim.guests.world import run_guest
from dashboard.course.own_raft import copy
from tests.planted.hunt import SEEDS, hunt, planted
from tests.planted.own_raft_bugs import edited
from tests.planted.real_raft_bugs import AS_IN_TIKV, BUGS, IN_THE_BACKGROUND
from tests.planted.real_raft_schedules import SCHEDULES
from tests.support.paths import ROOT
from tests.support.suites import sized

PAGE = ROOT / "docs/reference/real-raft-bugs.md"


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_fits_the_full_raft_and_is_cited_in_the_manual(name, tmp_path):
    compile(planted(name, tmp_path).read_text(), name, "exec")
    assert f"[{name}]({BUGS[name].report})" in PAGE.read_text()


@pytest.mark.process
@pytest.mark.long(30)
def test_the_full_raft_passes(tmp_path):
    seeds = sized(8, SEEDS)
    assert hunt(copy("full", tmp_path), seeds).reason == f"pass after {seeds} seeds"


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if not bug.escapes])
def test_a_bug_is_found(name, tmp_path):
    """The short size begins at the first failing seed, as the manual lists it."""
    listed = re.search(rf"^\| \[{name}\].* (\d+) \| \d+ \|$", PAGE.read_text(), re.MULTILINE)
    found = hunt(planted(name, tmp_path), first=sized(int(listed[1]), 1))
    assert found.seed is not None, found.reason
    print(found)


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("name", SCHEDULES)
def test_a_schedule_by_hand_fails_only_with_the_bug(name, tmp_path_factory, monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.guests.world.LIVENESS_S", 5)
    check, plan = SCHEDULES[name]
    for edits, expected in ((BUGS[name].edits, check), (BUGS[name].design, None)):
        program = edited(edits, tmp_path_factory.mktemp("node"), "full")
        with Processes(command_for([sys.executable, "-S", program], 60)) as processes:
            failure = run_guest(plan, processes).failure
        assert (failure and failure.kind) == expected, failure


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("design", [AS_IN_TIKV, IN_THE_BACKGROUND], ids=["tikv", "background"])
def test_the_design_on_which_a_bug_builds_passes(design, tmp_path):
    seeds = sized(8, 100)
    assert hunt(edited(design, tmp_path, "full"), seeds).reason == f"pass after {seeds} seeds"
