"""Nothing starts without assertions: they keep a bug from becoming a loss."""

import os
import subprocess
import sys

import pytest

from cluster.emulator.supervisor.children.environment import module_environment


@pytest.mark.parametrize(
    ("module", "code"),
    [("node", 64), ("cluster.emulator.supervisor.main", 4), ("dashboard.cli.main", 4)],
)
@pytest.mark.long(3, core=True)
def test_a_program_without_assertions_says_so_and_ends(module, code):
    arguments = ["--spec", "-", "--data-dir", "/nowhere", "--run-dir", "/nowhere"]
    done = subprocess.run(
        [sys.executable, "-P", "-m", module, *(arguments if ".supervisor." in module else [])],
        check=False,
        env=module_environment() | {"PYTHONOPTIMIZE": "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert done.returncode == code, done.stderr
    [line] = done.stderr.splitlines()
    assert "runs without assertions" in line
    assert "unset PYTHONOPTIMIZE" in line


def test_children_do_not_inherit_what_removes_assertions(monkeypatch):
    monkeypatch.setenv("PYTHONOPTIMIZE", "1")
    assert module_environment().keys() >= os.environ.keys() - {"PYTHONOPTIMIZE"}
    assert "PYTHONOPTIMIZE" not in module_environment()
