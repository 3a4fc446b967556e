"""Starts the program under the tracer, in the same way for every fault."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.external.tracer.disk import Disk
from cluster.testing.crash.scratch import Scratch

LINGER_S: Final = 2.0
"""After the program's end, its children may run until they have left the disk alone for so long."""
TICK_S: Final = 0.01
"""How often raftdeck looks at a program that prints nothing."""


def start_program(
    disk: Disk,
    scratch: Scratch,
    words: Sequence[str],
    *,
    stdin: int | None,
    stdout: int,
    errors: Path,
) -> subprocess.Popen[bytes]:
    """Start it in the scratch directory, and close `stdout`. Raises `UsageError`."""
    try:
        with errors.open("ab") as stderr:
            return disk.start(
                words,
                cwd=scratch.directory,
                stdout=stdout,
                stderr=stderr,
                stdin=subprocess.DEVNULL if stdin is None else stdin,
                env={**os.environ, **scratch.variables()},
                process_group=0,
            )
    except OSError as error:
        advice = "check its path, its permissions and its #! line"
        raise UsageError(f"{words[0]} could not start: {error.strerror}; {advice}") from None
    finally:
        os.close(stdout)


def end_program(disk: Disk) -> None:
    """Kill what still runs. An idle tracer serves the next run, which saves most of the time of a short one."""
    if disk.is_running or disk.watcher_pid is None:
        disk.kill()
