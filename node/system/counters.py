"""What Linux counts for processes and disks, beyond psutil's portable figures.

`cpu_model`, `cpu_seconds`, `busy_seconds` and `written_bytes` can be called on every system.
The others are for benches that `features` refuses elsewhere.
"""

import contextlib
import os
import platform
import sys
import time
from pathlib import Path
from typing import Any, Final

_SECTOR_BYTES: Final = 512


def cpu_model() -> str:
    """Name the processor, or at least its architecture."""
    with contextlib.suppress(OSError, KeyError):
        return _fields("/proc/cpuinfo")["model name"]
    return platform.machine()


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and all its threads. On Linux, psutil has it only in steps of 10 ms."""
    if sys.platform == "linux" and os.path.exists("/proc/self/stat"):
        # Linux makes the id of a process's CPU clock from the inverted pid and the clock's kind. Kind 2 counts in ns.
        cpu_clock = ~pid << 3 | 2  # what `clock_getcpuclockid` returns; Python lacks that call
        return time.clock_gettime(cpu_clock)
    import psutil

    times = psutil.Process(pid).cpu_times()
    return float(times.user + times.system)


def busy_seconds(pid: int) -> float | None:
    """Return how long a process has run or waited for a core; None if it has ended.

    Only Linux counts the waiting. Elsewhere, a process on a crowded machine seems less busy than it is.
    """
    with contextlib.suppress(OSError):
        running_ns, waiting_ns, *_ = Path(f"/proc/{pid}/schedstat").read_bytes().split()
        return (int(running_ns) + int(waiting_ns)) / 1e9
    import psutil

    try:
        times = psutil.Process(pid).cpu_times()
    except psutil.Error:
        return None
    return times.user + times.system


def waited_seconds(pid: int) -> float:
    """Return how long the threads of a process waited for a core; 0 without CONFIG_SCHED_INFO."""
    waited_ns = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):  # it has ended meanwhile, or nothing is counted
            # The second number in the file is the time spent waiting for a core, in ns.
            waited_ns += int((thread / "schedstat").read_text().split()[1])
    return waited_ns / 1e9


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has passed to `write` and similar calls; 0 where they are not counted."""
    import psutil

    process: Any = psutil.Process(pid)
    return int(process.io_counters().write_chars) if hasattr(process, "io_counters") else 0


def dirtied_bytes(pid: int) -> int:
    """Return the size of the pages that a process has made dirty. A page counts again after each sync."""
    return int(_fields(f"/proc/{pid}/io")["write_bytes"])


def unshared_bytes(pid: int) -> int:
    """Return the resident memory of a process without mapped files, which are page cache."""
    import psutil

    memory: Any = psutil.Process(pid).memory_info()
    return int(memory.rss - memory.shared)


def peak_rss_bytes() -> int:
    """Return the largest resident size of this process. `ru_maxrss` would include its parent's at the fork."""
    return 1024 * int(_fields("/proc/self/status")["VmHWM"].removesuffix("kB"))


def device_written_bytes(path: Path) -> int | None:
    """Return what the device of a file has written; None on tmpfs, overlayfs and btrfs."""
    device = path.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not counters.exists():
        return None
    sectors_written = int(counters.read_text().split()[6])
    return sectors_written * _SECTOR_BYTES


def _fields(path: str) -> dict[str, str]:
    """Read a file of /proc whose lines have the form "name: value"."""
    lines = (line.partition(":") for line in Path(path).read_text("utf-8", "replace").splitlines())
    return {name.strip(): value.strip() for name, _, value in lines}
