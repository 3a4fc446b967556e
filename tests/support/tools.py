"""Gives a test the tools that it needs: `@pytest.mark.needs("serf")`, or `need(name)` in its body."""

import contextlib
import os
import shutil
import subprocess
import sys

import pytest

from scripts import _servers, _tools
from tests.support.paths import ROOT

AS_A_USER = ("unshare", "--map-user=65534", "--map-group=65534")
"""In such a namespace, root has another id and no capabilities, but still owns its files."""


def need(*names):
    """Install the tools if the run may do so, or else skip the test without them. Return the first one's path."""
    for name in names:
        if "TEST_INSTALL" in os.environ:
            _tools.provide(name)
        elif not _tools.find(name):
            pytest.skip(f"not installed: {name}")
    return shutil.which(names[0])


def download(part):
    """Run `scripts/servers PART`, if the run may install tools."""
    if "TEST_INSTALL" in os.environ:
        with contextlib.redirect_stdout(None):
            _servers.PARTS[part]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol():
    """The tools of one test are not on the PATH of the next."""
    path = os.environ["PATH"]
    try:
        return (yield)
    finally:
        os.environ["PATH"] = path


def pytest_runtest_setup(item):
    for mark in item.iter_markers("needs"):
        need(*mark.args)


def pytest_pyfunc_call(pyfuncitem):
    """Let another user run a test whose servers refuse root."""
    if not pyfuncitem.get_closest_marker("unprivileged") or os.geteuid() != 0:
        return None
    if not shutil.which("unshare") or subprocess.call([*AS_A_USER, "true"]):
        pytest.skip("its servers refuse root, and there are no user namespaces")
    temporary = os.path.join(os.environ["XDG_RUNTIME_DIR"], "user")
    words = ["-m", "pytest", "-qrs", "--long=all", f"--basetemp={temporary}", pyfuncitem.nodeid]
    done = subprocess.run(
        [*AS_A_USER, sys.executable, *words], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout, done.stdout
    return True
