"""What the writers of `wal` do when the interpreter exits.

Their threads are daemons, so that a log which was never closed does not keep a program alive. After the `atexit`
functions, Python stops such threads wherever they are, even while they hold a lock. Only then does it run the
`__del__` methods and close the unfinished generators, which may still use a log.

So an `atexit` function gives the threads a moment to finish their work. Once `sys.is_finalizing()`, nothing waits
for a thread or a lock: the caller performs the writes itself. If a thread was stopped in the middle of its work, the
writer fails instead, and the files are as after `kill -9`.
"""

import atexit
import os
import time
from typing import Final, Protocol
from weakref import WeakSet

from wal.common.system.clock import monotonic

SETTLE_S: Final = 2.0
"""The longest wait for the threads. A later write of the caller itself waits for the disk without a limit."""
_POLL_S: Final = 0.002
STOPPED: Final = "Python is exiting, and has stopped a thread in the middle of a write"


class Writer(Protocol):
    """Anything that writes on a thread of its own."""

    def is_settled(self) -> bool:
        """Tell whether the thread has nothing to do until the next call."""


_writers: Final[WeakSet[Writer]] = WeakSet()


def settle_at_exit(writer: Writer) -> None:
    """Let a writer finish its work before Python stops its thread."""
    _writers.add(writer)


def _settle() -> None:
    """Wait until all writers are idle, for at most `SETTLE_S` in total."""
    deadline = monotonic() + SETTLE_S
    for writer in list(_writers):
        while not writer.is_settled() and monotonic() < deadline:
            time.sleep(_POLL_S)


atexit.register(_settle)
os.register_at_fork(after_in_child=_writers.clear)
