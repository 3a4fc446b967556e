"""Finds the descendants of a process that leads a session.

They inherit its session. A wrapper such as `setsid` leaves it, so `Family` also follows the parents. A process that
has left the session and lost its parent before the first scan is found only if the root adopts orphans.
"""

import contextlib
import os
import signal
from collections.abc import Iterable

import psutil

from node.system.orphans import WATCHDOG_NAME, kernel_ends_orphans


class Family:
    """The descendants of one process, without its watchdog."""

    def __init__(self, root: int, strangers: Iterable[int] = ()) -> None:
        """`strangers` saves time: the pids that existed before the root had a child."""
        self._root = root
        self._members = {root}
        """The pids of the root and of its known descendants."""
        self._listed = set(strangers)
        """The pids that existed at the last scan."""
        self._seen = set(self._listed)
        """The pids that two scans have examined. Later scans skip them."""
        self._has_watchdog = not kernel_ends_orphans()
        """Whether the root may have a watchdog: a shell that kills its children when it ends
        (`node.system.orphans`)."""

    def members(self) -> set[int]:
        """Scan the machine's processes, and return the pids of the root's living descendants.

        Only new processes are examined, but each of them twice: its parent may have ended during the first scan.
        """
        living = set(psutil.pids())
        origins = {pid: _parent_and_session(pid) for pid in living - self._seen}
        # A process that the previous scan listed too has been examined twice, so later scans skip it.
        self._seen = living & self._listed
        self._listed = living
        self._members &= living | {self._root}  # the root stays, because its session outlives it
        # Add the processes whose parent or session is a member, one generation at a time.
        while found := {pid for pid, origin in origins.items() if origin & self._members}:
            self._members |= found
            origins = {pid: origin for pid, origin in origins.items() if pid not in found}
        members = self._members - {self._root}
        return {pid for pid in members if not (self._has_watchdog and _is_watchdog(pid))}

    def attached(self) -> set[int]:
        """Return the living descendants as `members` does, but from the kernel's lists of children, which is faster.

        If those lists are unavailable or empty, this falls back to `members`. The root must be alive and adopt
        orphans. A new process can be missed while it changes its parent; the next call finds it.
        """
        # Only Linux has those lists, and a system that needs a watchdog is not Linux.
        found = set[int]() if self._has_watchdog else _descendants(self._root)
        if not found:
            return self.members()
        known = self._members | found
        missed = known - found - {self._root}
        # Keep a former member that the kernel's lists did not show, if it is still related to the family.
        for pid in filter(psutil.pid_exists, missed):
            # While the root was frozen, a stranger may have got the pid of a member that had ended.
            # So keep the pid only if its parent or its session is in the family, or if neither can be read. A session
            # that the process leads itself proves nothing.
            origin = _parent_and_session(pid) - {pid}
            if not origin or origin & known:
                found.add(pid)
        self._members = found | {self._root}
        return found

    def groups(self) -> set[int]:
        """Return the process groups of the descendants, except the root's own. Only the root may call this."""
        return _groups(self.attached()) - {os.getpgrp()}

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to every group of the descendants."""
        for group in _groups(self.members()):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, number)

    def terminate(self) -> None:
        """Send SIGTERM to the descendants. The root itself calls this."""
        self.attached()  # refreshes the members, because the root may have been frozen since the last scan
        self.signal(signal.SIGTERM)

    def kill(self) -> None:
        """Kill the descendants, including those that they start meanwhile. The root calls this before it ends.

        Afterwards nobody could find a daemon that has just left the session.
        """
        killed = set[int]()
        # Search in both ways, and repeat until a search finds no process that was not killed yet.
        while fresh := (self.attached() | self.members()) - killed:
            killed |= fresh
            for pid in fresh:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)


def _groups(pids: Iterable[int]) -> set[int]:
    """Return the process groups of those of `pids` that still exist."""
    groups = set()
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            groups.add(os.getpgid(pid))
    return groups


def children_of(pid: int) -> list[psutil.Process]:
    """Return the descendants of a process. On Linux this does not read every process of the machine."""
    found = []
    with contextlib.suppress(psutil.Error):  # one has just ended
        if not os.path.exists(f"/proc/{pid}/task/{pid}/children"):
            return psutil.Process(pid).children(recursive=True)
        for child in sorted(_descendants(pid)):
            found.append(psutil.Process(child))
    return found


def _descendants(root: int) -> set[int]:
    """Return the descendants of a process, from Linux's lists of children. Empty on a system without them."""
    found: set[int] = set()
    waiting = [root]
    while waiting:
        children = _children(waiting.pop())
        waiting += children - found
        found |= children
    return found


def _children(pid: int) -> set[int]:
    """Return the direct children of a process. Linux lists them for each of its threads."""
    children: set[int] = set()
    tasks = f"/proc/{pid}/task"
    with contextlib.suppress(OSError):  # the process has ended
        for thread in os.listdir(tasks):
            with contextlib.suppress(OSError), open(f"{tasks}/{thread}/children", "rb", 0) as file:
                children.update(map(int, file.read().split()))
    return children


def _parent_and_session(pid: int) -> set[int]:
    """Return the pid of a process's parent and the id of its session; nothing if it has ended."""
    try:
        with contextlib.suppress(FileNotFoundError), open(f"/proc/{pid}/stat", "rb", 0) as file:
            fields = file.read().rpartition(b")")[2].split()  # psutil would read this three times
            return set(map(int, fields[1:4:2]))  # after the name: state, parent, group, session
        # macOS lists its kernel as pid 0, which `getsid` takes for the caller.
        return {psutil.Process(pid).ppid(), os.getsid(pid)} if pid else set()
    except OSError, psutil.Error:  # it has ended
        return set()


def _is_watchdog(pid: int) -> bool:
    """Tell whether a process is the shell that kills our children when we end (`node.system.orphans`)."""
    try:
        return WATCHDOG_NAME in psutil.Process(pid).cmdline()
    except psutil.Error:  # it has ended
        return False
