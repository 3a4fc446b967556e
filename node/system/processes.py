"""Signals, awaits, limits and names processes. `node.system.orphans` ends them with their parents."""

import contextlib
import errno
import math
import os
import resource
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from wal.common.system.clock import monotonic

_ZOMBIE_CHECK_S_MIN: Final = 0.005
_ZOMBIE_CHECK_S_MAX: Final = 1.0


class Process:
    """A process that need not be our child. A later process with the same pid is never taken for it."""

    def __init__(self, pid: int) -> None:
        """Raises `ProcessLookupError` if there is no such process."""
        self.pid = pid
        try:
            self._process = psutil.Process(pid)
        except psutil.NoSuchProcess:
            raise _no_process() from None

    def signal(self, number: int) -> None:
        """Send a signal. Raises as `os.kill`."""
        # psutil compares the start time, so a later process with the same pid does not get the signal.
        if not self._process.is_running():
            raise _no_process()
        os.kill(self.pid, number)

    def command_line(self) -> str:
        """Return its arguments with spaces between them. Empty if it is ending, or hidden from us."""
        try:
            return " ".join(self._process.cmdline()).strip()
        except psutil.Error:
            return ""

    def has_ended(self) -> bool:
        """Tell whether all its threads have ended. Its parent may not have reaped it yet."""
        process = self._process
        try:
            # A process looks like a zombie as soon as its main thread has ended, even while other threads run.
            is_zombie = process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1
        except psutil.NoSuchProcess:
            return True
        # `is_running` is false if the pid belongs to a later process.
        return is_zombie or not process.is_running()

    def wait(self, timeout_s: float = math.inf) -> bool:
        """Wait until the process has ended, and return True; return False after the timeout.

        This may reap a child of ours, and drop its exit code. psutil's own wait would continue until the parent has
        reaped the process. So this waits in growing steps, and checks for a zombie between them.
        """
        began = monotonic()
        while not self.has_ended():
            waited_s = monotonic() - began
            if waited_s >= timeout_s:
                return False
            # Each step is a tenth of the time waited so far, so a zombie is noticed about 10 % late at most.
            step_s = min(max(_ZOMBIE_CHECK_S_MIN, waited_s / 10), _ZOMBIE_CHECK_S_MAX)
            with contextlib.suppress(psutil.TimeoutExpired):
                self._process.wait(min(step_s, timeout_s - waited_s))
        return True


def _no_process() -> ProcessLookupError:
    return ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))


def is_frozen(pid: int) -> bool:
    """Tell whether a signal or a debugger has stopped a process."""
    try:
        return psutil.Process(pid).status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
    except psutil.Error:
        return False


def set_soft_limit(pid: int, kind: int, soft: int | None = None) -> int:
    """Set a soft resource limit of a process, at most to its hard limit. Return the previous soft limit.

    `kind` is a constant of the module `resource`. With `soft` None, this only reads the limit.
    Raises OSError, also on a system that cannot limit another process.
    """
    if sys.platform == "linux" and hasattr(resource, "prlimit"):
        before, hard = resource.prlimit(pid, kind)
        if soft is not None:
            # A negative `soft` asks for no limit, which only an unlimited hard limit allows.
            is_possible = hard == resource.RLIM_INFINITY or 0 <= soft <= hard
            resource.prlimit(pid, kind, (soft if is_possible else hard, hard))
        return before
    raise OSError(errno.ENOSYS, "only Linux can limit another process")


def first_free_descriptor(pid: int) -> int:
    """Return the number that a process would get for its next file. Only on Linux; raises OSError."""
    taken = set(map(int, os.listdir(f"/proc/{pid}/fd")))
    return min(set(range(len(taken) + 1)) - taken)


def waits_for_stdin(pid: int) -> bool:
    """Tell whether a thread of a process sleeps in a read of stdin. Only Linux on x86-64 ever says so."""
    if sys.platform == "linux" and os.uname().machine == "x86_64":
        with contextlib.suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/syscall", "rb") as call:
                    # The file begins with the call's number (0 is read, 19 is readv) and its descriptor.
                    if call.read().startswith((b"0 0x0 ", b"19 0x0 ")):
                        return True
    return False


def be_first_oom_victim() -> None:
    """Ask Linux to kill this process before any other when memory runs out. Elsewhere it does nothing."""
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:
        score.write("1000")


def show_command(words: Sequence[str], name: str = "") -> None:
    """Set the command line that `ps` shows, and on Linux the name that `top` shows.

    The line is cut to the length of the one with which the interpreter was started.
    """
    # Without this, the library overwrites the environment that `ps e` and psutil read.
    os.environ["SPT_NOENV"] = "1"
    import setproctitle

    # Setting the command line changes the name too. So save the present name, unless a new one is given.
    name = name or setproctitle.getthreadtitle()
    setproctitle.setproctitle(" ".join(words))
    setproctitle.setthreadtitle(name)
    del os.environ["SPT_NOENV"]


def sees_another(pid: int, path: Path) -> bool:
    """Tell whether an absolute path names another file for process `pid` than for us, as in a container. Only Linux can tell."""
    try:
        return not path.samefile(f"/proc/{pid}/root{path}")
    except OSError:
        return False
