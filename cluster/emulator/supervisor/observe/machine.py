"""Measures how busy this machine is, and how much of that is not the cluster's work."""

import contextlib
import time
from typing import Final, NamedTuple

import psutil

from cluster.emulator.status.significance import MachineLoad
from node.system.machine import usable_cpu_numbers

LOOK_S: Final = 1.0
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
        """Return the load of the last second; None if it is not known yet."""
        now, last = time.monotonic(), self._last
        if last is not None and now < last.at_s + LOOK_S:
            return self._load
        idle_s, total_s = _core_times()
        if last is None or now > last.at_s + STALE_S or total_s <= last.total_s:
            self._last, self._load = _Reading(now, idle_s, total_s, _own_times()), None
            return None
        passed_s = total_s - last.total_s
        busy = min(1, max(0, 1 - (idle_s - last.idle_s) / passed_s))
        own_s, others = _own_times() if busy >= NEARLY_SATURATED else None, 0.0
        if own_s is not None and last.own_s is not None:
            used_s = sum(max(0, x - last.own_s.get(pid, 0)) for pid, x in own_s.items())
            others = max(0, busy - used_s / passed_s)
        self._last = _Reading(now, idle_s, total_s, own_s)
        self._load = MachineLoad(round(busy, 2), round(others, 2))
        return self._load


def _core_times() -> tuple[float, float]:
    """Return the idle and the total seconds of the cores that the cluster may use. Stolen time is not idle."""
    cores = [core._asdict() for core in psutil.cpu_times(percpu=True)]
    allowed = usable_cpu_numbers()
    cores = [core for number, core in enumerate(cores) if number in allowed] or cores
    idle_s = sum(core["idle"] + core.get("iowait", 0) for core in cores)
    # The time of guests is also a part of `user` and `nice`.
    return idle_s, sum(x for core in cores for name, x in core.items() if "guest" not in name)


def _own_times() -> dict[int, float]:
    supervisor, found = psutil.Process(), {}
    for process in (supervisor, *supervisor.children(recursive=True)):
        with contextlib.suppress(psutil.Error):  # it has just ended
            times = process.cpu_times()
            found[process.pid] = times.user + times.system
    return found
