"""The messages between raftdeck and the keeper of a command (`cluster.testing.chaos.command.keeper`)."""

import signal
from typing import Final, NamedTuple

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
RELEASE: Final = "release"
"""The report is written, so the keeper ends and leaves the run's directory alone."""


class Start(NamedTuple):
    """Start the command in a process group; 0 is a new group."""

    command: list[str]
    environment: dict[str, str]
    group: int
    limit_s: float


class Stop(NamedTuple):
    """Send a signal to the command's processes (0: none), and kill them soon. A second `Stop` kills at once."""

    signal: int


class Ending(NamedTuple):
    """How the command has ended. `code` is its exit code, or its signal below zero."""

    unix_s: float
    code: int | None = None
    problem: str = ""
