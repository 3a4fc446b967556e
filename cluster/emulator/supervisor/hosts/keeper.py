"""The code that runs on a host: the *keeper*, a Ray actor that runs one node, and the task that removes the data.

    STATE/raftdeck/hosted/CLUSTER_ID/nI    the node's data; STATE is the raylet's XDG_STATE_HOME

The keeper is the parent of the node's process. So the node dies with it, and the keeper dies with the raylet
(Ray's daemon on the host) or with the supervisor. The data stays.
"""

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from cluster.common.files.paths import FileLock, default_data_dir, make_private, run_root
from cluster.emulator.supervisor.children.process_backend import LocalBackend, Usage
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.hosts.code import require_code
from node.config import NodeConfig
from node.faults.rules import Rule, write_rules
from node.identity import IDENTITY_FILE, Identity, IdentityError, claim_directory, write_atomically
from node.transport.tcp import Addresses
from wal import OsFilesystem

OUTPUT_BYTES_MAX: Final = 64 << 10
"""Of the node's output in one report. If there is more, the report has the end."""
OWNER: Final = "owner"
"""A file beside the nodes. It names the data directory that last started one of them."""


@dataclass(frozen=True, slots=True)
class Share:
    """Write the files that the node reads from its run directory. The rules' times are on the host's clock."""

    addresses: Addresses
    rules: list[Rule]


@dataclass(frozen=True, slots=True)
class Spawn:
    """Start the node, with these changes to its configuration."""

    settings: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class SendSignal:
    """Send the node a signal."""

    number: signal.Signals


@dataclass(frozen=True, slots=True)
class SetLimit:
    """Set a resource limit of the node's process (`ProcessBackend.limit`)."""

    kind: int
    soft: int | None


type Order = Share | Spawn | SendSignal | SetLimit
"""What the supervisor asks of a keeper."""


class Report(NamedTuple):
    """The state of a node's process. `ended` is its exit code, in the first report after its end."""

    now_ns: int
    pid: int | None
    usage: Usage | None
    ended: int | None
    output: bytes


def hosted_dir(cluster_id: str) -> Path:
    """Return the directory of a cluster's nodes on this host."""
    # Any cluster name will do: only the directory STATE/raftdeck above it is needed.
    clusters_dir = default_data_dir("any").parent
    return clusters_dir.parent / "hosted" / cluster_id


