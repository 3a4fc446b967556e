"""Measures how long a step would have taken on an idle machine, so that load cannot change a verdict."""

import contextlib
import math
import time
from typing import Final

import psutil

_SAMPLE_S: Final = 0.25
"""Nearly all steps end sooner, and so cost no look at the process table."""
_SLOWDOWN_MAX: Final = 100
"""With it, the wait for a disk that never answers also reaches a limit."""
_WORKING: Final = (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP, psutil.STATUS_TRACING_STOP)
"""In the last state, a process waits for the tracer of its files."""


class Stopwatch:
    """Counts the time in which a process and its descendants compute, or all sleep.

    It leaves out their waits for a processor or a disk, and the time in which the simulator itself stood still.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.restart()

    def restart(self) -> None:
        """Begin a step."""
        self.elapsed_s = self.computed_s = 0.0
        self._sampled_s, self._cpu_s = time.monotonic(), math.inf
        self.naps = 0
        """The latest samples in a row in which all threads slept."""

    def update(self) -> None:
        """Advance `elapsed_s` and `computed_s`. Call it at least ten times a second."""
        if time.monotonic() - self._sampled_s < _SAMPLE_S:
            return
        cpu_s, is_working = _sample(self._pid)
        real_s = time.monotonic() - self._sampled_s
        self._sampled_s += real_s
        used_s, self._cpu_s = min(max(0, cpu_s - self._cpu_s), real_s), cpu_s
        self.computed_s += used_s
        self.naps = 0 if is_working else self.naps + 1
        idle_s = min(real_s, 2 * _SAMPLE_S)
        self.elapsed_s += max(used_s, idle_s / _SLOWDOWN_MAX if is_working else idle_s)


def _sample(pid: int) -> tuple[float, bool]:
    """Return the CPU time of a process with its descendants, and whether any of their threads has work."""
    cpu_s, is_working, family = 0.0, False, []
    with contextlib.suppress(psutil.Error):
        family = [first := psutil.Process(pid), *first.children(recursive=True)]
    for one in family:
        with contextlib.suppress(psutil.Error):
            cpu_s += sum(one.cpu_times()[:4])
            # On Linux, the status of a process is only that of its main thread.
            threads = (psutil.Process(x.id) for x in one.threads()) if psutil.LINUX else [one]
            is_working = is_working or any(thread.status() in _WORKING for thread in threads)
    return cpu_s, is_working
