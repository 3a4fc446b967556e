"""Checks of the arguments of public functions. They run in the caller's thread, before anything is sent.

Each accepts whatever can do the job, such as numpy's numbers or a wrapper around a client.
"""

from collections.abc import AsyncIterator, Awaitable, Coroutine, Generator
from typing import Any

from wal.arguments import wrong_type


def check_type(name: str, value: object, kind: Any, wanted: str) -> None:
    """Raise TypeError unless the value is an instance of `kind`, which `wanted` says in words."""
    if not isinstance(value, kind):
        raise wrong_type(name, wanted, value)


def check_has(name: str, value: object, attribute: str, wanted: str) -> None:
    """Raise TypeError unless the value has the attribute by which we know the `wanted` thing."""
    if not hasattr(value, attribute):
        raise wrong_type(name, wanted, value)


def check_number(name: str, value: object) -> None:
    """Raise TypeError unless the value is a number."""
    check_has(name, value, "__float__", "a number")


def check_seconds(name: str, value: object) -> None:
    """Raise TypeError unless the value is a number. The message names the unit."""
    check_has(name, value, "__float__", "a number of seconds")


def check_integer(name: str, value: object) -> None:
    """Raise TypeError unless the value is an integer."""
    check_has(name, value, "__index__", "an integer")


def check_function(name: str, value: object) -> None:
    """Raise TypeError unless the value can be called."""
    check_has(name, value, "__call__", "a function")


def check_finished(name: str, result: object) -> None:
    """Raise TypeError if a user's function has returned work that is still to do. Such an object is always true."""
    if isinstance(result, Coroutine):
        result.close()  # or Python warns that it was never awaited
    is_future = hasattr(
        type(result), "add_done_callback"
    )  # importing its class would slow each command
    if is_future or isinstance(result, (Awaitable, AsyncIterator, Generator, map, filter)):
        raise TypeError(
            f"{name}: expected a plain function that does its work before it returns,"
            f" but it returned an object of type {type(result).__name__}"
        )
