"""Finds the descendants of a process that leads a session.

They inherit its session. A wrapper such as `setsid` leaves it, so `Family` also follows the parents. A process that
has left the session and lost its parent before the first look is found only if the root adopts orphans.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterable

import psutil

from wal.common.system.orphans import WATCHDOG_NAME, kernel_ends_orphans


class Family:
    """The descendants of one process, without its watchdog."""

    def __init__(self, root: int, strangers: Iterable[int] = ()) -> None:
        """`strangers` saves time: the pids that existed before the root had a child."""
        self._root = root
        self._members = {root}
        self._listed = self._seen = set(strangers)
        self._has_watchdog = not kernel_ends_orphans()

    def members(self) -> set[int]:
        """Return the living descendants.

        Only new processes are examined, but each of them twice: its parent may have ended during the first look.
        """
        living = set(psutil.pids())
        origins = {pid: _parent_and_session(pid) for pid in living - self._seen}
        self._seen, self._listed = living & self._listed, living
        self._members &= living | {self._root}  # its session outlives it
        while found := {pid for pid, origin in origins.items() if origin & self._members}:
            self._members |= found
            origins = {pid: origin for pid, origin in origins.items() if pid not in found}
        members = self._members - {self._root}
        return {pid for pid in members if not (self._has_watchdog and _is_watchdog(pid))}

    def groups(self) -> set[int]:
        """Return the process groups of the descendants."""
        groups = set()
        for pid in self.members():
            with contextlib.suppress(ProcessLookupError):
                groups.add(os.getpgid(pid))
        return groups

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to every group of the descendants."""
        for group in self.groups():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, number)


def _parent_and_session(pid: int) -> set[int]:
    try:
        # macOS lists its kernel as pid 0, which `getsid` takes for the caller.
        return {psutil.Process(pid).ppid(), os.getsid(pid)} if pid else set()
    except (OSError, psutil.Error):  # it has ended
        return set()


def _is_watchdog(pid: int) -> bool:
    try:
        return WATCHDOG_NAME in psutil.Process(pid).cmdline()
    except psutil.Error:  # it has ended
        return False
