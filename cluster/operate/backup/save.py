"""Makes a backup of a running cluster from the snapshots of its nodes.

Theory of operation. A linearizable read tells the revision of every group. Everything that was acknowledged
before has at most this revision. Then the leader of each group is asked for a snapshot of what it has applied
by now, which is copied when the node has written it. A snapshot of a lower revision comes from a node that is
no longer the leader: it is not taken, and the new leader is asked.

So each group is saved as it was at one moment after the command began. The moments differ between groups.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import BinaryIO, Final

from cluster.client.types import ClientError, Range
from cluster.local import LocalCluster
from cluster.operate.backup.archive import GroupTotals, write_backup
from cluster.supervisor.control import Control
from cluster.system.closing import Closing
from cluster.system.exits import CommandError, UnavailableError
from node.kv.chunks import SnapshotTotals
from node.storage.snapshots import SNAPSHOT_DIRECTORY, open_snapshot
from wal import OsFilesystem

ASK_S: Final = 2.0
"""A healthy node answers in a ms."""
LOOK_S: Final = 0.02


def save(cluster: LocalCluster, path: Path, timeout_s: float) -> list[GroupTotals]:
    """Write a backup to `path`.

    `UnavailableError` if no node answers, or writes a snapshot, for `timeout_s`.
    """
    cluster.spec.require_local("snapshot save")
    try:
        with cluster.client() as client:
            revisions = client.range(Range(limit=1), timeout_s).revisions
    except ClientError as error:
        raise UnavailableError(f"{error}; nothing was saved") from None
    with _Nodes(cluster, timeout_s) as nodes:
        found = (nodes.snapshot(group, revision) for group, revision in enumerate(revisions))
        return write_backup(path, cluster.spec, found)


class _Nodes(Closing):
    """Asks the nodes of a cluster for their snapshots."""

    def __init__(self, cluster: LocalCluster, timeout_s: float) -> None:
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._deadline = time.monotonic() + timeout_s
        self._frame = cluster.frame()
        self._controls: dict[int, Control] = {}

    def close(self) -> None:
        """Disconnect."""
        for control in self._controls.values():
            control.close()

    def snapshot(self, group: int, revision: int) -> tuple[str, BinaryIO]:
        """Return the name and the open file of a new snapshot that has at least `revision`."""
        while True:
            leader = self._frame.leader(group)
            trouble = "it has no leader"
            if leader is not None:
                try:
                    path = self._taken(leader, group)
                    if _revision(path) >= revision:
                        self._deadline = time.monotonic() + self._timeout_s
                        return path.name, path.open("rb")
                    trouble = f"n{leader} no longer leads"
                except FileNotFoundError:
                    trouble = f"n{leader} has replaced its snapshot"
                except CommandError as error:  # the node may have ended: ask the next leader
                    trouble = str(error)
            self._wait(f"group {group} cannot be saved: {trouble}")
            self._frame = self._cluster.frame()

    def _taken(self, node: int, group: int) -> Path:
        """Let a node write a snapshot of all that it has applied. Return the file."""
        control = self._controls.get(node)
        if control is None:
            control = self._controls[node] = Control(self._cluster.run_dir, node)
        answer = control.request("snapshot", {"group": group}, ASK_S)
        index = answer["applied"]
        while answer["snapshot"] < index:
            if answer["writing"]:  # a large state takes minutes
                self._deadline = time.monotonic() + self._timeout_s
            self._wait(f"n{node} does not finish its snapshot of group {group}; see: raftdeck logs")
            answer = control.request("snapshot", {"group": group, "index": index}, ASK_S)
        return newest_file(self._cluster.spec.node_dir(node), group)

    def _wait(self, complaint: str) -> None:
        if time.monotonic() > self._deadline:
            raise UnavailableError(f"{complaint}; nothing was saved")
        time.sleep(LOOK_S)


def newest_file(node_dir: Path, group: int) -> Path:
    """Return a node's newest snapshot of a group. Raises FileNotFoundError if there is none."""
    files = sorted((node_dir / SNAPSHOT_DIRECTORY).glob(f"{group:06d}-*.snap"))
    if not files:
        raise FileNotFoundError(f"{node_dir}: no snapshot of group {group}")
    return files[-1]


def _revision(path: Path) -> int:
    _, loaded = open_snapshot(OsFilesystem().open_read(str(path)), str(path))
    return SnapshotTotals.of_chunk(next(loaded.chunks, b"")).revision
