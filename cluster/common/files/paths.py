"""Where a cluster's files are: its run directory (sockets) and its data directory.

    $XDG_RUNTIME_DIR/raftdeck/NAME  or  TMP/raftdeck-UID/NAME      mode 0700, gone after `down`
    DATA (default ${XDG_STATE_HOME:-~/.local/state}/raftdeck/clusters/NAME)
        CLUSTER.json LOCK supervisor.log nI/ log-ends/nI

A directory under the world-writable temporary directory may have been made by someone else, so
owner, mode and kind are checked each time. A lock (flock) is what tells the living from the dead: a
supervisor that was killed leaves its files, and no lock. The run directory itself is locked, and no
file in it: a cleaner of temporary files may remove a file (and systemd-tmpfiles leaves a locked directory
alone). In the data directory it is the file LOCK, because NFS does not lock directories.

docs/reference/formats.md shows the data directory. It also has these internal files:

    log-ends/nI.dlog                           the durable position of a node's distributed log
    timeline  timeline.stamp                   with --kafka: detect a restore (`cluster.common.files.timeline`)
    message-counts                             with --bin: see `cluster.external.maelstrom.counts`
    ports.json                                 with --server: {"1": {"client": [PROXY OR LISTENER, SERVER], …}, …}
    changes.json                               what declared faults have changed (`cluster.kinds.server.changes`)
    HOST_NAMES                                 empty; with --network packets: the nodes have host names of their own
    started/nI                                 empty; with a recipe's [[start]]: the node has been ready once
    nI/SET_UP                                  with --server: the recipe's setup has succeeded
    nI/INCARNATION                             how often the node was started; only for status, and may be deleted

The run directory holds:

    supervisor.lock                            JSON: who holds the lock
    supervisor.control  supervisor.frames      the supervisor's sockets
    nI.control  nI.data  nI.snapshot           a node's sockets for its peers
    nI.client  nI.admin                        its sockets for clients and for the supervisor
    clock                                      the origin of the cluster's time (`node.system.cluster_time`)
    nI.json                                    a node's configuration
    nI.learner                                 empty; the node is a permanent learner
    nI.host                                    with --server: the pid of a node's host
    nI.start                                   with a bootstrap in [[start]]: a node's rank, or that it runs
    step-X.code                                the exit code of a running command of a declared fault
    nI.grpc                                    with --etcd: the socket of the gRPC server behind a node's etcd gateway
    nI.XXXX                                    for a moment, the name of a client's connection to that socket
    nI.acks                                    counts of records that a Kafka gateway acknowledged early (`early_acks`)
    accounts.marks                             with --etcd: which versions of etcd's users may be outdated
    rules.json                                 the active network and clock faults (`node.faults.rules`)
    hardware.json                              with emulated hardware: its settings, for clients, proxies and the switch
    nI.sent  nI.received                       the two directions of a real server's emulated NIC
    fault-N.tally                              a byte for each time that a client fault takes effect
    fault-N.skipped                            a byte for each request that such a fault with --nth has counted
    fault-N.others                             a byte for the beginning and the end of each request beside one that it holds
    requests  requests.limit                   the gateways' record of requests (`cluster.common.files.requests`)
    switch  switch.counts                      with --network packets: where processes get a namespace; the counts of packets
    switch.hosts                               with --network packets: the /etc/hosts of nodes and clients
    loopback.user  loopback.net                with --server: links to the servers' namespaces (`cluster.external.loopback`)
    arrivals                                   when each node last had a request of a client
    observed                                   empty; exists while a test observes the requests of a user's program
    trap-PORT                                  empty; that test asks who calls the port of a dead gateway
    paused  nI.restart                         empty; a real server is frozen; one has just exited on purpose
    addresses.json                             with --on: the hosts and the key
    awaits-client                              empty; exists until the command of raftdeck run connects
    refusals                                   the users whom a listener has refused (`cluster.common.files.refusals`)
    etcd.json  kafka.json  metrics.json        the ports of the gateways
    registry.json  flight.json                 the ports of the services

A socket has the suffix `.shut` while it refuses new connections. With `--bin`, `nI.data`, `nI.client` and
`supervisor.guests` carry JSON lines.
"""

import contextlib
import errno
import fcntl
import json
import os
import re
import shlex
import stat
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, override

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.names import NUMBERED
from node.system import forks
from node.system.channels import CHANNELS, channel_path
from node.system.sockets import SOCKET_PATH_BYTES_MAX, temporary_directory
from wal.common.system.clock import monotonic

