"""`explore` gives the recipes of etcd's Go client the verdicts that docs/how-to/explore.md lists."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.commands import run_raftdeck
from tests.support.pinned import GO_CLIENTS, offline_go

pytestmark = [pytest.mark.process, pytest.mark.long(100)]

FAULTS = {
    "fail",
    "fail-after",
    "apply-late",
    "reset",
    "lose-reply",
    "kill",
    "expire-lease",
    "compact",
}
# What apply-late does to the mutex depends on the members that the client picks, so no case has both.
# The mutex is split to keep each case short. A recipe that fails gets only the fault that exposes it.
CASES = [
    ("mutex", "fail,fail-after", None, None),
    ("mutex", "reset,expire-lease,compact", None, None),
    ("mutex", "lose-reply", None, None),
    ("mutex", "kill", None, None),
    ("stm", "fail,fail-after,apply-late,reset,lose-reply,kill", None, None),
    (
        "election",
        "expire-lease",
        "the leases expire just before the first (LeaseKeepAlive|Range|Watch)",
        "a session that had expired got the turn",
    ),
    (
        "election",
        "fail",
        r"the \w+ Txn on `turn/` is not applied",
        "the turn was released, but its key remains",
    ),
    (
        "queue",
        "fail-after",
        "the second Txn on `queue/` is applied and then answered with a timeout",
        "an item is lost",
    ),
    (
        "barrier",
        "compact",
        "etcd compacts its history just before the first Watch on `barrier`",
        "Wait returned while the barrier was held",
    ),
]


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """Build the program in the module of the other Go clients, which pins the library."""
    built = tmp_path_factory.mktemp("go") / "recipes"
    command = ["go", "build", "-ldflags=-s -w", "-o", built, Path(__file__).with_name("recipes.go")]
    subprocess.run(command, cwd=GO_CLIENTS, env=os.environ | offline_go(GO_CLIENTS), check=True)
    return built


@pytest.mark.parametrize(
    ("recipe", "faults", "failure", "violation"),
    [pytest.param(*case, id=f"{case[0]}-{case[1]}") for case in CASES],
)
def test_a_recipe_gets_its_verdict(program, tmp_path, *, recipe, faults, failure, violation):
    (tmp_path / "recipes").symlink_to(program)
    options = ["--etcd", "--explore", "--without", ",".join(FAULTS - set(faults.split(",")))]
    options += ["--setup", f"./recipes {recipe} setup", "--check", f"./recipes {recipe} check"]
    done = run_raftdeck("run", *options, "--json", "--", "./recipes", recipe, "run", cwd=tmp_path)
    print(done.stderr)
    (run,) = json.loads(done.stdout)["runs"]
    assert done.returncode == (1 if failure else 0)
    assert run["explore"]["tried"]
    if failure:
        assert re.match(f"fails if {failure}", run["explore"]["failure"])
        outputs = [path.read_text() for path in tmp_path.glob("raftdeck-runs/*/output.log")]
        assert f"violation: {violation}" in "".join(outputs)
