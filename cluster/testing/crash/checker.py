"""Runs the user's setup and check, which are lines of the shell or functions.

A function's result of 0, or an empty one, passes if the function also returns it for the undamaged files. Its integers
are then exit codes, unless it runs no process and returns another number for the final state. A coroutine, a generator
or an array of truth values raises TypeError.
"""

import inspect
import resource
import shlex
import signal
import subprocess
import traceback
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial, wraps
from pathlib import Path
from types import CodeType
from typing import Any, Final, NamedTuple

from cluster.common.arguments import check_finished
from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.chaos.command.judges import describe
from cluster.testing.chaos.command.orders import Ending
from cluster.testing.crash.plan import NO_START_EXIT, BoundCheck, Setup
from cluster.testing.crash.rule import DIFFERENT, Rule, shown
from cluster.testing.crash.scratch import HOME_VARIABLE, Scratch, last_lines
from wal.common.system.clock import monotonic

ELSEWHERE: Final = (
    "Commands run in a scratch directory. To use a file of your own, copy it:"
    f" --setup 'cp \"${HOME_VARIABLE}/FILE\" .'"
)

_SHELL_ADVICE: Final[dict[int | None, str]] = {
    126: "The shell could not run a command. Make a script executable with: chmod +x FILE",
    127: "The shell did not find a command. Name a script with ./ before it, as in ./verify.sh",
}


class Answer(StrEnum):
    """What a check says about a state."""

    PASSED = "passed"
    LOST = "lost"
    NO_START = "does not start"
    HANGS = "hangs"


class Checked(NamedTuple):
    """One run of the check. `ending` completes a sentence that begins with "the check"."""

    answer: Answer
    ending: str
    lines: list[str]
    seconds: float
    advice: str = ""
    """What to do if the shell could not start the command."""


def set_up(setup: Setup | None, scratch: Scratch, limit_s: float) -> None:
    """Fill the directory. Raises `UsageError` if a line fails; the error of a function passes through."""
    if isinstance(setup, str):
        ending, lines = scratch.run(scratch.scripts.in_line(setup), b"", limit_s)
        if ending.code or ending.problem:
            advice = f"{_advice(ending.code, scratch)}\n{ELSEWHERE}".lstrip()
            raise UsageError(explained(f"the setup {describe(ending)}", lines, advice))
    elif setup is not None:
        check_finished("setup", setup(scratch.directory))


def _advice(code: int | None, scratch: Scratch) -> str:
    """Return what to do if a line has failed. A flaw of a script explains more than the shell's exit code."""
    flaws = [flaw.text for flaw in scratch.scripts.flaws.values()]
    return "\n".join(flaws) or _SHELL_ADVICE.get(code, "")


def explained(problem: str, output: list[str], advice: str) -> str:
    """Return the text of an error with the output of a command."""
    return "\n".join([problem, *(f"  | {line}" for line in output), advice])


def reading_exit_codes(check: Callable[..., object]) -> Callable[..., object]:
    """Return a check that learns from its first two results, which are for the undamaged start and end.

    If both are 0, or the first is and the check runs a process, its integers are exit codes. A check that reports by
    raising may also return what it has read. So an empty value passes if it is one of these results.
    """
    calls, has_codes = 0, False
    usual: set[type] = set()

    @wraps(check)
    def read(*arguments: object, **options: object) -> object:
        nonlocal calls, has_codes
        calls += 1
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        result = check(*arguments, **options)
        is_empty = _is_empty(result)
        if calls <= 2 and is_empty:
            usual.add(type(result))
        if calls == 1:
            has_codes = int in usual
        elif calls == 2 and type(result) is int and result:
            has_codes &= children != resource.getrusage(resource.RUSAGE_CHILDREN)
        if has_codes and type(result) is int:
            return subprocess.CompletedProcess((), result)
        return None if is_empty and type(result) in usual else result

    return read


def _is_empty(result: object) -> bool:
    is_data = type(result) in (int, float) or isinstance(result, Sequence | Mapping | set)
    return is_data and not result


def _is_array_of_data(result: Any) -> bool:
    """Tell whether an array or a table, as of NumPy or pandas, holds more than the truth values of a comparison."""
    if hasattr(result, "columns"):
        kinds = getattr(result, "dtypes", [])
    else:
        kinds = [getattr(result, "dtype", bool)]
    return any("bool" not in str(kind).lower() for kind in kinds)


