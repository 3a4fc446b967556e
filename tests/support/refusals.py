"""Skips a test if the machine refuses what it needs. `EXPECTED_SKIPS` in scripts/_gate.py lists the reasons."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from cluster.external.tracer.support import refusal
from tests.support.paths import ROOT
from tests.support.tools import need

NOBODY = 65_534
AS_A_USER = ("unshare", "--map-user=1", "--map-group=1")
"""In such a namespace, root is the user `daemon` without capabilities, but still owns its files. `NOBODY` would not do,
because the namespace shows all other users under that id."""


def need_tracing() -> None:
    """Skip unless raftdeck may trace a program's file operations. The marker `tracing` does the same."""
    if reason := refusal():
        pytest.skip(f"no tracing: {reason}")


def need_strace() -> None:
    """Skip unless strace may trace a child."""
    need("strace")
    if error := error_of("strace", "-o", os.devnull, "true"):
        pytest.skip(f"no tracing: {error}")


def need_namespaces(*trial: object) -> None:
    """Skip if this `unshare` command fails. It should try all that the test does with its privileges."""
    need("unshare")
    if error := error_of(*trial):
        pytest.skip(f"no namespaces: {error}")


def need_another_user() -> None:
    """Skip unless the test may use `acting_as_nobody`."""
    own = os.geteuid()
    try:
        os.seteuid(NOBODY - 1 if own == NOBODY else NOBODY)
    except OSError as error:
        pytest.skip(f"no second user: {error.strerror}")
    os.seteuid(own)


@contextlib.contextmanager
def acting_as_nobody() -> Iterator[None]:
    """Let the sockets that are made in the block belong to the user `NOBODY`."""
    need_another_user()
    own = os.geteuid()
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(own)


def error_of(*command: object) -> str:
    """Run a command. Return its first line of errors if it fails, or else ""."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    return (done.stderr.partition("\n")[0] or "no reason was given") if done.returncode else ""


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("x86_64") and (sys.platform, os.uname()[4]) != ("linux", "x86_64"):
        pytest.skip("needs Linux on x86-64")
    if item.get_closest_marker("tracing"):
        need_tracing()


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Let another user run a test whose servers refuse root."""
    if not pyfuncitem.get_closest_marker("unprivileged") or os.geteuid() != 0:
        return None
    need_namespaces(*AS_A_USER, "true")
    temporary = os.path.join(os.environ["XDG_RUNTIME_DIR"], "user")
    words = ["-m", "pytest", "-qrs", "--long=all", f"--basetemp={temporary}", pyfuncitem.nodeid]
    done = subprocess.run(
        [*AS_A_USER, sys.executable, *words], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout, done.stdout
    return True
