"""The simulator passes the full Raft, and finds the bugs of real libraries in it."""

from pathlib import Path

import pytest

from dashboard.course.own_raft import copy
from tests.planted.hunt import SEEDS, hunt, planted
from tests.planted.real_raft_bugs import BUGS

PAGE = Path(__file__).parents[3] / "docs/reference/real-raft-bugs.md"


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_fits_the_full_raft_and_is_cited_in_the_manual(name, tmp_path):
    compile(planted(name, tmp_path).read_text(), name, "exec")
    assert f"[{name}]({BUGS[name].report})" in PAGE.read_text()


@pytest.mark.process
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(8, marks=pytest.mark.long("extended")),
        pytest.param(SEEDS, marks=pytest.mark.long("simulator")),
    ],
)
def test_the_full_raft_passes(seeds, tmp_path):
    assert hunt(copy("full", tmp_path), seeds).reason == f"pass after {seeds} seeds"


@pytest.mark.process
@pytest.mark.long("simulator")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if not bug.escapes])
def test_a_bug_is_found(name, tmp_path):
    found = hunt(planted(name, tmp_path))
    assert found.seed is not None, found.reason
    print(found)
