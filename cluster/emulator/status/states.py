"""The states of a process. Frames report them, and each fault applies to some of them."""

from enum import Enum


class ProcessState(Enum):
    """The state of a node's process, according to the kernel and the supervisor."""

    RUNNING = "running"
    FROZEN = "frozen"
    KILLED = "killed"
    STOPPED = "stopped"
    CRASHED = "crashed"

    @property
    def alive(self) -> bool:
        """Whether a process exists."""
        return self in (ProcessState.RUNNING, ProcessState.FROZEN)
