"""Checks whether this machine can run clusters: one check per question, each with a measured answer.

A check returns a `Diagnosis`: fit, unusual (works, but a figure or a habit will differ) or unfit
(`raftdeck up` would fail), with what was found and what to do. Nothing is guessed from a version
where it can be tried.
"""

import os
import platform
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

from cluster.common.exits import CommandError
from cluster.common.files.endpoints import APIS, Api
from cluster.common.files.paths import (
    check_socket_paths,
    control_path,
    list_runs,
    make_private,
    run_dir_of,
    run_root,
)
from cluster.external.switch.support import obstacle
from cluster.external.tracer import support
from node.engines import go_program
from node.system.features import lacking
from node.system.machine import usable_cpus
from node.system.orphans import kernel_ends_orphans
from node.system.sockets import temporary_directory
from node.system.waiting import readable
from wal.common import extras
from wal.common.system.sync import datasync, sync

DOCTOR_SCHEMA: Final = "raftdeck.doctor/1"
FREE_BYTES_MIN: Final = 1 << 30
"""A cluster of 5 nodes with a segment, a spare and a fill step each: 5 × 132 MiB."""
FSYNC_SAMPLES: Final = 40
FSYNC_MS_UNUSUAL: Final = 30.0
"""Above this, a heartbeat interval (50 ms) has no time for two syncs."""
_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
_NETWORK: Final = frozenset({"nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "fuse.sshfs"})

Verdict = Literal["fit", "unusual", "unfit"]


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of one check of the machine."""

    name: str
    verdict: Verdict
    found: str
    remedy: str = ""


def examine(data_dir: Path) -> list[Diagnosis]:
    """Run every check. A check that fails unexpectedly counts as unfit, with its error."""
    findings = []
    for name, check in CHECKS.items():
        try:
            findings.append(check(name, data_dir))
        except (OSError, ValueError, ImportError, AttributeError, CommandError) as error:
            findings.append(Diagnosis(name, "unfit", f"{type(error).__name__}: {error}"))
    return findings


def _python(name: str, _: Path) -> Diagnosis:
    found = f"{platform.python_implementation()} {platform.python_version()} ({sys.executable})"
    usual = platform.python_implementation() == "CPython"
    return Diagnosis(name, "fit" if usual else "unusual", found)


def _platform(name: str, _: Path) -> Diagnosis:
    found = f"{platform.system()} {platform.release()} {platform.machine()}"
    if sys.platform == "linux":
        return Diagnosis(name, "fit", found)
    return Diagnosis(name, "unusual", found, "raftdeck is tested on Linux only")


def _features(name: str, _: Path) -> Diagnosis:
    if missing := lacking():
        found = f"not on this system: {', '.join(missing)}"
        return Diagnosis(name, "unusual", found, "use Linux for these, for example in a container")
    return Diagnosis(name, "fit", "all work on this system")


def _power_cuts(name: str, _: Path) -> Diagnosis:
    """Watch a small program, as disk faults on other programs and `crash-test` do."""
    if reason := support.refusal():
        remedy = "crash-test and disk faults on other programs are refused; raftdeck's own nodes have theirs"
        return Diagnosis(name, "unusual", f"no program's disk can be watched: {reason}", remedy)
    found = "ptrace and seccomp can watch any program's disk"
    if platform.machine() != "x86_64":
        return Diagnosis(name, "unusual", found, "this is tested on x86-64 only")
    return Diagnosis(name, "fit", found)


def _packets(name: str, _: Path) -> Diagnosis:
    """Make a network namespace, as `--network packets` does. Real servers need one to keep other users out."""
    if found := obstacle():
        text = f"no --network packets, and without namespaces --server needs --open-to all: {found.reason}"
        return Diagnosis(name, "unusual", text, found.remedy)
    return Diagnosis(name, "fit", "real servers can get network namespaces of their own")


def _libraries(name: str, _: Path) -> Diagnosis:
    import msgpack
    import psutil
    import zmq

    found = (
        f"pyzmq {zmq.__version__} (libzmq {zmq.zmq_version()}), msgpack"
        f" {'.'.join(map(str, msgpack.version))}, psutil {psutil.__version__}"
    )
    if not zmq.has("ipc"):
        return Diagnosis(name, "unfit", f"{found}; no ipc transport", "install another pyzmq wheel")
    return Diagnosis(name, "fit", found)


def _versions(name: str, _: Path) -> Diagnosis:
    """Compare the installed libraries with raftdeck's bounds. An extra that is not installed is no fault."""
    if not (declared := extras.declared()):
        return Diagnosis(
            name, "unusual", "unknown: raftdeck is not installed", "install it with pip"
        )
    wrong: dict[str, extras.ExtraError] = {}
    for extra in declared:
        try:
            extras.require(extra, install=False)
        except extras.ExtraError as error:
            if extra == extras.CORE or not error.is_missing:
                wrong[extra] = error
    if not wrong:
        return Diagnosis(name, "fit", "all installed libraries have supported versions")
    found = [error.problem for error in wrong.values()]
    remedies = [_remedy_for(extra, error) for extra, error in wrong.items()]
    verdict: Verdict = "unfit" if extras.CORE in wrong else "unusual"
    return Diagnosis(name, verdict, "; ".join(dict.fromkeys(found)), "; ".join(remedies))


def _remedy_for(extra: str, error: extras.ExtraError) -> str:
    if extra in APIS:
        return f"the {extra} gateways have their own check; only raftdeck's own clients need more: {error.remedy}"
    return error.remedy


def _gateways(api: Api, name: str, _: Path) -> Diagnosis:
    """Find the libraries of an API's gateways, as a cluster's start does. An extra that is not installed is no fault."""
    from cluster.emulator.supervisor.children.gateway_libraries import installation_for

    try:
        other = installation_for(api, install=False)
    except extras.ExtraError as error:
        if error.is_missing:
            return Diagnosis(name, "fit", f"optional; {error.problem}")
        return Diagnosis(name, "unusual", f"cannot start: {error.problem}", error.remedy)
    owner = f"a separate installation ({other.python})" if other else "this installation"
    return Diagnosis(name, "fit", f"use the libraries of {owner}")


def _badger(name: str, _: Path) -> Diagnosis:
    """Like an extra that is not installed, a missing Go is no fault. This builds nothing."""
    if (program := go_program.program_path()).exists():
        return Diagnosis(name, "fit", f"built: {program}")
    try:
        return Diagnosis(name, "fit", f"{go_program.find_go()} will build it on first use")
    except go_program.BuildError as error:
        return Diagnosis(name, "fit", f"optional; {error}")


def _ipc(name: str, _: Path) -> Diagnosis:
    """Send a message over an ipc socket in a private directory."""
    import zmq

    with (
        tempfile.TemporaryDirectory(prefix="raftdeck-", dir=temporary_directory()) as directory,
        zmq.Context() as context,
        context.socket(zmq.ROUTER) as here,
        context.socket(zmq.DEALER) as there,
    ):
        here.linger = there.linger = 0
        here.bind(f"ipc://{directory}/s")
        there.connect(f"ipc://{directory}/s")
        there.send(b"")
        if not here.poll(2000):
            return Diagnosis(name, "unfit", "a message over an ipc socket did not arrive")
    return Diagnosis(name, "fit", "a message arrived over an ipc socket")


def _prctl(name: str, _: Path) -> Diagnosis:
    if kernel_ends_orphans():
        return Diagnosis(name, "fit", "PR_SET_PDEATHSIG is available")
    return Diagnosis(
        name, "unusual", "no PR_SET_PDEATHSIG; a watchdog ends orphans", "expect slower starts"
    )


def _lifeline(name: str, _: Path) -> Diagnosis:
    read_end, write_end = os.pipe()
    os.close(write_end)
    ready = readable([read_end], 1)
    os.close(read_end)
    if not ready:
        return Diagnosis(name, "unfit", "the closing of a pipe is not detected")
    return Diagnosis(name, "fit", "the closing of a pipe is detected")


def _checksum(name: str, _: Path) -> Diagnosis:
    from wal import checksum

    active = checksum.active()
    started = time.perf_counter_ns()
    checksum.crc32c(bytes(1 << 20))
    elapsed_ns = time.perf_counter_ns() - started
    found = f"{active}, {(1 << 20) / elapsed_ns:.2f} GB/s"
    if "crcmod" in active:
        return Diagnosis(name, "unusual", found, "install crc32c: it is 50 times as fast")
    return Diagnosis(name, "fit", found)


def _file_system(name: str, data_dir: Path) -> Diagnosis:
    import psutil

    place = _existing(data_dir)
    mounts = [p for p in psutil.disk_partitions(all=True) if place.is_relative_to(p.mountpoint)]
    mount = max(mounts, key=lambda p: len(p.mountpoint), default=None)
    kind = mount.fstype if mount else "unknown"
    free = psutil.disk_usage(str(place)).free
    found = f"{kind} at {place}, {free / 1e9:.1f} GB free"
    if not os.access(place, os.W_OK | os.X_OK):
        return Diagnosis(name, "unfit", f"{found}; not writable", "give --data another directory")
    if kind in _MEMORY:
        return Diagnosis(
            name, "unusual", found, "fsync does nothing in memory; use a directory on a disk"
        )
    if kind in _NETWORK:
        return Diagnosis(name, "unusual", found, "locks and fsync differ over a network")
    if free < FREE_BYTES_MIN:
        return Diagnosis(name, "unusual", found, "5 nodes need about 0.7 GB to begin with")
    return Diagnosis(name, "fit", found)


def _fsync(name: str, data_dir: Path) -> Diagnosis:
    """Overwrite 4 KiB and sync, as the log does in a recycled segment."""
    times_ms = []
    with tempfile.TemporaryFile(dir=_existing(data_dir)) as file:
        descriptor = file.fileno()
        os.pwrite(descriptor, bytes(4096 * FSYNC_SAMPLES), 0)
        sync(descriptor)
        for number in range(FSYNC_SAMPLES):
            started = time.perf_counter_ns()
            os.pwrite(descriptor, b"\x01" * 4096, number * 4096)
            datasync(descriptor)
            times_ms.append((time.perf_counter_ns() - started) / 1e6)
    median, worst = statistics.median(times_ms), max(times_ms)
    found = f"4 KiB write and sync: median {median:.3f} ms, slowest of {len(times_ms)} {worst:.1f}"
    if median > FSYNC_MS_UNUSUAL:
        return Diagnosis(name, "unusual", f"{found} ms", "raise --heartbeat-ms and --election-ms-*")
    return Diagnosis(name, "fit", f"{found} ms")


def _log_policies(name: str, data_dir: Path) -> Diagnosis:
    """Try what a log's policy may need from the file system."""
    from wal import OsFilesystem
    from wal.policy import CAPABILITIES

    with tempfile.TemporaryDirectory(dir=_existing(data_dir)) as directory:
        present = OsFilesystem().capabilities(directory)
    missing = [each for each in CAPABILITIES if each not in present]
    found = ", ".join(each for each in CAPABILITIES if each in present) or "none"
    if missing:
        remedy = (
            "policies that need these features use a fallback; raftdeck bench wal shows the cost"
        )
        return Diagnosis(name, "unusual", f"{found}; without {', '.join(missing)}", remedy)
    return Diagnosis(name, "fit", found)


def _run_directory(name: str, _: Path) -> Diagnosis:
    root = run_root()
    if root.exists():
        make_private(root)
    run_dir = run_dir_of("x" * 32)
    length = len(os.fsencode(control_path(run_dir)))
    check_socket_paths(run_dir, 15)
    return Diagnosis(name, "fit", f"{root}; the longest name gives a socket path of {length} bytes")


def _leftovers(name: str, _: Path) -> Diagnosis:
    dead = [run.name for run in list_runs() if run.leftover]
    if dead:
        return Diagnosis(
            name, "unusual", f"left over: {', '.join(dead)}", "raftdeck ls removes them"
        )
    return Diagnosis(name, "fit", "none")


def _processors(name: str, _: Path) -> Diagnosis:
    usable = usable_cpus()
    found = f"{usable} usable of {os.cpu_count()}"
    if usable < 2:  # the leader and one follower work at the same time
        return Diagnosis(name, "unusual", found, "expect slower elections and lower rates")
    return Diagnosis(name, "fit", found)


def _existing(path: Path) -> Path:
    """Return the path, or its nearest parent that exists."""
    return next(place for place in (path, *path.parents) if place.is_dir())


CHECKS: Final[dict[str, Callable[[str, Path], Diagnosis]]] = {
    "python": _python,
    "platform": _platform,
    "features": _features,
    "power cuts": _power_cuts,
    "packets": _packets,
    "libraries": _libraries,
    "versions": _versions,
    **{f"{api} gateways": partial(_gateways, api) for api in APIS},
    "engine badger": _badger,
    "ipc": _ipc,
    "prctl": _prctl,
    "lifeline": _lifeline,
    "checksum": _checksum,
    "file system": _file_system,
    "fsync": _fsync,
    "log policies": _log_policies,
    "run directory": _run_directory,
    "leftover run directories": _leftovers,
    "processors": _processors,
}


def document(findings: Iterable[Diagnosis]) -> dict[str, Any]:
    """Return the JSON document of `raftdeck doctor --json`."""
    found = list(findings)
    return {
        "schema": DOCTOR_SCHEMA,
        "fit": all(finding.verdict != "unfit" for finding in found),
        "checks": [asdict(finding) for finding in found],
    }
