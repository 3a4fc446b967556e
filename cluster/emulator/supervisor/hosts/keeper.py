"""The side of a host: the actor that keeps one node, and the tasks that look at its files.

    STATE/raftdeck/hosted/CLUSTER_ID/nI    the node's data; STATE is the raylet's XDG_STATE_HOME

The keeper is the parent of the node's process. So the node dies with it, and the keeper dies with its raylet
or with the supervisor. The data stays.
"""

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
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

Order = tuple[Any, ...]
"""The name of a method of `Keeper`, and its arguments."""


class Report(NamedTuple):
    """The state of a node's process. `ended` is its exit code, in the first report after its end."""

    now_ns: int
    pid: int | None
    usage: Usage | None
    ended: int | None
    output: bytes


def hosted_dir(cluster_id: str) -> Path:
    """Return the directory of a cluster's nodes on this host."""
    return default_data_dir("x").parent.parent / "hosted" / cluster_id


class Keeper:
    """A Ray actor. Ray runs its methods on the main thread, one after the other."""

    def check_code(self, digest: str) -> None:
        """See `require_code`."""
        require_code(digest)

    def open(self, config: NodeConfig, owner: str, *, has_run: bool) -> None:
        """Make the directories of a node. Raises OSError, also if it runs already, or `has_run` and has no data."""
        self._data_dir = data_dir = hosted_dir(config.cluster_id) / f"n{config.node}"
        if not has_run:
            try:
                claim_directory(data_dir, Identity(config.cluster_id, config.node))
            except IdentityError as error:
                raise OSError(str(error)) from None
        self._require_past()
        if FileLock.is_held(data_dir / "wal" / "LOCK"):
            raise BlockingIOError(
                f"{data_dir} is in use; end the cluster that runs this node first"
            )
        if _owner_of(data_dir.parent) != owner:  # the user may have moved the data directory
            write_atomically(data_dir.parent / OWNER, owner)
        for directory in list(data_dir.parents)[:4]:
            OsFilesystem().sync_dir(str(directory))
        self._run_dir = run_root() / f"hosted.{config.cluster_id[:8]}.n{config.node}"
        make_private(self._run_dir.parent)
        make_private(self._run_dir)
        config = replace(config, run_dir=self._run_dir, data_dir=data_dir)
        self._starter = Starter()
        self._home = LocalBackend(config, "node", (), self._starter)
        self._told_bytes = 0
        self._last: tuple[int, Report] | None = None
        with contextlib.suppress(FileNotFoundError):  # it is the first start
            self._told_bytes = self._home.log.path.stat().st_size

    def step(self, orders: Sequence[Order], number: int = 0) -> Report:
        """Carry out orders, and report. Raises OSError.

        Ray repeats a call whose connection broke. So calls are numbered from 1, and a repeated one only
        gets its report again.
        """
        if self._last is not None and 0 < number <= self._last[0]:
            return self._last[1]
        for name, *arguments in orders:
            getattr(self, name)(*arguments)
        self._starter.reap()
        pid, usage, ended = self._home.pid, self._home.usage(), self._home.reap()
        self._last = number, Report(time.monotonic_ns(), pid, usage, ended, self._new_output())
        return self._last[1]

    def share(self, addresses: Addresses, rules: list[Rule]) -> None:
        """Write the files that a node reads from its run directory."""
        if Addresses.read(self._run_dir) != addresses:
            addresses.write(self._run_dir)
        write_rules(self._run_dir, rules)

    def configure(self, settings: Mapping[str, Any]) -> None:
        """Change the settings with which the node starts."""
        self._home.configure(settings)

    def spawn(self) -> None:
        """Start the node."""
        self._require_past()
        self._home.spawn()

    def signal(self, number: signal.Signals) -> None:
        """Send the node a signal."""
        self._home.signal(number)

    def limit(self, kind: int, soft: int | None) -> None:
        """Set a limit of the node's process."""
        with contextlib.suppress(ProcessLookupError):  # it has just ended
            self._home.limit(kind, soft)

    def close(self) -> None:
        """Remove the run directory, which has the key."""
        shutil.rmtree(self._run_dir, ignore_errors=True)

    def _require_past(self) -> None:
        """The node's own guard is on the same disk, so it cannot notice that this disk was emptied."""
        if not (self._data_dir / IDENTITY_FILE).is_file():
            raise FileNotFoundError(
                f"the files in {self._data_dir} are gone, and without them the node could vote"
                f" twice; restore them, or: raftdeck node replace {self._data_dir.name}"
            )

    def _new_output(self) -> bytes:
        log = self._home.log
        try:
            with log.path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                file.seek(
                    max(self._told_bytes, size - OUTPUT_BYTES_MAX)
                    if self._told_bytes <= size
                    else 0
                )
                output = file.read(OUTPUT_BYTES_MAX)
                self._told_bytes = file.tell()
        except OSError:
            return b""
        log.rotate()
        return output


def remove_data(cluster_id: str, owner: str) -> int | None:
    """Remove all nodes of a cluster from this host. Return the freed bytes. Raises OSError.

    None: they stay, because one runs, or because `owner` is only a copy of their data directory.
    """
    directory = hosted_dir(cluster_id)
    is_foreign = _owner_of(directory) not in (None, owner)
    if is_foreign or any(map(FileLock.is_held, directory.glob("n*/wal/LOCK"))):
        return None
    freed = sum(path.lstat().st_blocks * 512 for path in directory.rglob("*"))
    with contextlib.suppress(FileNotFoundError):  # no node was ever here
        shutil.rmtree(directory)
    for run_dir in run_root().glob(f"hosted.{cluster_id[:8]}.n*"):
        shutil.rmtree(run_dir, ignore_errors=True)  # a keeper that was killed has left the key here
    return freed


def _owner_of(directory: Path) -> str | None:
    path = directory / OWNER
    return path.read_text(encoding="utf-8") if path.is_file() else None
