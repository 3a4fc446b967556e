"""Starts all children of a supervisor or keeper: through a forker if possible, else as new interpreters.

Both ways give a child of this process with the same command line, descriptors and environment, which ends when
this process does. The kernel ends a fork. A watchdog ends a new interpreter, because that may be frozen before it
can ask the kernel. Only Linux has forkers: other systems cannot adopt their forks.

A *forker* is a process that has the modules loaded already, and forks a child on request. Such a child
becomes an orphan, which this process adopts. A *keeper* runs a node on another host.
"""

import contextlib
import gc
import os
import socket
import subprocess
from collections.abc import Container, Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Final

import msgspec
import psutil

from cluster.emulator.supervisor.children.child import Child
from cluster.emulator.supervisor.children.environment import foreign_environment, module_environment
from cluster.emulator.supervisor.children.forker import Launch, serve
from cluster.emulator.supervisor.children.installation import Installation
from node.console import say
from node.system.orphans import (
    Watchdog,
    adopt_orphans,
    kernel_ends_orphans,
    leave_orphans,
    reap_children,
)
from node.system.processes import is_frozen

FORK_TIMEOUT_S: Final = 2.0
"""A fork takes about 5 ms. The supervisor waits this long at most once, because it then ends the forker."""
_ANY_MODULE: Final = ""
_PRELOAD_MODULE: Final = f"{__package__}.preload"


@dataclass(slots=True)
class _Forker:
    """The supervisor's handle on one forker process."""

    process: Child
    requests: socket.socket
    is_loading: bool

    def fork(self, launch: Launch) -> int:
        """Ask the forker for a new child, and return its pid. Raises OSError or UnicodeEncodeError.

        The caller must have called `adopt_orphans`, so that it becomes the child's parent.
        """
        assert not launch.paths, "they could replace modules that the forker has loaded"
        if self.process.poll() is not None or is_frozen(self.process.pid):
            raise ChildProcessError("it has ended or is frozen")
        ours, theirs = socket.socketpair()
        with ours, theirs:
            ours.settimeout(FORK_TIMEOUT_S)
            descriptors = [theirs.fileno(), *launch.streams, *launch.kept]
            socket.send_fds(self.requests, [msgspec.json.encode(launch)], descriptors)
            # Close our copy, so that `recv` sees end of file if the fork fails.
            theirs.close()
            if not (answer := ours.recv(16)):  # the child sends its pid in decimal
                raise ChildProcessError("it did not fork")
            ours.send(b"!")  # without this confirmation, the child exits
            return int(answer)


