"""Tells an error of the adapter from one of the program, before the program can catch it or die of it.

The adapter raises what the standard library would raise for a wrong argument. Any other exception that begins in the
adapter or in gevent is the adapter's own, and so is every exception that begins in its core.
"""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable
from os import _exit, write
from typing import Any, Final, NoReturn, TypeVar, cast

ADAPTER_ERROR: Final = (
    "\nraftdeck: the adapter failed: "  # see cluster/external/maelstrom/program.py
)
_HERE: Final = os.path.dirname(__file__) + os.sep
_CORE: Final = (f"{_HERE}scheduler.py", f"{_HERE}lockstep.py")
_LIBRARY: Final = (os.path.dirname(os.__file__) + os.sep, "<frozen")
_OF_ARGUMENTS: Final = (TypeError, ValueError, OverflowError, OSError, KeyError, ImportError)
_F = TypeVar("_F", bound=Callable[..., Any])


def fail(what: str) -> NoReturn:
    """End the process, and leave the run without a verdict."""
    write(2, f"{ADAPTER_ERROR}{what}\n".encode(errors="replace"))
    _exit(1)


def fail_with(error: BaseException) -> NoReturn:
    """Do so because of an exception."""
    calls = traceback.format_tb(error.__traceback__)[-3:]
    fail(f"{type(error).__name__}: {error}\n{''.join(calls)}")


def _files(error: BaseException) -> list[str]:
    """Return the files of its calls, the innermost first."""
    calls = traceback.walk_tb(error.__traceback__)
    return [frame.f_code.co_filename for frame, _ in calls][::-1]


def _is_library(path: str) -> bool:
    return path.startswith(_LIBRARY) and "-packages/" not in path


def _is_gevent(path: str) -> bool:
    return "-packages/gevent/" in path or path.startswith("src/gevent/")


def _is_ours(path: str) -> bool:
    return path.startswith(_HERE) or _is_gevent(path)


def _can_be_ours(error: BaseException) -> bool:
    """The program can use up the stack or the memory, and any call may then be the last."""
    return isinstance(error, Exception) and not isinstance(error, (RecursionError, MemoryError))


def check(error: BaseException) -> None:
    """End the process if an exception that is about to reach the program is the adapter's own."""
    files = [path for path in _files(error) if path != __file__]
    if not files or not _can_be_ours(error):
        return
    if next((path for path in files if not _is_library(path)), "") in _CORE:
        fail_with(error)
    kind, path = type(error), files[0]
    is_usual = isinstance(error, _OF_ARGUMENTS) or kind is RuntimeError
    is_usual |= kind.__module__ in ("queue", "_queue")
    is_usual |= kind is AttributeError and path.endswith("gevent/local.py")
    if _is_ours(path) and not is_usual:
        fail_with(error)


def check_unhandled(error: BaseException) -> None:
    """The same for an exception that has ended a scheduled call. No wrong argument explains that."""
    origin = next((path for path in _files(error) if not _is_library(path)), __file__)
    if _can_be_ours(error) and _is_ours(origin):
        fail_with(error)


def guarded(function: _F) -> _F:
    """Return a function that checks each exception of the given one."""

    def call(*args: Any, **more: Any) -> Any:
        try:
            return function(*args, **more)
        except Exception as error:
            check(error)
            raise

    return cast("_F", call)


def guard_gevent(gevent: Any) -> None:
    """Check the errors that gevent would only print, or throw into the main thread."""
    handle = gevent.hub.Hub.handle_error

    def handle_error(hub: Any, context: Any, kind: Any, error: Any, calls: Any) -> None:
        if isinstance(error, BaseException):
            (check if isinstance(context, gevent.Greenlet) else check_unhandled)(error)
        handle(hub, context, kind, error, calls)

    gevent.hub.Hub.handle_error = handle_error
