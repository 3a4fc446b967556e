"""The exit codes of a node process (docs/reference/exit-codes.md), and the error that contains one."""

from enum import IntEnum
from typing import Final


class NodeExit(IntEnum):
    """Exit codes of `python -m node`. The numbers are those of sysexits where possible."""

    CLEAN = 0
    USAGE = 64
    CORRUPT_LOG = 65
    HOST_LOST = 69
    """No process returns this. The supervisor uses it if a host of Ray does not answer."""
    GUEST_FAILED = 70
    """The user's program has ended or cannot go on (`cluster.kinds.program.host`)."""
    CALL_REFUSED = 71
    """A watched server or program has ended after a system call that the tracer refuses, or an error of its adapter."""
    DECLARED_EXIT = 72
    """A server has ended with an exit code of its recipe's `[cut_off]`."""
    DATA_DIR_UNUSABLE = 73
    POISONED_LOG = 74
    IN_USE = 75
    OTHER_FORMAT = 76
    FOREIGN_IDENTITY = 78


PROGRAM_ENDS: Final = (NodeExit.GUEST_FAILED, NodeExit.CALL_REFUSED, NodeExit.DECLARED_EXIT)
"""The exit codes of a host whose server or program has ended."""


class StartError(Exception):
    """A node cannot start. The text says what is wrong, where, and what to do."""

    def __init__(self, exit_code: NodeExit, text: str) -> None:
        super().__init__(text)
        self.exit_code = exit_code
