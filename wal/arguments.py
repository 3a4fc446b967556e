"""Checks the arguments of the log's public functions, before anything is queued or written."""

import math
import operator
import os
import sys
from collections.abc import Iterable
from threading import TIMEOUT_MAX
from typing import Any, SupportsFloat, SupportsIndex


def wrong_type(name: str, wanted: str, value: object) -> TypeError:
    """Return the error for an argument of the wrong type."""
    hint = "; call its encode()" if wanted == "bytes" and isinstance(value, str) else ""
    return TypeError(f"{name} must be {wanted}, not {type(value).__name__}{hint}")


def as_bytes(name: str, value: Any) -> bytes:
    """Return the content of any buffer as `bytes`. `name` is the argument's name, for the error message.

    Every type but `bytes` is copied, because its owner may change it, and its `len` may count items instead of
    bytes.
    """
    if isinstance(value, bytes):
        return value
    try:
        view = memoryview(value)
    except TypeError:
        raise wrong_type(name, "bytes", value) from None
    # The bytes of such an array are only the memory addresses of its objects.
    if view.format == "O":
        raise TypeError(f"{name} must be bytes, not an array of Python objects")
    return view.tobytes()


def as_stable(name: str, value: Any) -> bytes | memoryview:
    """Return the content of a buffer in a form that the caller cannot change afterwards.

    A contiguous view of a `bytes` object is immutable already, so it is not copied. Anything else goes to
    `as_bytes`.
    """
    is_view_of_bytes = type(value) is memoryview and type(value.obj) is bytes
    # Strides of (1,) mean one dimension of single bytes without gaps.
    if is_view_of_bytes and value.strides == (1,):
        view: memoryview = value
        return view[:]  # a new view, because the caller may release its own
    return as_bytes(name, value)


def as_bytes_list(name: str, values: Any) -> list[bytes]:
    """Return each buffer of an iterable as `bytes`. Raise TypeError for a single string or buffer."""
    # A list, the usual argument, skips these slower checks.
    if type(values) is not list:
        is_single_value = isinstance(values, str | bytes | bytearray | memoryview)
        is_iterable = isinstance(values, Iterable) or hasattr(values, "__getitem__")
        if is_single_value or not is_iterable:
            raise wrong_type(name, "a list of bytes", values)
    return [
        value if type(value) is bytes else as_bytes(f"each of the {name}", value)
        for value in values
    ]


def as_unsigned(name: str, value: Any, bits: int = 64) -> int:
    """Return an integer that fits an unsigned field."""
    try:
        number = operator.index(value)
    except TypeError:
        raise wrong_type(name, "an integer", value) from None
    if not 0 <= number < 1 << bits:
        raise ValueError(f"{name} must be between 0 and 2**{bits} - 1, not {number}") from None
    return number


def as_number(name: str, value: object) -> float:
    """Return a number of any type, such as NumPy's, as an int or float."""
    if isinstance(value, int | float):
        return value
    if not isinstance(value, SupportsFloat | SupportsIndex):
        raise wrong_type(name, "a number", value)
    return float(value)


def as_count(name: str, value: object) -> int:
    """Return a size or a count as an integer.

    The user may write it as a float, such as 1e6, which is rounded up. Infinity becomes `sys.maxsize`. An `int` is
    returned unchanged, even if it is negative, so the caller must check its range.
    """
    if isinstance(value, float) and value >= 0:
        return math.ceil(min(value, sys.maxsize))
    return value if isinstance(value, int) else as_unsigned(name, value)


def as_path(name: str, value: object) -> str:
    """Return a path as text, with a leading `~` expanded."""
    if not isinstance(value, str | os.PathLike):
        raise wrong_type(name, "a str or a Path", value)
    path = os.fsdecode(value)
    if not path:
        raise ValueError(f"{name} must not be empty")
    return expand_home(path)


def expand_home(path: str | os.PathLike[str]) -> str:
    """Replace a leading `~` or `~user` by the home directory.

    If the path exists literally, it is returned unchanged, because earlier releases did not expand it and stored
    their data in a directory named `~`.
    """
    text = os.fsdecode(path)
    return os.path.expanduser(text) if text.startswith("~") and not os.path.lexists(text) else text


def as_paths(paths: object) -> list[str]:
    """Return a list of paths as text. A single string is refused, because each letter would become a path."""
    if isinstance(paths, str | bytes) or not isinstance(paths, Iterable):
        raise wrong_type("paths", "a list of paths", paths)
    return [as_path("each of the paths", path) for path in paths]


def as_timeout(timeout_s: object) -> float:
    """Return a timeout in seconds that `Lock.acquire` accepts. None becomes the longest one."""
    if timeout_s is None:
        return TIMEOUT_MAX
    seconds = as_number("timeout_s", timeout_s)
    if not seconds >= 0:  # unlike `seconds < 0`, this also refuses NaN
        raise ValueError(f"timeout_s must be 0 or more, not {timeout_s}")
    return min(seconds, TIMEOUT_MAX)


def check_filesystem(fs: object) -> None:
    """Raise TypeError if `fs` is obviously not a file system, such as a path or the class itself."""
    if isinstance(fs, type) or not hasattr(fs, "open_read"):
        raise wrong_type("fs", "a file system such as OsFilesystem()", fs)
