"""Defers Ctrl-C, so that a campaign ends between two runs and can still report what it has found."""

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from ctypes import c_bool
from multiprocessing import RawValue
from typing import Final

_NOTICE: Final = b"\nstopping after the current run; press Ctrl-C again to quit at once\n"
_flags: Final[list[c_bool]] = []
"""One flag while Ctrl-C is deferred. It is in memory that the workers share."""


def is_interrupted() -> bool:
    """Tell whether no further run shall begin."""
    return any(_flags)


@contextlib.contextmanager
def deferred_interrupt() -> Iterator[None]:
    """Raise the first Ctrl-C only at the end of the outermost block, and a second one at once."""
    before = signal.getsignal(signal.SIGINT)
    if _flags or threading.current_thread() is not threading.main_thread() or not callable(before):
        yield
        return

    def defer(*_: object) -> None:
        flag.value = True
        signal.signal(signal.SIGINT, before)
        with contextlib.suppress(OSError):  # Ctrl-C also ends the reader of a pipe
            os.write(2, _NOTICE)

    _flags.append(flag := RawValue(c_bool))
    signal.signal(signal.SIGINT, defer)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
        _flags.pop()
    if flag.value:
        raise KeyboardInterrupt


def shared_flags() -> list[c_bool]:
    """Return what a worker passes to `follow_flags`."""
    return list(_flags)


def follow_flags(flags: list[c_bool]) -> None:
    """Leave a deferred Ctrl-C to the campaign's process. The terminal sends it to the workers too."""
    _flags[:] = flags
    if flags:
        signal.signal(signal.SIGINT, lambda *_: None)  # a user's program would inherit SIG_IGN
