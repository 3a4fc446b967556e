"""CRC-32C (Castagnoli), with a fast implementation if one is installed.

crcmod is the reference. At first use, a faster implementation is compared with it on a short vector, and used
only if both agree. Measured on an AMD EPYC at 64 KiB: `crc32c` 24 GB/s, crcmod's C extension 0.45 GB/s.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Final

import crcmod.predefined

Buffer = bytes | bytearray | memoryview
Checksum = Callable[[Buffer, int], int]

_reference_function = crcmod.predefined.mkPredefinedCrcFun("crc-32c")

_VECTOR: Final = bytes(range(256)) + b"123456789" * 7
"""Longer than the unrolled block of every implementation, and with every byte value."""
_CHECK: Final = 0xE3069283
"""CRC-32C of b"123456789" (RFC 3720, appendix B.4)."""


def reference(data: Buffer, value: int = 0) -> int:
    """Return the CRC-32C of `data`, continuing from `value`, computed by crcmod. It is the reference."""
    result: int = _reference_function(bytes(data), value)
    return result


def agrees_with_reference(candidate: Checksum) -> bool:
    """Tell whether `candidate` equals crcmod on the test data, in one call and in several."""
    view = memoryview(_VECTOR)
    first_part = candidate(bytearray(view[:100]), 0)
    in_two_calls = candidate(view[100:], first_part)
    in_one_call = candidate(_VECTOR, 0)
    # The published check value of CRC-32C.
    if candidate(b"123456789", 0) != _CHECK:
        return False
    return in_one_call == in_two_calls == reference(_VECTOR)


def _from_crc32c() -> Checksum:
    """Return the function of the package `crc32c`. Raises ImportError."""
    function: Checksum = import_module("crc32c").crc32c
    return function


def _from_google() -> Checksum:
    """Return the function of the package `google-crc32c`, adapted to any buffer. Raises ImportError."""
    extend = import_module("google_crc32c").extend

    def google(data: Buffer, value: int = 0) -> int:
        result: int = extend(value, bytes(data))
        return result

    return google


_CANDIDATES: Final = {"crc32c": _from_crc32c, "google-crc32c": _from_google}


def choose() -> tuple[str, Checksum]:
    """Return the name and function of the first fast implementation that is installed and agrees with crcmod.

    If there is none, return crcmod itself.
    """
    for name, load in _CANDIDATES.items():
        try:
            candidate = load()
        except ImportError:
            continue
        if agrees_with_reference(candidate):
            return name, candidate
    return "crcmod", reference


def load() -> None:
    """Choose the implementation, unless one is chosen already.

    This is not done at import time, because importing `crc32c` takes 30 ms, and many short commands need no
    checksum. A server calls this before it forks or serves.
    """
    global _active_name, _active_function
    if not _active_name:
        _active_name, _active_function = choose()


def _at_first_use(data: Buffer, value: int) -> int:
    """Choose the implementation, and compute the first CRC with it. Later calls go to it directly."""
    return function()(data, value)


_active_name = ""
_active_function: Checksum = _at_first_use


def crc32c(data: Buffer, value: int = 0) -> int:
    """Return the CRC-32C of `data`, continuing from `value` (0 to start)."""
    return _active_function(data, value)


def function() -> Checksum:
    """Return the chosen implementation, which saves a call in hot loops. It needs both arguments."""
    load()
    return _active_function


def active() -> str:
    """Name the implementation: `crc32c`, `google-crc32c` or `crcmod`."""
    load()
    return _active_name


@contextmanager
def only_reference() -> Iterator[None]:
    """Compute every CRC of this process with crcmod in this block (`wal verify --reference`)."""
    global _active_name, _active_function
    before = _active_name, _active_function
    _active_name, _active_function = "crcmod", reference
    try:
        yield
    finally:
        _active_name, _active_function = before
