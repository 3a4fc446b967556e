"""Measures how busy this machine is, and how much of that is not the cluster's work."""

import contextlib
import time
from typing import Final, NamedTuple

import psutil

from cluster.emulator.status.significance import MachineLoad
from node.system.machine import usable_cpu_numbers

READ_INTERVAL_S: Final = 1.0
STALE_S: Final = 5.0
"""An older reading is from before a pause of the writes, and is not compared."""
NEARLY_SATURATED: Final = 0.75
"""Finding the cluster's processes reads all of /proc, so it is done only from this share of busy cores on."""


class _Reading(NamedTuple):
    at_s: float
    idle_s: float
    total_s: float
    own_s: dict[int, float] | None
    """The CPU time of the cluster's processes, by pid."""


class MachineMeter:
    """Reads the kernel's counters at most once a second, and only when it is asked."""

    def __init__(self) -> None:
        self._last: _Reading | None = None
        self._load: MachineLoad | None = None

    def load(self) -> MachineLoad | None:
        """Return the busy share of the cores since the last reading, and the share that other programs used.

        None without a recent reading to compare with. The second share is 0 unless the machine is nearly saturated.
        """
        now = time.monotonic()
        last = self._last
        if last is not None and now < last.at_s + READ_INTERVAL_S:
            return self._load
        idle_s, total_s = _core_times()
        if last is None or now > last.at_s + STALE_S or total_s <= last.total_s:
            self._last = _Reading(now, idle_s, total_s, _own_times())
            self._load = None
            return None
        core_time_s = total_s - last.total_s
        idle_share = (idle_s - last.idle_s) / core_time_s
        busy_share = min(1, max(0, 1 - idle_share))
        own_s = _own_times() if busy_share >= NEARLY_SATURATED else None
        others_share = 0.0
        if own_s is not None and last.own_s is not None:
            cluster_cpu_s = sum(
                max(0, cpu_s - last.own_s.get(pid, 0)) for pid, cpu_s in own_s.items()
            )
            others_share = max(0, busy_share - cluster_cpu_s / core_time_s)
        self._last = _Reading(now, idle_s, total_s, own_s)
        self._load = MachineLoad(round(busy_share, 2), round(others_share, 2))
        return self._load


def _core_times() -> tuple[float, float]:
    """Return the idle and the total seconds of the cores that the cluster may use. Stolen time is not idle."""
    cores = [core._asdict() for core in psutil.cpu_times(percpu=True)]
    allowed = usable_cpu_numbers()
    cores = [core for number, core in enumerate(cores) if number in allowed] or cores
    idle_s = sum(core["idle"] + core.get("iowait", 0) for core in cores)
    # Leave out the time of virtual machines (`guest`), because `user` and `nice` already include it.
    total_s = sum(
        seconds for core in cores for name, seconds in core.items() if "guest" not in name
    )
    return idle_s, total_s


def _own_times() -> dict[int, float]:
    """Return the CPU seconds of the supervisor and of each of its descendants, by pid."""
    supervisor = psutil.Process()
    cpu_seconds = {}
    for process in (supervisor, *supervisor.children(recursive=True)):
        with contextlib.suppress(psutil.Error):  # it has just ended
            times = process.cpu_times()
            cpu_seconds[process.pid] = times.user + times.system
    return cpu_seconds
