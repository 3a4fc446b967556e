"""Child processes that end with this process, however that happens. Their programs need not cooperate.

Each command gets a process group of its own, which is guarded before the command exists. With our group, a script's
`kill 0` would look like a request to stop.

To *guard* a process group means to arrange that it is killed when this process ends (`node.system.orphans`).
"""

import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import psutil

from node.system.family import Family
from node.system.orphans import GroupGuard, adopt_orphans, reap_children

Start = Callable[..., "subprocess.Popen[bytes]"]
"""`subprocess.Popen`, or a function that starts a program in its place."""


@contextlib.contextmanager
def guarded_process(
    command: Sequence[str], start: Start = subprocess.Popen, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command during the block, and then kill it with its process group. Raises OSError."""
    with contextlib.closing(GroupGuard()) as guard:
        with _new_group() as group:
            guard.guard({group})
            child = start(command, process_group=group, **options)
        try:
            yield child
        finally:
            groups = [group]
            if child.returncode is None:  # a running child may have moved to a group of its own
                groups.append(child.pid)
            for target in groups:
                with contextlib.suppress(ProcessLookupError, PermissionError):  # it is empty
                    os.killpg(target, signal.SIGKILL)
            child.kill()
            child.wait()


class Descendants:
    """Starts, guards and reaps all descendants of a process that leads its session. For any thread.

    A group that a descendant creates is guarded from the next `guard` on.
    """

    def __init__(self) -> None:
        # `Family` recognizes descendants by their session, so this process must lead one.
        assert os.getsid(0) == os.getpid()
        self._family = Family(os.getpid(), psutil.pids())
        """Finds the descendants. The processes that exist already cannot be among them, so it skips those."""
        self._guard = GroupGuard()
        self._children: dict[int, subprocess.Popen[bytes]] = {}
        """The commands that `start` has started and that are not reaped yet, by pid."""
        self._lock = threading.Lock()
        self.waiting = threading.Lock()
        """A thread holds it while it waits for a child, so that `reap` does not take the exit code."""
        adopt_orphans()

    def start(
        self, command: Sequence[str], start: Start = subprocess.Popen, **options: Any
    ) -> subprocess.Popen[bytes]:
        """Start a command in a new, guarded process group. `reap` sets its `returncode` later. Raises OSError."""
        with self._lock, _new_group() as group:
            # Each call replaces the guarded set, so it must name the existing groups too.
            self._guard.guard({group, *self._family.groups()})
            child = start(command, process_group=group, **options)
            self._children[child.pid] = child
        return child

    def reap(self) -> None:
        """Reap the children that have ended, including adopted orphans, and set the `returncode` of our commands."""
        with self._lock:
            self._children = {
                pid: child for pid, child in self._children.items() if child.poll() is None
            }
            # Reaping any child could take the exit code for which another thread waits. Skip it while one does.
            if self.waiting.acquire(blocking=False):
                for pid, code in reap_children().items():
                    if pid in self._children:
                        self._children.pop(pid).returncode = code
                self.waiting.release()

    def guard(self) -> bool:
        """Find the descendants' process groups, and guard them all. Return whether there is any such group."""
        with self._lock:
            groups = self._family.groups()
            self._guard.guard(groups)
        return bool(groups)

    def pids(self) -> set[int]:
        """Return the living descendants."""
        with self._lock:
            return self._family.attached()

    def terminate(self) -> None:
        """Ask every descendant to end."""
        with self._lock:
            self._family.terminate()

    def kill(self) -> None:
        """End every descendant now."""
        with self._lock:
            self._family.kill()


def describe_exit(code: int) -> str:
    """Say how a process has ended. A code below zero is a signal."""
    if code < 0:
        return f"was ended by signal {-code} ({signal.strsignal(-code)})"
    return f"exited with code {code}"


@contextlib.contextmanager
def _new_group() -> Iterator[int]:
    """Yield a new process group that a child can join. Its leader is a shell that ends with the block.

    So the group can be guarded before the child exists, and the child can call `setsid`, which a leader cannot.
    """
    # The shell waits for a line that never comes. If this process dies, the pipe closes and the shell ends.
    command = ["/bin/sh", "-c", "read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as leader:
        try:
            yield leader.pid
        finally:
            leader.kill()  # a forked child may keep the pipe open
