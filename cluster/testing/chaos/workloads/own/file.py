"""Runs a workload's file, and reports each of its mistakes with the file's name and a line."""

import inspect
import json
import sys
import traceback
from annotationlib import Format
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import TextError, printable, read_text
from cluster.common.text.suggestions import did_you_mean
from cluster.testing.check.budget import OutOfBudgetError
from cluster.testing.check.formats.values import freeze

MANUAL: Final = "see docs/how-to/own-workload.md"
FILE_BYTES_MAX: Final = 1 << 20
_MODULE: Final = "raftdeck_workload"
_FUNCTIONS: Final = {"requests": "client", "final": "client", "judge": "operations"}
"""The functions that a file may define, each with its parameter."""
_PARTS: Final = ("requests", "final", "judge", "Model", "independent", "read_only_types")


class WorkloadFileError(UsageError):
    """A mistake in a workload's file. It says nothing about the system under test."""


@dataclass(frozen=True, slots=True)
class WorkloadFile:
    """A file that has compiled."""

    path: str
    code: CodeType

    def mistake(self, line: int | None, text: str) -> WorkloadFileError:
        """Return the error for a mistake in a line, or in the file as a whole."""
        return _mistake(self.path, line, text)

    def line_of(self, function: object) -> int | None:
        """Return the line in which a function of this file begins; None for anything else."""
        code = getattr(function, "__code__", None)
        return code.co_firstlineno if code and code.co_filename == self.path else None

    @contextmanager
    def running(self, what: str, line: int | None = None) -> Iterator[None]:
        """Turn what the file's code raises into a `WorkloadFileError`, with its innermost line in the file."""
        try:
            yield
        except OutOfBudgetError, WorkloadFileError:
            raise
        except (Exception, SystemExit) as error:
            frames = traceback.walk_tb(error.__traceback__)
            lines = [number for frame, number in frames if frame.f_code.co_filename == self.path]
            told = f"{type(error).__name__}: {error!s:.300}".removesuffix(": ")
            raise self.mistake(lines[-1] if lines else line, f"{what} raised {told}") from error

    def as_json(self, value: object, line: int | None, what: str) -> Any:
        """Return a value as it arrives after a way through JSON. Raises `WorkloadFileError`."""
        try:
            copy = json.loads(json.dumps(value, allow_nan=False, ensure_ascii=False).encode())
            freeze(copy)
        except (TypeError, ValueError, RecursionError) as error:
            why = "it has too many levels" if isinstance(error, RecursionError) else error
            raise self.mistake(line, f"{what} is not JSON: {why}") from None
        return copy

    def parts(self) -> Parts:
        """Run the file anew, so that no global variable outlives a run. Raises `WorkloadFileError`."""
        module = sys.modules[_MODULE] = ModuleType(_MODULE)  # dataclasses look their module up
        names = vars(module)
        names |= {"__file__": self.path, "print": partial(print, file=sys.stderr)}  # stdout is data
        with self.running("the file"):
            exec(self.code, names)  # noqa: S102 - the user has named this file to be run
        self._check(names)
        types = names.get("read_only_types", ())
        if not isinstance(types, list | tuple | set) or not all(type(x) is str for x in types):
            text = 'read_only_types must be a list of types, such as ["peek"]'
            raise _mistake(self.path, None, text)
        return Parts(*map(names.get, _PARTS))  # type: ignore[arg-type]  # checked above

    def _check(self, names: dict[str, Any]) -> None:
        own = [name for name, x in names.items() if getattr(x, "__module__", "") == _MODULE]
        if "requests" not in names:
            text = f"there is no function requests(client){_misspelt('requests', own)}"
            raise self.mistake(None, f"{text}; it yields what to send; {MANUAL}")
        if "judge" not in names and "Model" not in names:
            near = _misspelt("judge", own) or _misspelt("Model", own)
            text = f"there is no class Model and no function judge(operations){near}"
            raise self.mistake(None, f"{text}; one of them must check the answers; {MANUAL}")
        for name in _FUNCTIONS:
            if name in names:
                self._check_function(name, names[name])
        if "Model" in names and not inspect.isclass(names["Model"]):
            raise self.mistake(self.line_of(names["Model"]), f"Model must be a class; {MANUAL}")
        if "independent" in names and not isinstance(names["independent"], str):
            raise self.mistake(None, 'independent must be the name of a field, such as "key"')

    def _check_function(self, name: str, function: Any) -> None:
        line, head = self.line_of(function), f"def {name}({_FUNCTIONS[name]})"
        try:
            inspect.signature(function, annotation_format=Format.STRING).bind(None)
        except TypeError, ValueError:
            text = f"{name} must be a function with one parameter: {head}"
            raise self.mistake(line, text) from None
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            raise self.mistake(line, f"{name} must not be async: {head}")
        if name != "judge" and not inspect.isgeneratorfunction(function):
            text = f'{name} must yield its requests, as in: yield {{"type": "read"}}'
            raise self.mistake(line, text)


@dataclass(frozen=True, slots=True)
class Parts:
    """What one execution of a file has defined."""

    requests: Callable[[Any], Any]
    final: Callable[[Any], Any] | None
    judge: Callable[[Any], Any] | None
    model: type | None
    independent: str | None
    """The field of a request that names its object. Each object has a `Model` of its own."""
    read_only_types: Collection[str] | None
    """The types of request that change nothing."""


def read_workload(path: str) -> WorkloadFile:
    """Read and compile a file. Raises `WorkloadFileError`."""
    file = Path(path)
    try:
        if not file.is_file():
            raise _mistake(path, None, "no such file; a workload is a name, or a Python file")
        source = read_text(file, limit=FILE_BYTES_MAX)
    except TextError as error:
        raise _mistake(path, None, error.reason) from None
    except OSError as error:
        raise _mistake(path, None, f"cannot be read: {error.strerror}") from None
    return _compiled(path, source)


@lru_cache(maxsize=8)
def _compiled(path: str, source: str) -> WorkloadFile:
    try:
        return WorkloadFile(path, compile(source, path, "exec", dont_inherit=True))
    except SyntaxError as error:
        raise _mistake(path, error.lineno, f"{type(error).__name__}: {error.msg}") from None
    except RecursionError, MemoryError:
        raise _mistake(path, None, "an expression is nested too deeply; split it") from None
    except ValueError as error:
        raise _mistake(path, None, f"this is not Python source: {error}") from None


def _misspelt(wanted: str, names: list[str]) -> str:
    near = [name for name in names if did_you_mean(name, [wanted])]
    return f" (rename {near[0]}?)" if near else ""


def _mistake(path: str, line: int | None, text: str) -> WorkloadFileError:
    return WorkloadFileError(printable(f"{path}:{line}: {text}" if line else f"{path}: {text}"))
