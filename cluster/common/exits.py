"""The errors of operations on a cluster, and the exit code that `raftdeck` has for each.

A library raises and catches the subclasses of `CommandError`. Only a command line reads `exit_code`.
"""

import os
import traceback
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final, override

from node.exits import NodeExit


class Exit(IntEnum):
    """Exit codes of every verb."""

    HELD = 0
    FAILED = 1
    USAGE = 2
    UNKNOWN = 3
    UNFIT = 4
    NO_CLUSTER = 5
    NO_QUORUM = 6
    INTERRUPTED = 130


class CommandError(Exception):
    """An operation that failed. The text says what, where, and what to do next.

    As `OSError` does for an errno, `CommandError(code, text)` gives the subclass for that code. So an error
    keeps its type when it comes from a supervisor or from a node's exit.
    """

    def __init__(self, exit_code: Exit, text: str) -> None:
        super().__init__(text)
        self.exit_code = exit_code
        if type(self) is CommandError:
            self.__class__ = _BY_EXIT.get(exit_code, CommandError)

    def encode(self) -> dict[str, Any]:
        """Return the error as the payload of a refused control request."""
        return {"exit": int(self.exit_code), "text": str(self)}

    @classmethod
    def decode(cls, payload: object) -> CommandError:
        """Rebuild an error that a supervisor sent. Never raises."""
        if not isinstance(payload, Mapping):
            return cls(Exit.FAILED, str(payload))
        if payload.get("unsupported"):
            return UnsupportedFaultError(str(payload.get("text")))
        code = payload.get("exit")
        members = {int(member): member for member in Exit}
        known = members.get(code, Exit.FAILED) if type(code) is int else Exit.FAILED
        return cls(known, str(payload.get("text")))


class _TypedError(CommandError):
    """An error whose class decides the exit code."""

    def __init__(self, text: str) -> None:
        super().__init__(self.exit_code, text)


class OperationFailedError(_TypedError):
    """The operation was tried and failed, or what it checked does not hold."""

    exit_code = Exit.FAILED


class UsageError(_TypedError):
    """An argument, a setting or a file that the caller gave is wrong."""

    exit_code = Exit.USAGE


class UnsupportedFaultError(UsageError):
    """This kind of node cannot have the fault; for example, a real server's disk cannot be broken."""

    @override
    def encode(self) -> dict[str, Any]:
        """See `CommandError`. The exit code alone would lose the type."""
        return super().encode() | {"unsupported": True}


class InconclusiveError(_TypedError):
    """There is not enough evidence for an answer; for example, nothing was recorded."""

    exit_code = Exit.UNKNOWN


class UnfitEnvironmentError(_TypedError):
    """The machine or the installation cannot do this: a port is in use, or a process does not answer."""

    exit_code = Exit.UNFIT


class MissingExtraError(UnfitEnvironmentError):
    """An optional dependency is not installed. The text has the command that installs it."""


class NoClusterError(_TypedError):
    """There is no such cluster, or it has ended."""

    exit_code = Exit.NO_CLUSTER


class UnavailableError(_TypedError):
    """Too few nodes are available for the operation, or would be after it."""

    exit_code = Exit.NO_QUORUM


class WaitTimeoutError(_TypedError):
    """A condition did not hold in time. This says nothing about the quorum."""

    exit_code = Exit.NO_QUORUM


_BY_EXIT: Final[Mapping[Exit, type[CommandError]]] = {
    Exit.FAILED: OperationFailedError,
    Exit.USAGE: UsageError,
    Exit.UNKNOWN: InconclusiveError,
    Exit.UNFIT: UnfitEnvironmentError,
    Exit.NO_CLUSTER: NoClusterError,
    Exit.NO_QUORUM: UnavailableError,
}

_OF_NODE: Final[Mapping[int, Exit]] = {
    NodeExit.CLEAN: Exit.HELD,
    NodeExit.USAGE: Exit.USAGE,
    NodeExit.CORRUPT_LOG: Exit.FAILED,
    NodeExit.HOST_LOST: Exit.UNFIT,
    NodeExit.GUEST_FAILED: Exit.FAILED,
    NodeExit.DECLARED_EXIT: Exit.FAILED,
    NodeExit.CALL_REFUSED: Exit.UNKNOWN,
    NodeExit.DATA_DIR_UNUSABLE: Exit.UNFIT,
    NodeExit.POISONED_LOG: Exit.FAILED,
    NodeExit.IN_USE: Exit.UNFIT,
    NodeExit.OTHER_FORMAT: Exit.UNFIT,
    NodeExit.FOREIGN_IDENTITY: Exit.USAGE,
}


def exit_of_node(code: int | None) -> Exit:
    """Convert a node's exit code to that of a verb. A signal (None) or an unknown code gives `UNFIT`."""
    return Exit.UNFIT if code is None else _OF_NODE.get(code, Exit.UNFIT)


def is_of_output(error: OSError) -> bool:
    """Tell whether the error came from printing: from `click.echo` itself."""
    last = traceback.extract_tb(error.__traceback__)[-1]
    return last.name == "echo" and last.filename.split(os.sep)[-2:-1] == ["click"]
