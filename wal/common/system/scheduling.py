"""What the kernel's scheduler knows about a process."""

from __future__ import annotations

import contextlib
from pathlib import Path

import psutil


def busy_seconds(pid: int) -> float | None:
    """Return how long a process has run or waited for a core; None if it has ended.

    Only Linux counts the waiting. Elsewhere, a process on a crowded machine seems less busy than it is.
    """
    with contextlib.suppress(OSError):
        running_ns, waiting_ns, *_ = Path(f"/proc/{pid}/schedstat").read_bytes().split()
        return (int(running_ns) + int(waiting_ns)) / 1e9
    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error:
        return None
    return times.user + times.system
