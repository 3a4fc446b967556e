"""Starts the process of each query. A fork takes milliseconds, and loading the SQL engine a second.

    python -P -m cluster.services.flight.forker RUN_DIR SERVER_PID

Its stdin is a socket, on which the server sends one end of a new pair for each query. The fork and the server then
exchange frames over that pair:

    fork    STARTED, with its pid
    server  a `Job` as one line of JSON
    fork    any number of MESSAGE, and then DONE, or FAILED with a status and a text

It must never run a query itself, because the engine's threads do not survive a fork.
"""

import contextlib
import os
import resource
import signal
import socket
import struct
import sys
import traceback
from enum import IntEnum
from importlib import import_module
from pathlib import Path
from typing import Final

import msgspec

from node.system.orphans import die_with_parent
from node.system.processes import be_first_oom_victim

HEAD: Final = struct.Struct("!BQ")
"""A `Frame`, and the length of its content."""
_NICE: Final = 5
"""The nodes and the streams of logs come first."""
_WORKER: Final = f"{__package__}.worker"


class Frame(IntEnum):
    """What a query's process sends."""

    STARTED = 0
    MESSAGE = 1
    DONE = 2
    FAILED = 3


class Job(msgspec.Struct, frozen=True):
    """With `only_schema`, the only message is the schema in Arrow's format. Otherwise all are `FlightData`."""

    sql: str
    only_schema: bool = False


def _run_query(link: socket.socket, run_dir: Path) -> None:
    def send(frame: Frame, content: bytes) -> None:
        link.sendall(HEAD.pack(frame, len(content)))
        link.sendall(content)

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.nice(_NICE)
    be_first_oom_victim()
    with contextlib.suppress(ConnectionError):  # the call has ended
        send(Frame.STARTED, b"%d" % os.getpid())
        if line := link.makefile("rb").readline():
            import_module(_WORKER).answer(run_dir, msgspec.json.decode(line, type=Job), send)


def serve(requests: socket.socket, run_dir: Path) -> None:
    """Fork for each request, until the server closes its socket."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the forks
    forker = os.getpid()
    while descriptors := socket.recv_fds(requests, 1, 1)[1]:
        with socket.socket(fileno=descriptors[0]) as link:
            try:
                if os.fork():
                    continue
            except OSError:  # the running queries would end with this process
                traceback.print_exc()
                continue
            try:
                requests.close()
                if die_with_parent(forker):
                    _run_query(link, run_dir)
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(0)


if __name__ == "__main__":
    # On macOS a fork is unsafe after native libraries were loaded, so there each query loads the engine.
    if sys.platform == "linux" and die_with_parent(int(sys.argv[2])):
        import_module(_WORKER)
    serve(socket.socket(fileno=os.dup(0)), Path(sys.argv[1]))
