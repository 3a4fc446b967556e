"""Tells whether this system lets raftdeck watch a program's disk. It is cheap to import on any system."""

import tempfile
from functools import cache
from pathlib import Path
from typing import Final

from cluster.external.tracer.calls import static_refusal

_ADVICE: Final = (
    "check kernel.yama.ptrace_scope (0 or 1), a container's seccomp profile, and debuggers"
)


@cache
def refusal() -> str | None:
    """Return why no program's disk can be watched here, or None. The first call tries it, in about 0.1 s."""
    if reason := static_refusal():
        return reason
    from cluster.external.tracer.disk import Disk, UnsupportedError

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
