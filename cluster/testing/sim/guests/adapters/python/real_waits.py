"""Reports a wait on real time in native code, during which the other threads would have gone on.

Such a wait can end in a timeout that no real run has, so a later failure proves nothing.
"""

from __future__ import annotations

import contextlib
import signal
import sys
from os import write
from typing import Any, Final

from .refusals import location
from .threads import has_other_threads

_WAITED: Final = "\nraftdeck: waited on real time:\n{}raftdeck: other threads could not run.\n"  # see processes.py
_POINTERS_BEFORE_SLEEP: Final = 12
"""In SQLite's `struct sqlite3_vfs`, between its three integers and `xSleep`."""
_once: dict[str, object] = {}


def watch_real_waits() -> None:
    """SQLite tells of each wait, however short. The simulator finds the long ones of other code, and sends a signal."""

    def audit(event: str, _: object) -> None:
        if event == "sqlite3.connect" and "sleep" not in _once:
            _once["sleep"] = None
            with contextlib.suppress(ImportError, OSError, AttributeError):  # its names are hidden
                _once["sleep"] = _watch_sqlite()

    signal.signal(signal.SIGVTALRM, _report)
    sys.addaudithook(audit)


def _report(*_: object) -> None:
    if "report" not in _once and has_other_threads():
        _once["report"] = write(2, _WAITED.format(location()).encode(errors="replace"))


def _watch_sqlite() -> object:
    """Wrap the function with which SQLite sleeps until a lock is free. The result must stay alive."""
    import ctypes

    sleep_type = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)

    class Vfs(ctypes.Structure):
        _fields_ = (
            ("sizes", ctypes.c_int * 3),
            ("others", ctypes.c_void_p * _POINTERS_BEFORE_SLEEP),
            ("sleep", ctypes.c_void_p),
        )

    def sleep(vfs: int, microseconds: int) -> Any:
        _report()
        return real(vfs, microseconds)

    path = getattr(sys.modules.get("_sqlite3"), "__file__", None)
    find = ctypes.CDLL(path).sqlite3_vfs_find  # noqa: TID251 - this is not the C library
    find.restype = ctypes.POINTER(Vfs)
    if not (default := find(None)):
        return None
    real, ours = sleep_type(default.contents.sleep), sleep_type(sleep)
    default.contents.sleep = ctypes.cast(ours, ctypes.c_void_p)
    return ours
