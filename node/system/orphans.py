"""Makes sure that no process outlives the one that started it, even if that one is killed with SIGKILL.

A frozen process cannot notice anything, so somebody else must kill it. Linux's kernel does so, and it can neither
be killed itself nor hit a later process with the same number. Other systems get a *watchdog*: a shell in its own
session that reads pids from a pipe, and kills them at the end of file.
"""

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Set
from typing import Final

from node.system import forks
from wal.common.system import libc

WATCHDOG_NAME: Final = "raftdeck-watchdog"
_WATCHDOG_SCRIPT: Final = "pids=; while read -r line; do pids=$line; done; kill -s KILL -- $pids"
_PARENT_CHECK_S: Final = 1.0
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def kernel_ends_orphans() -> bool:
    """Tell whether the kernel can kill a process when its parent ends, as Linux can. Then no watchdog is needed."""
    return hasattr(fcntl, "F_SETSIG") and libc.find("prctl") is not None


def die_with_parent(parent_pid: int) -> bool:
    """Have this process killed when its parent ends. Return False if that has happened already.

    Linux counts the end of the *thread* that started this process. Elsewhere a thread of ours notices the end
    within a second, but not after an `exec` or while we are frozen. For those cases the parent needs a `Watchdog`.
    """
    if kernel_ends_orphans():
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    elif parent_is_alive(parent_pid):
        threading.Thread(target=_follow, args=(parent_pid,), name="parent", daemon=True).start()
    # Check last, because the parent may have ended before the kill was arranged.
    return parent_is_alive(parent_pid)


def parent_is_alive(parent_pid: int) -> bool:
    """Tell whether `parent_pid` is still our parent process."""
    return os.getppid() == parent_pid


def _follow(parent_pid: int) -> None:
    """Wait until the parent has ended, and then kill this process."""
    while parent_is_alive(parent_pid):
        time.sleep(_PARENT_CHECK_S)
    os.kill(os.getpid(), signal.SIGKILL)


def adopt_orphans() -> None:
    """On Linux, become the parent of every descendant whose own parent ends. The caller must reap them."""
    if kernel_ends_orphans():
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def leave_orphans() -> None:
    """Stop adopting orphans (`adopt_orphans`). Those that were already adopted remain our children."""
    if kernel_ends_orphans():
        _prctl(_PR_SET_CHILD_SUBREAPER, 0)


def reap_children() -> dict[int, int]:
    """Reap all children that have ended. Return the exit code of each pid, or its signal below zero."""
    codes = {}
    with contextlib.suppress(ChildProcessError):  # no child is left
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:  # the remaining children are running
                break
            codes[pid] = os.waitstatus_to_exitcode(status)
    return codes


def _prctl(option: int, value: int) -> None:
    libc.call("prctl", option, int(value), 0, 0, 0)


class Watchdog:
    """Kills processes when this process ends."""

    def __init__(self) -> None:
        self._shell: subprocess.Popen[bytes] | None = None
        """The watchdog process. `guard` starts it when there is something to guard."""
        self._pids: Set[int] = frozenset()
        """The list that was last sent to the shell."""

    def guard(self, pids: Set[int]) -> None:
        """Set the pids to kill when this process ends. A negative number is a process group. Raises OSError.

        This starts the watchdog shell if none is running, and sends it the list. Call it after each SIGCHLD, so
        that a reaped pid leaves the list, and a shell that was killed is replaced.
        """
        # If the shell has died, forget it and its list, so that a new one is started below.
        if self._shell is not None and self._shell.poll() is not None:
            self.close()
        if pids == self._pids:
            return
        self._shell = self._shell or subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG_SCRIPT, WATCHDOG_NAME],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
        )
        assert self._shell.stdin is not None
        # A forked child must not keep the pipe open, or the shell would not notice the end of this process.
        forks.withhold(self._shell.stdin.fileno())
        with contextlib.suppress(BrokenPipeError):  # its SIGCHLD causes the next call
            self._shell.stdin.write(" ".join(map(str, pids)).encode() + b"\n")
        self._pids = frozenset(pids)

    def close(self) -> None:
        """Kill the listed processes now."""
        if self._shell is not None:
            assert self._shell.stdin is not None
            forks.forget(self._shell.stdin.fileno())
            self._shell.send_signal(signal.SIGCONT)  # in case it is frozen
            self._shell.communicate()  # closes its stdin, at which it kills them
        self._shell = None
        self._pids = frozenset()


class GroupGuard:
    """Kills process groups when this process ends. Their programs need not cooperate."""

    def __init__(self) -> None:
        self._watchdog = None if kernel_ends_orphans() else Watchdog()
        self._pairs: dict[int, tuple[int, int]] = {}
        """On Linux, the two sockets from `kill_at_exit` for each guarded group, or for each negated pid."""

    def guard(self, groups: Set[int], pids: Set[int] = frozenset()) -> None:
        """Set the process groups and the single processes to kill when this process ends. Raises OSError.

        Leave one out of a later call only after it has ended: on Linux, dropping it kills it.
        """
        # `kill_at_exit` takes a group as a positive number, and a single process as a negative one.
        targets = groups | {-pid for pid in pids}
        if self._watchdog is not None:
            # The watchdog runs the shell's `kill`, which uses the opposite signs.
            self._watchdog.guard({-target for target in targets})
            return
        # On Linux, each target has a pair of sockets whose closing kills it (`kill_at_exit`).
        for target in self._pairs.keys() - targets:
            for end in self._pairs.pop(target):
                forks.close(end)
        for target in targets - self._pairs.keys():
            self._pairs[target] = kill_at_exit(target)

    def close(self) -> None:
        """Kill the listed groups now."""
        if self._watchdog is not None:
            self._watchdog.close()
        # On Linux, removing a target from the list kills it.
        self.guard(frozenset())


def kill_at_exit(group: int) -> tuple[int, int]:
    """Have Linux kill a process group when this process ends. A number below zero is a single process.

    Return a pair of connected sockets, for `forks.close`. When either closes, the kernel signals the owner of
    the other one. That owner is the group, and the signal is SIGKILL.
    """
    with forks.POSTPONED:
        first, second = (forks.withhold(end.detach()) for end in socket.socketpair())
    if sys.platform == "linux":
        with contextlib.suppress(ProcessLookupError):  # the group has ended already
            for end in (first, second):
                # Set the owner, for which a group is negative. Then choose the signal, and switch the signalling on.
                fcntl.fcntl(end, fcntl.F_SETOWN, -group)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return first, second
