"""Tells whether this system lets raftdeck watch a program's disk. It is cheap to import on any system."""

from __future__ import annotations

import os
import re
import sys
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

from node.disk.calls import MACHINES

KERNEL_MIN: Final = (5, 3)
"""It brought `PTRACE_GET_SYSCALL_INFO`."""
_ADVICE: Final = (
    "check kernel.yama.ptrace_scope (0 or 1), a container's seccomp profile, and debuggers"
)


def static_refusal() -> str | None:
    """Return what `refusal` can tell without a trial."""
    system = os.uname()
    if system.sysname != "Linux" or not Path("/proc/self/fdinfo").is_dir():
        return "it needs Linux's ptrace, seccomp and /proc; run it on Linux, for example in a container"
    if system.machine not in MACHINES or sys.maxsize < 1 << 32:
        return f"it needs a 64-bit Python on x86-64 or arm64, and this machine is {system.machine}"
    if tuple(map(int, re.findall(r"\d+", system.release)[:2])) < KERNEL_MIN:
        return f"it needs Linux {KERNEL_MIN[0]}.{KERNEL_MIN[1]}, and this is {system.release}"
    return None


@cache
def refusal() -> str | None:
    """Return why no program's disk can be watched here, or None. The first call tries it, in about 0.1 s."""
    if reason := static_refusal():
        return reason
    from node.disk.disk import Disk, UnsupportedError

    try:
        with tempfile.TemporaryDirectory(prefix="raftdeck-disk-") as scratch:
            (root := Path(scratch, "root")).mkdir()
            disk = Disk(root, Path(scratch, "side"))
            try:
                disk.start(["/bin/sh", "-c", "echo > probe"], cwd=root).wait()
            finally:
                disk.close()
            figures = disk.figures()
    except UnsupportedError as error:
        return f"{error}; {_ADVICE}"
    except OSError as error:
        return f"a trial failed: {error}"
    if figures.doubt or figures.writes != 1:
        return f"a trial failed: {figures.doubt or 'the watcher missed a write'}"
    return None
