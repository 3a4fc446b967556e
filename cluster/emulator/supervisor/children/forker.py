"""The forker: a copy of the supervisor from before its first thread, socket and lock, which forks its children.

A fork takes milliseconds, and a new interpreter a third of a second (ADR 32). One start has four steps:

1. The supervisor sends a `Launch` with its descriptors, and one socket of a new pair.
2. The forker forks twice, and the middle process exits. The supervisor adopts orphans meanwhile, so it becomes
   the parent: it gets the exit code, and its death kills the child.
3. The child takes its descriptors, environment and command line, and sends its pid.
4. The supervisor confirms. Without that the child exits, so a late child never runs beside its replacement.

A forker must never create a thread, a ZeroMQ context or an object of gRPC, because those do not survive a fork.
"""

import contextlib
import fcntl
import gc
import os
import runpy
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from node.system.machine import raise_descriptor_limit
from node.system.orphans import die_with_parent
from node.system.processes import show_command

_REQUEST_BYTES_MAX: Final = 1 << 16
_DESCRIPTORS_MAX: Final = 8


class Launch(msgspec.Struct, frozen=True):
    """A process to start: `python -P -m MODULE ARGUMENTS`, in the root directory."""

    module: str
    arguments: Sequence[str]
    streams: tuple[int, int, int]
    """The descriptors that become its stdin, stdout and stderr. `subprocess.PIPE` as stderr: see `Child`."""
    kept: tuple[int, ...] = ()
    """Further descriptors. They keep their numbers."""
    variables: Mapping[str, str] = {}
    """Additions to the environment."""
    paths: tuple[str, ...] = ()
    """Directories that Python searches first for modules."""
    name: str = ""
    """What `top` shows for a fork."""
    foreign_python: str = ""
    """The interpreter of another installation, if that one runs the module. `module` is then the name that it has there."""

    @property
    def command(self) -> list[str]:
        """The command line."""
        return [self.foreign_python or sys.executable, "-P", "-m", self.module, *self.arguments]


def serve(requests: socket.socket, supervisor: int, run_dir: Path, loaded: str) -> NoReturn:
    """Run this fork of the supervisor as the forker: start a process for each `Launch` on `requests`, until that closes.

    `supervisor` is the supervisor's pid. `run_dir` and `loaded`, the preloaded module, only label the process in
    `ps`.
    """
    try:
        if die_with_parent(supervisor):  # false if the supervisor has ended already
            raise_descriptor_limit()
            devnull = os.open(os.devnull, os.O_RDWR)
            # Drop all descriptors that were inherited from the supervisor. The request socket becomes number 3.
            _keep_only({0: devnull, 1: devnull, 2: devnull, 3: requests.detach()})
            show_command(["raftdeck-forker", str(run_dir), loaded])
            os.chdir("/")
            gc.enable()  # it was off while the code was loaded
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD):
                # Children would inherit the signals that `nohup` or a shell's `&` has set to be ignored.
                signal.signal(number, signal.SIG_DFL)
            _fork_on_request(socket.socket(fileno=3), supervisor)
    finally:
        os._exit(1)


def _fork_on_request(requests: socket.socket, supervisor: int) -> None:
    """Start one process for each request, by a double fork (steps 2 and 3 at the top of this file).

    This also returns in the middle process, and in a child whose start was abandoned. `serve` then exits.
    """
    while True:
        request, descriptors, _, _ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, _DESCRIPTORS_MAX)
        if not request:  # the supervisor has closed the socket
            return
        # The forker closes this pipe when the middle process is gone. The child then has its new parent.
        adoption_read, adoption_write = os.pipe()
        middle_pid = os.fork()
        if middle_pid == 0:
            requests.close()
            os.close(adoption_write)
            if os.fork() == 0:
                os.read(adoption_read, 1)  # blocks until the supervisor has adopted this child
                # Arrange this before the pid is sent, because from then on a fault may freeze the child.
                if die_with_parent(supervisor):
                    _become(msgspec.json.decode(request, type=Launch), *descriptors)
            return
        os.waitpid(middle_pid, 0)
        for descriptor in (adoption_write, adoption_read, *descriptors):
            os.close(descriptor)


def _become(launch: Launch, channel: int, *descriptors: int) -> None:
    """Turn this fork into the process of `launch`: send our pid on `channel`, and run the module if the supervisor confirms.

    `descriptors` are the new stdin, stdout and stderr, followed by those of `launch.kept`.
    """
    numbers = (0, 1, 2, *launch.kept)
    channel_number = max(numbers) + 1
    _keep_only(dict(zip(numbers, descriptors, strict=True)) | {channel_number: channel})
    os.environ.update(launch.variables)
    show_command(launch.command, launch.name)
    os.write(channel_number, b"%d" % os.getpid())
    if os.read(channel_number, 1):  # end of file means that the supervisor has given up this start
        os.close(channel_number)
        sys.argv[1:] = launch.arguments
        _run(launch.module)


def _run(module: str) -> NoReturn:
    """Run a module as `python -m` does, and exit with the same code. `os._exit` skips the interpreter's slow shutdown."""
    code = 1
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
        code = 0
    except SystemExit as end:
        if isinstance(end.code, int | None):
            code = end.code or 0
        else:  # `sys.exit("message")`
            sys.stderr.write(f"{end.code}\n")
    except BaseException as error:
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        with contextlib.suppress(Exception):  # the disk or the memory is full
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(code)


def _keep_only(descriptors: Mapping[int, int]) -> None:
    """Renumber descriptors, given as {new number: present number}, and close all others."""
    # Copy them out of the way first. Otherwise `dup2` could overwrite one that has not moved yet.
    above = max(descriptors) + 1
    copies = {number: fcntl.fcntl(old, fcntl.F_DUPFD, above) for number, old in descriptors.items()}
    for number, copy in copies.items():
        os.dup2(copy, number)
    for number in set(map(int, os.listdir("/dev/fd"))) - descriptors.keys():
        with contextlib.suppress(OSError):  # the descriptor of the listing is closed already
            os.close(number)
