"""Other projects have modules that are named as raftdeck's packages."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dashboard.cli.setup.doctor import findings_for
from dashboard.entry.names import hidden, shared

pytestmark = pytest.mark.process

PROJECT = """
import cluster

def test_their_own():
    assert cluster.THEIRS

def test_with_the_fixture(raftdeck):
    pass
"""


@pytest.mark.long(1)
def test_a_project_with_its_own_cluster_runs_its_tests_and_only_the_fixture_fails(tmp_path: Path):
    (tmp_path / "cluster.py").write_text("THEIRS = True\n")
    (tmp_path / "test_theirs.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "raftdeck"]
    variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # the others take seconds
    said = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    assert "1 passed, 1 error" in said.stdout, said.stdout + said.stderr
    assert f"{tmp_path}/cluster.py hides raftdeck's package 'cluster'" in said.stdout


@pytest.mark.long(1)
@pytest.mark.parametrize("name", ["cluster", "node", "wal", "dashboard"])
def test_doctor_names_the_package_that_hides_one_of_ours(name: str, tmp_path: Path):
    (tmp_path / name).mkdir()
    (tmp_path / name / "__init__.py").write_text("raise SystemExit('it was imported')\n")
    command = [str(Path(sys.executable).with_name("raftdeck")), "doctor"]
    variables = os.environ | {"PYTHONPATH": str(tmp_path)}
    said = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert said.returncode == 4
    assert said.stderr.startswith(f"Error: {tmp_path}/{name}/__init__.py hides raftdeck's package")


def test_doctor_names_a_distribution_that_has_installed_files_among_ours(tmp_path, monkeypatch):
    assert hidden() == shared() == []
    about = tmp_path / "trees-1.0.dist-info"
    about.mkdir()
    (about / "METADATA").write_text("Name: trees\nVersion: 1.0\n")
    (about / "RECORD").write_text("node/base.py,,\nnodes/other.py,,\n")
    monkeypatch.syspath_prepend(tmp_path)
    found = findings_for(tmp_path)[-1]
    assert (found.verdict, found.found) == (
        "unusual",
        "the distribution 'trees' also installs 'node'",
    )