class Keeper:
    """A Ray actor that runs one node on its host. Ray calls its methods on the main thread, one after the other."""

    def check_code(self, digest: str) -> None:
        """Raise OSError unless this host runs the code with the supervisor's digest."""
        require_code(digest)

    def open(self, config: NodeConfig, owner: str, *, has_run: bool) -> None:
        """Prepare the directories of a node. `owner` names the supervisor's data directory (`owner_of`).

        Raises OSError, also if the node is running already, or if its data is gone although `has_run` is true.
        """
        data_dir = hosted_dir(config.cluster_id) / f"n{config.node}"
        self._data_dir = data_dir
        if not has_run:
            try:
                claim_directory(data_dir, Identity(config.cluster_id, config.node))
            except IdentityError as error:
                raise OSError(str(error)) from None
        self._require_data()
        if FileLock.is_held(data_dir / "wal" / "LOCK"):
            raise BlockingIOError(
                f"{data_dir} is in use; end the cluster that runs this node first"
            )
        if _owner_of(data_dir.parent) != owner:  # the user may have moved the data directory
            write_atomically(data_dir.parent / OWNER, owner)
        # Make the new path durable: the cluster's directory, `hosted`, `raftdeck` and the state directory.
        for directory in data_dir.parents[:4]:
            OsFilesystem().sync_dir(str(directory))
        self._run_dir = run_root() / f"hosted.{config.cluster_id[:8]}.n{config.node}"
        make_private(self._run_dir.parent)
        make_private(self._run_dir)
        config = replace(config, run_dir=self._run_dir, data_dir=data_dir)
        self._starter = Starter()
        self._home = LocalBackend(config, "node", (), self._starter)
        self._last_call = 0
        self._last_report: Report | None = None
        # The offset in the node's log up to which output was reported. Output from before this keeper is skipped.
        self._reported_bytes = 0
        with contextlib.suppress(FileNotFoundError):  # it is the first start
            self._reported_bytes = self._home.log.path.stat().st_size

    def step(self, orders: Sequence[Order], number: int = 0) -> Report:
        """Carry out the orders, and report the state of the node's process. Raises OSError.

        Ray repeats a call whose connection broke. So `number` counts the calls from 1, and a repeated call only gets
        the last report again. A call with the number 0 is always carried out.
        """
        if self._last_report is not None and 0 < number <= self._last_call:
            return self._last_report
        for order in orders:
            self._carry_out(order)
        self._starter.reap()
        pid = self._home.pid  # read it first, because `reap` clears it
        usage = self._home.usage()
        exit_code = self._home.reap()
        self._last_report = Report(time.monotonic_ns(), pid, usage, exit_code, self._new_output())
        self._last_call = number
        return self._last_report

    def _carry_out(self, order: Order) -> None:
        """Carry out one order. Raises OSError."""
        match order:
            case Share(addresses, rules):
                if Addresses.read(self._run_dir) != addresses:
                    addresses.write(self._run_dir)
                write_rules(self._run_dir, rules)
            case Spawn(settings):
                self._home.configure(settings)
                self._require_data()
                self._home.spawn()
            case SendSignal(number):
                self._home.signal(number)
            case SetLimit(kind, soft):
                with contextlib.suppress(ProcessLookupError):  # the node has just ended
                    self._home.limit(kind, soft)

    def close(self) -> None:
        """Remove the run directory, which has the cluster's secret key."""
        shutil.rmtree(self._run_dir, ignore_errors=True)

    def _require_data(self) -> None:
        """Raise FileNotFoundError if the node's data is gone.

        The node cannot notice that itself: on an emptied disk, it would start like a new node.
        """
        if not (self._data_dir / IDENTITY_FILE).is_file():
            raise FileNotFoundError(
                f"the files in {self._data_dir} are gone, and without them the node could vote"
                f" twice; restore them, or: raftdeck node replace {self._data_dir.name}"
            )

    def _new_output(self) -> bytes:
        """Return what the node has written to its log since the last report, at most `OUTPUT_BYTES_MAX` bytes."""
        log = self._home.log
        try:
            with log.path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                was_rotated = size < self._reported_bytes
                start = 0 if was_rotated else max(self._reported_bytes, size - OUTPUT_BYTES_MAX)
                file.seek(start)
                output = file.read(OUTPUT_BYTES_MAX)
                self._reported_bytes = file.tell()
        except OSError:
            return b""
        log.rotate()
        return output


def remove_data(cluster_id: str, owner: str) -> int | None:
    """Remove the data of all nodes of a cluster from this host, and return the freed bytes. Raises OSError.

    Return None and remove nothing if a node is running, or if the data belongs to another data directory than `owner`.
    """
    directory = hosted_dir(cluster_id)
    is_foreign = _owner_of(directory) not in (None, owner)
    if is_foreign or any(map(FileLock.is_held, directory.glob("n*/wal/LOCK"))):
        return None
    # `st_blocks` counts units of 512 bytes.
    freed = sum(path.lstat().st_blocks * 512 for path in directory.rglob("*"))
    with contextlib.suppress(FileNotFoundError):  # no node was ever here
        shutil.rmtree(directory)
    for run_dir in run_root().glob(f"hosted.{cluster_id[:8]}.n*"):
        # A keeper that was killed leaves its run directory behind, with the cluster's secret key.
        shutil.rmtree(run_dir, ignore_errors=True)
    return freed


def _owner_of(directory: Path) -> str | None:
    """Return the content of a cluster's `OWNER` file; None if there is none."""
    path = directory / OWNER
    return path.read_text(encoding="utf-8") if path.is_file() else None
