"""Starts the children of a supervisor or keeper: through the forker if possible, else as new interpreters.

Both ways give a child of this process with the same command line, descriptors and environment.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import socket
import subprocess
from importlib import import_module
from pathlib import Path
from typing import Final, Protocol

import msgspec

from cluster.supervisor.children import forker
from cluster.supervisor.children.environment import module_environment
from cluster.supervisor.children.forker import Launch
from node.console import say
from node.guest.family import adopt_orphans, leave_orphans

FORK_TIMEOUT_S: Final = 2.0
"""A fork takes about 5 ms. The supervisor waits this long at most once, because it then ends the forker."""


class Child(Protocol):
    """A child process, as `subprocess.Popen` describes it."""

    pid: int
    returncode: int | None

    def poll(self) -> int | None:
        """Reap it if it has ended. Return its exit code, or the signal below zero."""


class _Forked:
    """A `Child` that the forker has made."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        if self.returncode is None and (ended := os.waitpid(self.pid, os.WNOHANG))[0]:
            self.returncode = os.waitstatus_to_exitcode(ended[1])
        return self.returncode


class Starter:
    """Starts processes. For the main thread only."""

    def __init__(self) -> None:
        self._forker: tuple[int, socket.socket] | None = None
        """Its pid, and the socket for requests."""
        self._has_adopted = False
        self._children: list[Child] = []

    def open_forker(self, module: str, run_dir: Path) -> None:
        """Load a module, and fork the forker. Call it before this process handles signals.

        From then on, all children must come from `start`. A process with threads gets no forker.
        """
        import_module(module)
        if len(os.listdir("/proc/self/task")) > 1:
            return
        gc.freeze()  # otherwise a collection would copy the pages that the processes share
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            supervisor = os.getpid()
            if (pid := os.fork()) == 0:
                ours.close()
                forker.serve(theirs, supervisor, run_dir)
        self._forker = pid, ours

    def start(self, launch: Launch) -> Child:
        """Start a process. Raises OSError."""
        child = self._fork(launch)
        if child is None:
            stdin, stdout, stderr = launch.streams
            child = subprocess.Popen(
                launch.command,
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                cwd="/",
                env=module_environment(launch.paths) | dict(launch.variables),
                pass_fds=launch.kept,
            )
        self._children = [each for each in self._children if each.returncode is None] + [child]
        return child

    def _fork(self, launch: Launch) -> Child | None:
        """Return None if there is no forker, or if it fails."""
        if self._forker is None:
            return None
        assert not launch.paths, "they could replace modules that the forker has loaded"
        pid, requests = self._forker
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.settimeout(FORK_TIMEOUT_S)
            try:
                if os.waitid(os.P_PID, pid, os.WEXITED | os.WSTOPPED | os.WNOHANG | os.WNOWAIT):
                    raise ChildProcessError("it has ended or is frozen")
                self._has_adopted = True
                adopt_orphans()
                descriptors = [theirs.fileno(), *launch.streams, *launch.kept]
                socket.send_fds(requests, [msgspec.json.encode(launch)], descriptors)
                theirs.close()
                if not (answer := ours.recv(16)):
                    raise ChildProcessError("it did not fork")
                ours.send(b"!")
                return _Forked(int(answer))
            except (OSError, UnicodeEncodeError) as error:
                say(f"ended the forker ({error}); processes now start as new interpreters")
                self.close()
                return None
            finally:
                with contextlib.suppress(OSError):  # then `adopt_orphans` has failed too
                    leave_orphans()

    def reap_strays(self) -> None:
        """Reap the strangers that were adopted during a fork, such as the program of a host that just died."""
        if not self._has_adopted:
            return
        own = {child.pid for child in self._children if child.returncode is None}
        with contextlib.suppress(ChildProcessError):  # there is no child at all
            while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                if ended.si_pid in own:
                    return  # its owner reaps it, and the next call goes on
                if self._forker is not None and ended.si_pid == self._forker[0]:
                    say("the forker has ended; processes now start as new interpreters")
                    self.close()
                else:
                    os.waitpid(ended.si_pid, 0)

    def close(self) -> None:
        """End the forker. The children go on."""
        if self._forker is not None:
            (pid, requests), self._forker = self._forker, None
            requests.close()
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