class Starter:
    """Starts and reaps processes. For the main thread only."""

    def __init__(self) -> None:
        self._forkers: dict[str, _Forker] = {}
        """By the module that they start. The general forker has the key `_ANY_MODULE`."""
        self._children: dict[int, Child] = {}
        self._spawned: set[int] = set()
        """The pids of the children that are new interpreters. The watchdog ends these."""
        self._has_adopted = False
        """Whether this process has ever adopted orphans, and so may have children that it did not start."""
        self._reaps_orphans = False
        """Whether this process adopts orphans all the time, and not only during a fork."""
        self._watchdog = Watchdog()

    def open_forker(self, module: str, run_dir: Path) -> None:
        """Import `module`, and fork the general forker. Call it before this process handles signals.

        From then on, all children must come from `start`, because `reap` takes the exit code of any child.
        A process with threads gets no forker, because threads do not survive a fork.
        """
        if not kernel_ends_orphans():
            return
        import_module(module)
        if psutil.Process().num_threads() > 1:
            return
        gc.freeze()  # otherwise a collection would copy the pages that the processes share
        ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
        with theirs:
            supervisor = os.getpid()
            if (pid := os.fork()) == 0:
                ours.close()
                # The forker stays in this call until it exits.
                serve(theirs, supervisor, run_dir, module)
        self._children[pid] = process = Child(pid)
        self._forkers[_ANY_MODULE] = _Forker(process, ours, is_loading=False)

    def reap_orphans(self) -> None:
        """From now on, adopt and reap the descendants of dead children. All children must then come from `start`.

        The system's init process may reap them late or never, and a zombie can block a restart: PostgreSQL does not
        start while its pid file names one.
        """
        self._has_adopted = self._reaps_orphans = kernel_ends_orphans()
        adopt_orphans()

    def preload(
        self,
        module: str,
        run_dir: Path,
        variables: Mapping[str, str],
        installation: Installation | None = None,
    ) -> None:
        """Start a separate forker for a module whose imports are slow, and which the other children must not load.

        `variables` are added to its environment. With an `installation`, the forker runs there, and `module` is the name
        that it has there. Only Linux has forkers, so elsewhere this does nothing.
        """
        if kernel_ends_orphans():
            ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
            with theirs:
                arguments = module, str(run_dir), str(os.getpid())
                launch = Launch(
                    installation.name_of(_PRELOAD_MODULE) if installation else _PRELOAD_MODULE,
                    arguments,
                    streams=(theirs.fileno(), 1, 2),
                    variables=variables,
                    foreign_python=installation.python if installation else "",
                )
                self._forkers[module] = _Forker(self.start(launch), ours, is_loading=True)

    def is_loading(self, module: str) -> bool:
        """Tell whether the module's forker is still loading, so that waiting gives a quicker start. False if frozen."""
        forker = self._forkers.get(module)
        return forker is not None and forker.is_loading and not is_frozen(forker.process.pid)

    def start(self, launch: Launch) -> Child:
        """Start a process: as a fork if possible, else as a new interpreter. Raises OSError."""
        stderr = -1  # our end of the pipe for the child's stderr; -1 without a pipe
        with contextlib.ExitStack() as on_exit, contextlib.ExitStack() as on_error:
            if launch.streams[2] == subprocess.PIPE:  # the streams are stdin, stdout, stderr
                stderr, child_stderr = os.pipe()
                on_error.callback(os.close, stderr)
                on_exit.callback(os.close, child_stderr)
                os.set_blocking(stderr, False)
                launch = msgspec.structs.replace(
                    launch, streams=(*launch.streams[:2], child_stderr)
                )
            pid = self._fork(launch) or self._spawn(launch)
            on_error.pop_all()
        self._children[pid] = child = Child(pid, stderr)
        self._update_watchdog()
        return child

    def _fork(self, launch: Launch) -> int | None:
        """Start a process through the module's own forker, or else the general one. Return its pid, or None."""
        # The general forker is a copy of this process, so it would import our libraries and not another installation's.
        modules = [launch.module] if launch.foreign_python else [launch.module, _ANY_MODULE]
        for module in modules:
            forker = self._forkers.get(module)
            if forker is not None and not forker.is_loading:
                self._has_adopted = True
                adopt_orphans()  # the fork becomes an orphan, and we must become its parent
                try:
                    return forker.fork(launch)
                except (OSError, UnicodeEncodeError) as error:
                    say(f"ended the forker ({error}); processes start more slowly without it")
                    self._end_forker(module)
                finally:
                    if not self._reaps_orphans:
                        leave_orphans()
        return None

    def _spawn(self, launch: Launch) -> int:
        """Start a process as a new interpreter, and return its pid."""
        stdin, stdout, stderr = launch.streams
        environment = (
            foreign_environment() if launch.foreign_python else module_environment(launch.paths)
        )
        process = subprocess.Popen(
            launch.command,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            cwd="/",
            env=environment | dict(launch.variables),
            pass_fds=launch.kept,
        )
        process.returncode = 0  # `Child` reaps it, so Popen must not
        self._spawned.add(process.pid)
        return process.pid

    @property
    def descriptors(self) -> set[int]:
        """The descriptors to poll for `receive`: the sockets of loading forkers, and the children's stderr pipes."""
        loading = {
            forker.requests.fileno() for forker in self._forkers.values() if forker.is_loading
        }
        return loading | {child.stderr for child in self._children.values() if child.stderr >= 0}

    def receive(self, ready: Container[object]) -> None:
        """Note which forkers have finished loading, and copy the children's stderr.

        `ready` holds those of `descriptors` that are readable.
        """
        for forker in self._forkers.values():
            if forker.requests.fileno() in ready:
                forker.is_loading = False
        for child in self._children.values():
            if child.stderr in ready:
                child.copy_stderr()

    def reap(self) -> None:
        """Record the exit code of each child that has ended, and forget dead forkers. Call it after SIGCHLD."""
        if self._has_adopted:  # this also reaps adopted orphans, such as the program of a dead node
            for pid, code in reap_children().items():
                if pid in self._children:
                    self._children[pid].record_end(code)
        self._children = {
            pid: child for pid, child in self._children.items() if child.poll() is None
        }
        for module, forker in list(self._forkers.items()):
            if forker.process.returncode is not None:
                say(
                    f"a forker {forker.process.describe_end()}; processes start more slowly without it"
                )
                self._end_forker(module)
        self._update_watchdog()

    def _update_watchdog(self) -> None:
        """Tell the watchdog which of the new interpreters still run."""
        self._spawned &= {pid for pid, child in self._children.items() if child.returncode is None}
        try:
            self._watchdog.guard(self._spawned)
        except OSError as error:  # the next call tries again
            say(f"the watchdog cannot start, so a frozen child could outlive this process: {error}")

    def _end_forker(self, module: str) -> None:
        forker = self._forkers.pop(module)
        forker.process.end()
        forker.requests.close()

    def close(self) -> None:
        """End the forkers and the watchdog. Call it when the other children have ended."""
        for module in list(self._forkers):
            self._end_forker(module)
        self.reap()
        self._watchdog.close()
