"""A watched directory for tests, and a way to compare directories."""

import contextlib
import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from cluster.external.tracer.disk import Disk
from tests.support.refusals import need_tracing

PRELUDE = "import ctypes, errno, mmap, os, signal, sys, threading, time\n"


@contextlib.contextmanager
def watched(home: Path, **options):
    """Yield a disk whose directory is `home/root`, or skip the test."""
    need_tracing()
    (home / "root").mkdir(exist_ok=True)
    disk = Disk(home / "root", home / "side", **options)
    try:
        yield disk
    finally:
        disk.close()


def start(disk, source, **options):
    """Start a Python program in the watched directory. Its output is a pipe of text."""
    command = [sys.executable, "-ISuc", PRELUDE + textwrap.dedent(source)]
    return disk.start(command, cwd=disk.root, stdout=subprocess.PIPE, text=True, **options)


def run(disk, source):
    """Run a Python program to its successful end, and return its output."""
    child = start(disk, source)
    output = child.communicate()[0]
    assert child.returncode == 0, output
    return output


@contextlib.contextmanager
def running(disk, source, **options):
    """Yield a Python program that is killed at the end."""
    with start(disk, source, **options) as child:
        try:
            yield child
        finally:
            disk.kill()


def shell(disk, script):
    assert disk.start(["/bin/sh", "-ec", script], cwd=disk.root).wait() == 0


def mark(path):
    """Give a file an extended attribute, or skip the test."""
    try:
        os.setxattr(path, "user.mark", b"1")
    except OSError as error:
        pytest.skip(f"the file system has no extended attributes: {error}")


def contents(top: Path) -> dict:
    """Return the bytes of each file, the target of each symbolic link, and None for each directory."""
    found = {}
    for path in top.rglob("*"):
        name = str(path.relative_to(top))
        if path.is_symlink():
            found[name] = os.readlink(path)
        else:
            found[name] = path.read_bytes() if path.is_file() else None
    return found