DEFAULT_NAME: Final = "deck"
"""Name of a cluster without `--name`."""
LOCK_BYTES_MAX: Final = 16 << 10
LOCK_FILE: Final = "supervisor.lock"
"""In the run directory. It names the process that holds the directory."""
DOWN_FILE: Final = "down"
"""In the run directory: why the supervisor gets SIGTERM. A signal cannot say that, and a request would need an answer."""
LAYOUT_FILE: Final = "ports.json"
"""Only a cluster of real servers has it (`cluster.kinds.server.layout`)."""
DEMO_RUN_DIR: Final = "demo-run"
"""In the data directory of a demo: its evidence and its report."""
SPEC_FILE: Final = "CLUSTER.json"
SUPERVISOR_LOG: Final = "supervisor.log"
DATA_LOCK_FILE: Final = "LOCK"
"""In the data directory. While it is locked, the data is in use."""

_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")


def check_name(name: str) -> str:
    """Return a cluster name that can be a part of a path. Otherwise refuse it (usage)."""
    if not _NAME.fullmatch(name):
        raise UsageError(
            f"cluster name {name!r}: use 1 to 32 of a-z, 0-9, '-' and '_',"
            " beginning with a letter or digit",
        )
    return name


def run_root(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the directory of all run directories of this user. It may not exist yet."""
    runtime = environment.get("XDG_RUNTIME_DIR", "")
    if runtime and Path(runtime).is_absolute() and Path(runtime).is_dir():
        return Path(runtime) / "raftdeck"
    return Path(temporary_directory()) / f"raftdeck-{os.geteuid()}"


def run_dir_of(name: str, environment: Mapping[str, str] = os.environ) -> Path:
    """Return the run directory of a cluster name."""
    return run_root(environment) / check_name(name)


def default_data_dir(name: str, environment: Mapping[str, str] = os.environ) -> Path:
    """Return the default data directory of a cluster."""
    state = environment.get("XDG_STATE_HOME", "")
    base = Path(state) if state and Path(state).is_absolute() else Path.home() / ".local" / "state"
    return base / "raftdeck" / "clusters" / check_name(name)


def config_path(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the path of the settings file."""
    home = environment.get("XDG_CONFIG_HOME", "")
    base = Path(home) if home and Path(home).is_absolute() else Path.home() / ".config"
    return base / "raftdeck" / "config.toml"


def control_path(run_dir: Path) -> Path:
    """Return the supervisor's control socket."""
    return run_dir / "supervisor.control"


def frames_path(run_dir: Path) -> Path:
    """Return the socket on which the supervisor publishes frames."""
    return run_dir / "supervisor.frames"


def check_socket_paths(run_dir: Path, nodes: int) -> None:
    """Refuse a run directory whose socket paths are too long for the kernel."""
    paths = [control_path(run_dir), frames_path(run_dir)]
    paths += [channel_path(run_dir, nodes, lane) for lane in CHANNELS]
    longest = max(paths, key=lambda path: len(os.fsencode(path)))
    length = len(os.fsencode(longest))
    if length > SOCKET_PATH_BYTES_MAX:
        raise UnfitEnvironmentError(
            f"socket path {longest}: it has {length} bytes, but the limit is"
            f" {SOCKET_PATH_BYTES_MAX}; use a shorter --name, or set XDG_RUNTIME_DIR or TMPDIR to"
            " a shorter directory",
        )


def make_private(directory: Path) -> None:
    """Create a directory with mode 0700, or check that an existing one is ours."""
    with contextlib.suppress(FileExistsError):
        try:
            directory.mkdir(mode=0o700)
        except FileExistsError:
            raise
        except OSError as error:
            raise UnfitEnvironmentError(f"{directory}: {error.strerror}") from None
    found = directory.lstat()
    problem = None
    if not stat.S_ISDIR(found.st_mode):
        problem = "is not a directory"
    elif found.st_uid != os.geteuid():
        problem = f"belongs to user {found.st_uid}, not to you"
    elif found.st_mode & 0o077:
        problem = f"is open to others (mode {stat.S_IMODE(found.st_mode):04o}, 0700 is needed)"
    if problem:
        raise UnfitEnvironmentError(
            f"run directory {directory} {problem}; remove it, or set XDG_RUNTIME_DIR"
        )


@dataclass(frozen=True, slots=True)
class Holder:
    """The process that holds a lock, as the lock file names it."""

    pid: int
    name: str
    cluster_id: str
    run_dir: str
    data_dir: str

    @override
    def __str__(self) -> str:
        return f"cluster {self.name!r} (supervisor pid {self.pid})"


class FileLock:
    """An exclusive `flock` on a file or directory; the kernel releases it on any death.

    The file names its holder; for a directory, `LOCK_FILE` in it does. The file is unlinked while it is
    still locked, and a lock on a removed file does not count. So two processes cannot hold "the same"
    lock on two files.
    """

    def __init__(self, path: Path, *, directory: bool = False) -> None:
        """A `directory` is made again if it is missing, because its last holder removes it."""
        self.path = path
        self._is_directory = directory
        self._descriptor: int | None = None

    def acquire(self, holder: Holder, patience_s: float = 0.5) -> bool:
        """Take the lock and write the holder into the file; False if another process has it.

        `patience_s` is for readers: `read_holder` locks the file for microseconds.
        """
        deadline = monotonic() + patience_s
        while not self._try(holder):
            if monotonic() > deadline:
                return False
            time.sleep(0.01)
        return True

    def _open(self) -> int | None:
        """Open the file or directory. None if a directory was removed at this moment."""
        if not self._is_directory:
            flags = os.O_RDONLY if self.path.is_dir() else os.O_RDWR | os.O_CREAT
            return forks.open_withheld(self.path, flags)
        self.path.mkdir(mode=0o700, exist_ok=True)
        try:
            return forks.open_withheld(self.path, os.O_RDONLY | os.O_DIRECTORY)
        except FileNotFoundError:
            return None

    def _try(self, holder: Holder) -> bool:
        if (descriptor := self._open()) is None:
            return False
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not _same_file(descriptor, self.path):
                return False
            named = self.path / LOCK_FILE if self._is_directory else _holder_file(self.path)
            with contextlib.suppress(OSError):  # on a full disk the holder stays unknown
                named.write_text(json.dumps(asdict(holder)) + "\n")
            if _same_file(descriptor, self.path):  # until now it was empty, and could be removed
                self._descriptor, descriptor = descriptor, -1
                return True
        except BlockingIOError:
            return False
        finally:
            if descriptor >= 0:
                forks.close(descriptor)
        return False

    def release(self) -> None:
        """Delete the file and release the lock. Does nothing without the lock."""
        if self._descriptor is not None:
            # Another process may have created a new file in the meantime. That one stays.
            if _same_file(self._descriptor, self.path):
                _holder_file(self.path).unlink(missing_ok=True)
            forks.close(self._descriptor)
            self._descriptor = None

    @staticmethod
    def is_held(path: Path) -> bool:
        """Say whether a living process holds the lock."""
        try:
            with forks.opened(path) as descriptor:
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except FileNotFoundError:
            return False
        except BlockingIOError:
            return True
        return path.is_dir() and FileLock.is_held(path / LOCK_FILE)  # b343ef3 locked this file

    @staticmethod
    def read_holder(path: Path) -> Holder | None:
        """Return the last holder of the lock, running or not; None if it is unknown."""
        try:
            with _holder_file(path).open("rb") as file:
                document = json.loads(file.read(LOCK_BYTES_MAX))
            return Holder(**document)
        except OSError, ValueError, TypeError:
            return None


def _holder_file(path: Path) -> Path:
    return path / LOCK_FILE if path.is_dir() else path


def _same_file(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(path.stat(), os.fstat(descriptor))
    except FileNotFoundError:
        return False


@dataclass(frozen=True, slots=True)
class RunDirectory:
    """A run directory that was found. `alive`: its supervisor holds the lock."""

    name: str
    path: Path
    alive: bool
    holder: Holder | None

    @property
    def leftover(self) -> bool:
        """Whether a supervisor died here. One that is just starting has no files yet."""
        try:
            return not self.alive and any(
                re.fullmatch(_OURS, name) for name in os.listdir(self.path)
            )
        except FileNotFoundError:  # its cluster has just ended
            return False


def list_runs(environment: Mapping[str, str] = os.environ) -> list[RunDirectory]:
    """Return this user's run directories by name, also those of dead supervisors."""
    root = run_root(environment)
    if not root.is_dir():
        return []
    make_private(root)
    return [
        RunDirectory(
            name=path.name,
            path=path,
            alive=FileLock.is_held(path),
            holder=FileLock.read_holder(path),
        )
        for path in sorted(root.iterdir())
        if path.is_dir() and _NAME.fullmatch(path.name)
    ]


def holder_of_data(data_dir: Path, environment: Mapping[str, str] = os.environ) -> Holder | None:
    """Return the living supervisor that uses a data directory; None if there is none.

    The lock in the directory names it. If that file was removed, a run directory does.
    """
    lock = data_dir / DATA_LOCK_FILE
    holder = FileLock.read_holder(lock) if FileLock.is_held(lock) else None
    if holder is not None and holder.run_dir:  # otherwise `raftdeck rm` holds it
        return holder
    place = os.path.realpath(data_dir)
    for run in list_runs(environment):
        if run.alive and run.holder and os.path.realpath(run.holder.data_dir) == place:
            return run.holder
    return None


def how_to_end(holder: Holder | None) -> str:
    """Return the shortest command that ends a cluster, even if its run directory was removed."""
    if holder is None:
        return "raftdeck down"
    running = [run for run in list_runs() if run.alive]
    if not any(run.holder == holder and control_path(run.path).exists() for run in running):
        return f"raftdeck down --cluster {shlex.quote(holder.data_dir)}"
    return "raftdeck down" if len(running) == 1 else f"raftdeck down --cluster {holder.name}"


_OURS: Final = (
    r"(n[0-9]{1,10}\.(control|data|snapshot|client|admin|grpc|json)|supervisor\.(control|frames|guests))(\.shut)?"
    r"|supervisor\.lock|(rules|etcd|kafka|metrics|registry|flight|addresses|hardware)\.json(\.new)?|fault-[0-9]+\.(tally|skipped|others|held)"
    r"|n[0-9]+\.(acks|learner|host(\.new)?|listens|ready|done|starting|sent|received)|accounts\.marks|arrivals|observed|trap-[0-9]+|paused|awaits-client|refusals|slow|clock|down"
    r"|client-rules\.json(\.new)?|link-[0-9]+-[0-9]+\.busy|requests(\.limit)?|n[0-9]+\.[0-9a-f]{4}"
    r"|loopback\.(user|net)|switch(\.counts|\.hosts)?|n[0-9]+\.(re)?start|step-\w{8}\.code|service\.(json(\.new)?|seen)"
)


def nodes_of(run_dir: Path) -> list[int]:
    """Return the nodes of a running cluster, alive or not, in order; none if the cluster is down.

    The supervisor keeps one configuration file for each node, from its first start until it leaves the cluster.
    """
    try:
        names = os.listdir(run_dir)
    except OSError:
        return []
    return sorted(int(found[1]) for name in names if (found := re.fullmatch(r"n(\d+)\.json", name)))


def learners_of(run_dir: Path) -> set[int]:
    """Return the permanent learners among `nodes_of`. Each has an empty file, which `mark_learners` makes."""
    try:
        names = os.listdir(run_dir)
    except OSError:
        return set()
    return {int(found[1]) for name in names if (found := re.fullmatch(r"n(\d+)\.learner", name))}


def mark_learners(run_dir: Path, learners: tuple[int, ...]) -> None:
    """Publish the permanent learners. Raises OSError."""
    for node in learners_of(run_dir).difference(learners):
        (run_dir / f"{NUMBERED(node)}.learner").unlink()
    for node in learners:
        (run_dir / f"{NUMBERED(node)}.learner").touch()


def remove_run_files(run_dir: Path, *, keep: frozenset[str] = frozenset()) -> list[str]:
    """Delete the sockets and files that raftdeck makes. Return the names of all others.

    Files with other names stay, because they may belong to the user.
    """
    strangers = []
    try:
        names = sorted(os.listdir(run_dir))
    except FileNotFoundError:
        return []
    for name in names:
        if name in keep:
            continue
        if re.fullmatch(_OURS, name):
            (run_dir / name).unlink(missing_ok=True)
        else:
            strangers.append(name)
    return strangers


def remove_leftover(run: RunDirectory) -> bool:
    """Remove the run directory of a dead supervisor. False if the supervisor is alive after all."""
    lock = FileLock(run.path, directory=True)
    holder = Holder(os.getpid(), run.name, "", str(run.path), "")
    try:
        if not lock.acquire(holder, patience_s=0):
            return False
    except FileNotFoundError:
        return True
    remove_run_files(run.path, keep=frozenset({LOCK_FILE}))
    lock.release()
    _remove_directory(run.path)
    return True


def _remove_directory(path: Path) -> None:
    try:
        path.rmdir()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENOTEMPTY, errno.EEXIST):
            raise


def remove_empty(directory: Path) -> None:
    """Remove a directory if it is empty."""
    with contextlib.suppress(OSError):  # it contains files of the user, or is a mount point
        directory.rmdir()
