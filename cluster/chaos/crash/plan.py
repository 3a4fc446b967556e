"""What a crash test runs, and its limits."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, get_args

from cluster.system.arguments import check_has, check_seconds, check_type
from cluster.system.exits import UsageError
from cluster.system.text import printable
from node.disk.outcomes import Model

TIME_LIMIT_S: Final = 120.0
NO_START_EXIT: Final = 10
"""The exit code with which a check says that the program does not start. Common tools use 1 and 2."""

Setup = str | Callable[[Path], object]
"""A line of the shell, or a function that gets the directory."""
Check = str | Callable[[Path, str], object]
"""A line of the shell, or a function that gets the directory and what the program had printed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything about a crash test except its seed."""

    command: Sequence[str]
    check: Check
    setup: Setup | None = None
    model: Model = "strict"
    """With "ext4", states that only the strict model allows are left out."""
    limit_s: float = TIME_LIMIT_S
    stdin: int | None = None
    """A descriptor for the program to read. Without one, its input is empty."""

    @property
    def name(self) -> str:
        """The name of the test: that of the program, or of an interpreter's script."""
        script = [word for word in self.command[1:2] if word.endswith((".py", ".sh", ".js"))]
        return printable(Path([*script, *self.command][0]).name)

    def arguments(self, seed: int) -> list[str] | None:
        """Return the words after `raftdeck crash-test` that repeat it; None if it has functions."""
        if not isinstance(self.check, str) or callable(self.setup):
            return None
        words = ["--seed", str(seed), "--time-limit", f"{self.limit_s:g}", "--check", self.check]
        words += ["--setup", self.setup] if self.setup else []
        words += ["--model", self.model]
        return [*words, "--", *self.command]


def plan_of(
    command: str | Sequence[str | os.PathLike[str]],
    check: Check,
    setup: Setup | None,
    model: Model,
    time_limit_s: float,
) -> Plan:
    """Check the arguments of the call for Python. Raises TypeError and `UsageError`."""
    check_type("command", command, Sequence, "a list of words, or a line of the shell")
    words = ["sh", "-c", command] if isinstance(command, str) else list(command)
    for word in words:
        check_type("command", word, str | os.PathLike, "words that are str or paths")
    for name, step in (("check", check), ("setup", setup or "")):
        if not isinstance(step, str):
            check_has(name, step, "__call__", "a line of the shell, or a function")
    if inspect.iscoroutinefunction(check) or inspect.isgeneratorfunction(check):
        raise TypeError(
            "check: expected a plain function, because nothing would run this one's body"
        )
    check_seconds("time_limit_s", time_limit_s)
    if not time_limit_s > 0:
        raise UsageError(f"time_limit_s: expected more than 0, got {time_limit_s}")
    if model not in get_args(Model):
        raise UsageError(f"model: expected 'strict' or 'ext4', got {model!r}")
    texts = [os.fspath(word) for word in words]
    return Plan(command=texts, check=check, setup=setup, model=model, limit_s=float(time_limit_s))


def describe(step: Setup | Check | None) -> str:
    """Return a setup or a check for people to read."""
    if step is None or isinstance(step, str):
        return printable(step or "", keep="\n")
    return f"{getattr(step, '__name__', type(step).__name__)}()"