def _meaning(result: object) -> tuple[Answer, str]:
    """Only None and true values pass. Raises TypeError for a result that is no answer."""
    check_finished("check", result)
    if isinstance(result, subprocess.CompletedProcess) and result.returncode:
        answer = Answer.NO_START if result.returncode == NO_START_EXIT else Answer.LOST
        return answer, f"returned a process that {describe(Ending(0, result.returncode))}"
    try:
        if result is None or result:
            return Answer.PASSED, "returned"
    except (TypeError, ValueError) as error:  # an array
        if _is_array_of_data(result):
            return Answer.PASSED, "returned"
        raise TypeError(f"check: its result is neither true nor false: {error}") from None
    return Answer.LOST, f"returned {printable(repr(result)):.60}"


def _signal_handlers() -> set[CodeType]:
    """Return the code of each signal handler that is written in Python."""
    codes = set()
    for handler in filter(callable, map(signal.getsignal, signal.valid_signals())):
        function = handler.func if isinstance(handler, partial) else handler
        function = function if inspect.isroutine(function) else type(function).__call__
        if code := getattr(function, "__code__", None):
            codes.add(code)
    return codes


class Checker:
    """Runs the check on whatever the scratch directory holds."""

    def __init__(self, check: BoundCheck, scratch: Scratch) -> None:
        """Call it after the setup, whose files the check may name."""
        self._check = scratch.scripts.in_line(check) if isinstance(check, str) else check
        self._scratch = scratch
        self._handlers = _signal_handlers()

    @property
    def line(self) -> str | None:
        """The line of the shell, as it runs; None for a function."""
        return self._check if isinstance(self._check, str) else None

    def run(self, printed: bytes, limit_s: float) -> Checked:
        """Run the check. The time limit cannot end a function."""
        began = monotonic()
        if isinstance(self._check, str):
            ending, lines = self._scratch.run(self._check, printed, limit_s)
            answers: dict[int | None, Answer] = {0: Answer.PASSED, NO_START_EXIT: Answer.NO_START}
            answer, text = answers.get(ending.code, Answer.LOST), describe(ending)
            if ending.problem:
                answer, text = Answer.HANGS, f"did not end within {limit_s:.3g} s"
            advice = _advice(ending.code, self._scratch)
            return Checked(answer, text, lines, monotonic() - began, advice)
        if isinstance(self._check, Rule):
            lines = list(shown(self._check.damage_after_cut(self._scratch.directory)))
            answer = Answer.LOST if lines else Answer.PASSED
            text = "of the default rule failed" if lines else "of the default rule passed"
            return Checked(answer, text, lines, monotonic() - began, DIFFERENT)
        lines, (alarm_s, _) = [], signal.getitimer(signal.ITIMER_REAL)
        try:
            result = self._check(self._scratch.directory, printed.decode(errors="replace"))
        except KeyboardInterrupt, MemoryError:
            raise
        except BaseException as error:  # `pytest.fail` raises no Exception
            if self._is_interruption(error, alarm_s):
                raise
            is_loss = isinstance(error, AssertionError | FileNotFoundError)
            answer = Answer.LOST if is_loss or not isinstance(error, Exception) else Answer.NO_START
            text = f"raised {type(error).__name__}"
            message = "".join(traceback.format_exception_only(error))
            lines = last_lines("\n".join(message.splitlines()[:3]).encode(errors="replace"))
        else:
            answer, text = _meaning(result)
        return Checked(answer, text, lines, monotonic() - began)

    def _is_interruption(self, error: BaseException, alarm_s: float) -> bool:
        """Tell whether a signal handler of the caller has raised it. pytest-timeout's handler calls `pytest.fail`.

        Without an alarm from before the check, an ordinary exception comes from the check's own time limit.
        """
        frames = traceback.walk_tb(error.__traceback__)
        is_from_handler = any(frame.f_code in self._handlers for frame, _ in frames)
        return is_from_handler and (alarm_s > 0 or not isinstance(error, Exception))

    def save(self, script: Path) -> bool:
        """Write a script that checks a copy of the `directory` beside it. False for a function."""
        if not isinstance(self._check, str):
            return False
        base, directory = (
            shlex.quote(str(x)) for x in (self._scratch.base, self._scratch.directory)
        )
        variables = [f"{name}={shlex.quote(x)}" for name, x in self._scratch.variables().items()]
        script.write_text(
            "#!/bin/sh\n# Repeats the check on a copy of the directory, at the path that the program had.\n"
            f'here=$(cd "$(dirname "$0")" && pwd)\nbase={base}\nmkdir -m 700 "$base" || exit\n'
            """trap 'chmod -R u+rwx "$base"; rm -rf "$base"' EXIT\ntrap 'exit 130' INT TERM HUP\n"""
            f'cp -a "$here/directory" {directory} && cd {directory} || exit\n'
            f"export {' '.join(variables)}\n"
            f'/bin/sh -c {shlex.quote(self._check)} <"$here/printed"\n',
            encoding="utf-8",
            errors="surrogateescape",
        )
        script.chmod(0o700)
        return True
