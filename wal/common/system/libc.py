"""Finds functions of the C library that Python does not offer."""

import ctypes
import errno
import os
from collections.abc import Callable
from functools import cache


@cache
def find(name: str) -> Callable[..., int] | None:
    """Return a function that returns an `int`; None if this system lacks it."""
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


def call(name: str, *arguments: object) -> None:
    """Call the C library's function `name`, which must return 0 on success.

    Raises OSError with the function's errno if it fails, or with ENOSYS if this system lacks the function.
    """
    function = find(name)
    if function is None:
        number = errno.ENOSYS
    elif function(*arguments) != 0:
        number = ctypes.get_errno()
    else:
        return
    raise OSError(number, f"{name}: {os.strerror(number)}")
