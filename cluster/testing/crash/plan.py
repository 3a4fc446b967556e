"""What a crash test runs, and its limits."""

import inspect
import os
from annotationlib import Format
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePath
from typing import Final, Literal, get_args

from cluster.common.arguments import check_has, check_seconds, check_type
from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.external.tracer.outcomes import Model

TIME_LIMIT_S: Final = 120.0
NO_START_EXIT: Final = 10
"""The exit code with which a check says that the program does not start. Common tools use 1 and 2."""
EXIT_VARIABLE: Final = "RAFTDECK_EXIT_CODE"

Fault = Literal["powercut", "full", "error"]
FAULTS: Final[tuple[Fault, ...]] = get_args(Fault)
Setup = str | Callable[[Path], object]
"""A line of the shell, or a function that gets the directory."""
BoundCheck = str | Callable[[Path, str], object]
Check = BoundCheck | Callable[[Path, str, int | None], object]
"""A line of the shell, or a function that gets the directory, what the program had printed, and perhaps `exit_code`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything about a crash test except its seed."""

    command: Sequence[str]
    check: Check | None = None
    """Without one, `rule` judges."""
    setup: Setup | None = None
    faults: tuple[Fault, ...] = ("powercut",)
    model: Model = "strict"
    """With "ext4", states that only the strict model allows are left out."""
    limit_s: float = TIME_LIMIT_S
    stdin: int | None = None
    """A descriptor for the program to read. Without one, its input is empty."""
    disposable: tuple[str, ...] = ()
    """Glob patterns for the files and directories that may be lost."""

    def is_disposable(self, path: str) -> bool:
        """Tell whether the user has declared that a file may be lost. Its path is absolute outside the directory."""
        return any(
            place.full_match(pattern)
            for pattern in self.disposable
            for place in (PurePath(path), *PurePath(path).parents)
        )

    @property
    def name(self) -> str:
        """The name of the test: that of the program, or of an interpreter's script."""
        script = [word for word in self.command[1:2] if word.endswith((".py", ".sh", ".js"))]
        return printable(Path([*script, *self.command][0]).name)

    def arguments(self, seed: int) -> list[str] | None:
        """Return the words after `raftdeck crash-test` that repeat it; None if it has functions."""
        if callable(self.check) or callable(self.setup):
            return None
        words = ["--seed", str(seed), "--time-limit", f"{self.limit_s:g}"]
        words += ["--check", self.check] if self.check else []
        words += ["--setup", self.setup] if self.setup else []
        words += [word for pattern in self.disposable for word in ("--disposable", pattern)]
        words += ["--model", self.model]
        words += [word for fault in self.faults for word in ("--fault", fault)]
        return [*words, "--", *self.command]


def plan_of(
    command: str | Sequence[str | os.PathLike[str]],
    check: Check | None,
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
        if not isinstance(step, str | None):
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


def faults_of(names: str | Sequence[str]) -> tuple[Fault, ...]:
    """Return each named fault once, in the order of `FAULTS`. Commas separate names. Raises TypeError and `UsageError`."""
    check_type("faults", names, Sequence, "a str, or a list of them")
    chosen = list[str]()
    for text in [names] if isinstance(names, str) else names:
        check_type("faults", text, str, "names that are str")
        chosen += [name.strip() for name in text.split(",")]
    if wrong := [name for name in chosen or [""] if name not in FAULTS]:
        raise UsageError(f"unknown fault {wrong[0]!r}; choose from powercut, full and error")
    return tuple(fault for fault in FAULTS if fault in chosen)


def patterns_of(patterns: str | Sequence[str]) -> tuple[str, ...]:
    """Return `Plan.disposable`. Raises TypeError and `UsageError`."""
    check_type("disposable", patterns, Sequence, "a str, or a list of them")
    chosen = (patterns,) if isinstance(patterns, str) else tuple(patterns)
    for pattern in chosen:
        check_type("disposable", pattern, str, "patterns that are str")
        parts = PurePath(pattern).parts
        if not parts or ".." in parts:
            raise UsageError(
                f"the pattern {pattern!r} of --disposable names no file; give a path inside the"
                " scratch directory, as in '*.log', or an absolute one"
            )
    return chosen


def with_exit_code(check: Check, code: int | None) -> BoundCheck:
    """Return a check that knows how the program has ended; None: it has not. A signal counts as in the shell."""
    code = 128 - code if code and code < 0 else code
    if isinstance(check, str):
        return check if code is None else f"export {EXIT_VARIABLE}={code}; {check}"
    function: Callable[..., object] = check
    try:
        signature = inspect.signature(function, annotation_format=Format.STRING)
        is_wanted = "exit_code" in signature.parameters
    except ValueError:  # a built-in function
        is_wanted = False
    return partial(function, exit_code=code) if is_wanted else function


def describe(step: Setup | Check | None) -> str:
    """Return a setup or a check for people to read."""
    if step is None or isinstance(step, str):
        return printable(step or "", keep="\n")
    return f"{getattr(step, '__name__', type(step).__name__)}()"
