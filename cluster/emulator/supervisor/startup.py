"""The steps with which the supervisor's process begins: its arguments, directories, locks, output and signals.

The *launcher* is the program that starts the supervisor. The *run directory* has the sockets of a running cluster, and
the *data directory* has what outlasts a run.
"""

import argparse
import contextlib
import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from cluster.common.exits import UnfitEnvironmentError
from cluster.common.files.endpoints import Api
from cluster.common.files.paths import (
    DATA_LOCK_FILE,
    LOCK_FILE,
    SUPERVISOR_LOG,
    FileLock,
    Holder,
    check_socket_paths,
    how_to_end,
    make_private,
    remove_empty,
    remove_run_files,
)
from cluster.emulator.spec import SPEC_BYTES_MAX, ClusterSpec, prepare_data_dir
from cluster.emulator.supervisor.children.installation import Installation
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.run_files import await_predecessor
from node.identity import make_directory
from node.system import cluster_time, descriptors
from node.system.machine import raise_descriptor_limit
from node.system.waiting import nonblocking_pipe

STOP_SIGNALS: Final = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP})


def parse_arguments(arguments: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog=f"{__package__}.main")
    parser.add_argument("--spec", required=True, help="a CLUSTER.json, or - for standard input")
    parser.add_argument("--data-dir", type=Path, required=True)
    parser.add_argument("--run-dir", type=Path, required=True)
    parser.add_argument(
        "--lifeline-fd", type=int, help="the cluster stops at end of file on this descriptor"
    )
    parser.add_argument("--report-fd", type=int, help="where the outcome of the start is written")
    parser.add_argument(
        "--node-program",
        type=NodeProgram.decode,
        default=NodeProgram(),
        help="what to run as a node, for tests",
    )
    parser.add_argument(
        "--gateway-installations",
        type=lambda text: msgspec.json.decode(text, type=dict[Api, Installation]),
        default={},
        help="by API, the other installation that runs its gateways",
    )
    return parser.parse_args(arguments)


def read_spec(name: str, data_dir: Path) -> ClusterSpec:
    """Read the specification from a file, or from standard input if the name is "-"."""
    if name == "-":
        # The extra byte lets `from_json` notice an input that is too long.
        return ClusterSpec.from_json(sys.stdin.buffer.read(SPEC_BYTES_MAX + 1), data_dir)
    return ClusterSpec.from_json(Path(name).read_bytes(), data_dir)


@contextlib.contextmanager
def occupy_directories(spec: ClusterSpec, run_dir: Path) -> Iterator[ClusterSpec]:
    """Lock and prepare both directories, and yield the stored specification. On exit, remove the run files.

    The lock on the run directory reserves the cluster's name, and the lock in the data directory reserves its data.
    """
    make_private(run_dir.parent)
    make_private(run_dir)
    check_socket_paths(run_dir, spec.nodes)
    with contextlib.ExitStack() as stack:
        holder = Holder(os.getpid(), spec.name, spec.cluster_id, str(run_dir), str(spec.data_dir))
        stack.callback(remove_empty, run_dir)
        take_lock(stack, run_dir, holder, f"cluster {spec.name!r} is already running")
        await_predecessor(run_dir)
        stack.callback(remove_run_files, run_dir, keep=frozenset({LOCK_FILE}))
        remove_run_files(run_dir, keep=frozenset({LOCK_FILE}))  # those of an earlier run
        with contextlib.suppress(OSError):  # on a full disk, each process takes the wall clock
            cluster_time.publish(run_dir)
        make_data_dir(spec.data_dir)
        take_lock(stack, spec.data_dir / DATA_LOCK_FILE, holder, "data directory in use")
        spec = prepare_data_dir(spec)
        redirect_output(spec.data_dir / SUPERVISOR_LOG)
        yield spec


def check_descriptors(spec: ClusterSpec, nodes: int) -> None:
    """Increase the limit of open files, and check that it lets each of `nodes` Raft nodes accept clients."""
    limit = raise_descriptor_limit()
    needed = descriptors.of_node(nodes, spec.engine, spec.groups) + descriptors.NODE_SPARE
    if spec.kind.runs_raft and limit < needed:
        raise UnfitEnvironmentError(
            f"with {nodes} nodes, each needs {needed} open files, but the hard limit is {limit};"
            " use fewer nodes or groups, or a shell in which `ulimit -n -H` is higher"
        )


def make_data_dir(data_dir: Path) -> None:
    """Create the data directory. Raises `UnfitEnvironmentError`."""
    try:
        make_directory(data_dir)
    except OSError as error:
        raise UnfitEnvironmentError(f"data directory {data_dir}: {error.strerror}") from None


def take_lock(stack: contextlib.ExitStack, path: Path, holder: Holder, complaint: str) -> None:
    """Hold the lock at `path` until `stack` closes, and store `holder` as its owner.

    If another process has it, raise `UnfitEnvironmentError` with `complaint`, that process, and how to stop it.
    """
    is_run_dir = str(path) == holder.run_dir
    lock = FileLock(path, directory=is_run_dir)
    try:
        taken = lock.acquire(holder)
    except OSError as error:
        raise UnfitEnvironmentError(f"{path}: {error.strerror}") from None
    if not taken:
        other = FileLock.read_holder(path)
        who = f": {path.parent} is held by {other or 'another process'}"
        if is_run_dir:  # the complaint names the cluster
            who = f" (supervisor pid {other.pid})" if other else ""
        remedy = f"stop it with: {how_to_end(other)}, or use another --name and --data"
        raise UnfitEnvironmentError(f"{complaint}{who}; {remedy}")
    stack.callback(lock.release)


def redirect_output(path: Path) -> None:
    """Send standard output and standard error to a file from now on, because the terminal may be closed."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC
    descriptor = os.open(path, flags, 0o600)
    os.dup2(descriptor, 1)
    os.dup2(descriptor, 2)
    os.close(descriptor)


def reset_signals() -> None:
    """Undo the signal settings that we inherited from the launcher, before the first child inherits them.

    With a blocked SIGTERM, a node cannot stop cleanly. With an ignored SIGCHLD, the kernel drops exit codes.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def catch_signals() -> int:
    """Have the number of each SIGCHLD and each of `STOP_SIGNALS` written to a pipe. Return the reading end."""
    read_end, write_end = nonblocking_pipe()
    signal.set_wakeup_fd(write_end)
    for number in (*STOP_SIGNALS, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)  # only a signal with a handler reaches the pipe
    # Restart the system calls that SIGCHLD interrupts: it is frequent, and not every library retries them.
    signal.siginterrupt(signal.SIGCHLD, False)
    return read_end


def report(descriptor: int | None, document: dict[str, Any]) -> None:
    """Report to the launcher how the start went: one line of JSON, then end of file."""
    if descriptor is not None:
        with contextlib.suppress(BrokenPipeError):  # the launcher did not wait
            os.write(descriptor, json.dumps(document).encode() + b"\n")
        os.close(descriptor)
