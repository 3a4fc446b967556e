"""The messages between raftdeck and the keeper of a command (`cluster.testing.chaos.command.keeper`)."""

import signal
from typing import Final, NamedTuple

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
GRACE_S: Final = 5.0
"""From Ctrl-C or the time limit until SIGKILL."""
RELEASE: Final = "release"
"""The report is written, so the keeper ends and leaves the run's directory alone."""


class Start(NamedTuple):
    """Start the command in a process group; 0 is a new group."""

    command: list[str]
    environment: dict[str, str]
    group: int
    limit_s: float
    grace_s: float = GRACE_S


class Stop(NamedTuple):
    """Send a signal to the command's processes (0: none), and kill them soon. A second `Stop` kills at once."""

    signal: int


class Ending(NamedTuple):
    """How the command has ended. `code` is its exit code, or its signal below zero."""

    unix_s: float
    code: int | None = None
    problem: str = ""
    is_late: bool = False
    """Whether it was ended at its time limit."""
