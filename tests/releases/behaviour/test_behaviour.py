"""The working tree behaves as the last releases did, and the comparison notices when it does not."""

import subprocess
import tempfile
from functools import cache
from pathlib import Path

import pytest

from tests.releases.behaviour.commands import Case, Step, changed_fields, observe
from tests.releases.behaviour.compare import compare, compare_case, compare_queries, inputs_of
from tests.releases.behaviour.correct_programs import CORRECT
from tests.releases.behaviour.old_programs import OLD_PROGRAMS
from tests.releases.behaviour.sides import TREE, install
from tests.releases.history import RELEASES

IN_CI = (
    "queries/1",
    "habits/writes/simulated",
    "habits/reads/simulated",
    "programs/raft-with-more-status",
    "scripts/careless-save",
    "examples/python/journal.py",
    "examples/recipes",
)
BROKEN_BY_0_13_0 = ("correct/optional-backup", "correct/probed-cache", "correct/small-files")
OLD_IN_CI = ("old/operator", "old/regions", "old/recipe", "old/crashed-server", "old/names")


@pytest.fixture(scope="module")
def side():
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        yield cache(lambda commit: install(commit, Path(directory, commit)))


def all_inputs():
    try:
        recent = [(release, name) for release in RELEASES[-2:] for name in inputs_of(release)]
        return list(
            dict.fromkeys(recent + [(x, name) for x in OLD_PROGRAMS for name in OLD_PROGRAMS[x]])
        )
    except (OSError, subprocess.CalledProcessError):
        return [pytest.param("", "", marks=pytest.mark.skip("no git history in this checkout"))]


def report(old, new, name):
    return "\n".join(map(str, compare(old, new, name)))


@pytest.mark.linux
@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("name", IN_CI)
def test_a_core_input_behaves_as_in_the_last_release(name, side):
    assert not (found := report(side(RELEASES[-1]), side(TREE), name)), found


@pytest.mark.linux
@pytest.mark.long(30)
@pytest.mark.parametrize(("release", "name"), all_inputs())
def test_every_input_behaves_as_in_a_release(release, name, side, request):
    if name == "old/real-etcd":
        request.getfixturevalue("pinned_etcd")
    assert not (found := report(side(release), side(TREE), name)), found


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("name", "signs"),
    [
        ("queries/3", ["57440", "new: 'QueryError: SanityCheckPlan"]),
        ("habits/writes/simulated", ["file events.txt"]),
        ("habits/reads/simulated", ["new: (1, ", "AssertionError"]),
        ("programs/raft-with-more-status", ["old: (0, ", "new: (1, ", "voters"]),
    ],
)
def test_the_comparison_finds_what_0_9_1_broke(name, signs, side):
    found = report(side("3b16d36"), side("3d4768f"), name)
    print(found)
    assert [sign for sign in signs if sign not in found] == []


@pytest.mark.linux
@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("name", BROKEN_BY_0_13_0)
def test_a_correct_program_passes(name, side):
    for run in observe(side(TREE), CORRECT[name])[0]:
        assert run.returncode == 0, f"{run.args}\n{run.stdout}{run.stderr}"


@pytest.mark.linux
@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("name", OLD_IN_CI)
def test_a_program_of_0_13_0_keeps_its_exit_codes(name, side):
    case = OLD_PROGRAMS["aaf4771"][name]
    for step, run in zip(case.steps, observe(side(TREE), case)[0], strict=True):
        assert run.returncode == step.code, f"{run.args}\n{run.stdout}{run.stderr}"


@pytest.mark.linux
@pytest.mark.long(30)
@pytest.mark.parametrize("name", BROKEN_BY_0_13_0)
def test_the_comparison_finds_what_0_13_0_broke(name, side):
    (found,) = compare(side("3d4768f"), side("aaf4771"), name)
    assert (found.old[0], found.new[0]) == (0, 1), found


@pytest.mark.long(10)
def test_an_input_that_fails_on_both_sides_is_reported(side):
    same = side(RELEASES[-1])
    assert compare_queries(same, same, 1, ["SELECT 1", "SELECT absent"])
    assert list(compare_case(same, same, Case({}, [Step("raftdeck frobnicate")])))


@pytest.mark.parametrize(
    ("old", "new", "paths"),
    [
        ({"n": 1}, {"n": 2.5, "more": 1}, []),
        ({"runs": [{"n": 1}], "last": {"n": 1}}, {"runs": [], "last": None}, []),
        ({"n": 1, "last": None}, {"n": "1"}, [".last", ".n"]),
        ({"runs": [{"verdict": "pass"}]}, {"runs": [{"verdict": "fail"}]}, [".runs.*.verdict"]),
        ({"checks": [{"name": "a"}]}, {"checks": [{"name": "b"}]}, [".checks.a"]),
    ],
)
def test_json_differs_by_a_lost_field_another_type_or_another_verdict(old, new, paths):
    assert [path for path, *_ in changed_fields([old], [new])] == paths
