"""A lock for `with` statements that a Ctrl-C cannot leave held.

Python 3.14 looks for signals between a built-in `__enter__` and the block that `__exit__` protects. It does not look
when an `__enter__` written in Python returns.
"""

from _thread import RLock
from typing import override


class Mutex(RLock):  # type: ignore[misc]  # CPython allows subclasses, and only this lock knows its owner
    """Not reentrant: a signal handler that enters it again gets a `RuntimeError`."""

    @override
    def __enter__(self) -> bool:  # type: ignore[override]  # `with` gives no arguments
        """Acquire the lock. If a signal handler raises right after that, release it again."""
        is_owned = self._is_owned  # type: ignore[attr-defined]  # `threading.Condition` uses it too
        if is_owned():
            raise RuntimeError("this thread already holds the lock")
        try:
            return self.acquire()
        except BaseException:
            # The signal may have come during the wait or after the acquisition. Only the owner tells which.
            if is_owned():
                self.release()
            raise
