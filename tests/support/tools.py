"""Gives a test the tools that it needs: `@pytest.mark.needs("serf")`, or `need(name)` in its body."""

import contextlib
import os
import shutil

import pytest

from scripts import _servers, _tools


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
