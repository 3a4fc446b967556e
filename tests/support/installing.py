"""Copies the checkout and runs programs in other environments, for the tests of installations."""

import os
import shutil
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest

from node.engines import go_program
from scripts._setup import child_environment
from tests.support.paths import ROOT
from wal.common.extras import declared

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
SHORT_DEMO = ["--headless", "--nodes", "3", "--seconds", "5"]


def run(*command: object, cwd: Path, code: int = 0, **variables: str) -> str:
    """Run a program; return all that it printed."""
    done = subprocess.run(
        list(map(str, command)), cwd=cwd, env=child_environment(cwd) | variables, text=True,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False,
    )  # fmt: skip
    assert done.returncode == code, f"{command}\n{done.stdout}"
    return done.stdout


@cache
def require_index() -> None:
    probe = [*PIP, "--retries", "0", "index", "versions", "click"]
    variables = os.environ | {"PIP_FIND_LINKS": "", "PIP_NO_CACHE_DIR": "1"}
    if subprocess.run(probe, env=variables, capture_output=True, check=False).returncode != 0:
        pytest.skip("pip reaches no package index")


def require_rocksdb() -> None:
    """Tests with a parameter "rocksdb" call this by themselves."""
    if "rocksdict" not in [each.package for each in declared()["engines"]]:
        pytest.skip("rocksdict has no build for this Python")


def require_badger() -> None:
    """Tests with a parameter "badger" call this by themselves. A mistake in the source is no reason to skip."""
    if not go_program.program_path().exists() and (lack := _lack_for_badger(os.environ["PATH"])):
        pytest.skip(f"not installed: BadgerDB; {lack}")
    go_program.built_program()


@cache
def _lack_for_badger(_path: str) -> str:
    """Without a network, each attempt may wait for a timeout. So there is one for each PATH."""
    try:
        go = go_program.find_go()
    except go_program.BuildError as error:
        return str(error)
    variables = os.environ | {"GOWORK": "off", "GOFLAGS": "", "GO111MODULE": "on"}
    done = subprocess.run(
        [go, "mod", "download"], cwd=go_program.SOURCE, env=variables, text=True,
        stdin=subprocess.DEVNULL, capture_output=True, check=False,
    )  # fmt: skip
    return f"Go cannot fetch BadgerDB's modules: {done.stderr.strip()}" if done.returncode else ""


def copy_checkout(place: Path) -> Path:
    """Copy what an installation needs, including uncommitted changes."""
    for name in ("cluster", "node", "wal", "dashboard", "scripts", "docs"):
        shutil.copytree(ROOT / name, place / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in (
        "README.md",
        "CHANGELOG.md",
        "LICENSE",
        "pyproject.toml",
        "requirements.lock",
        ".python-version",
    ):
        shutil.copy(ROOT / name, place)
    return place
