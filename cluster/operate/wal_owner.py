"""Asks a running cluster about the logs in its data directory. Only the nodes know what is durable, committed and applied."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cluster.common.exits import CommandError
from cluster.common.files.paths import SPEC_FILE
from node.exits import StartError
from node.storage.guard import read_end

if TYPE_CHECKING:
    from cluster.emulator.status.frames import ClusterFrame
    from cluster.emulator.status.nodes import NodeFrame
    from cluster.operate.wal_entries import Evidence

CURRENT_MS: Final = 250
"""An older status is not the answer to the request for its frame."""


@dataclass(frozen=True, slots=True)
class OwnerReport:
    """The status of the cluster in `data_dir`."""

    data_dir: Path
    cluster_id: str
    frame: ClusterFrame

    def node_of(self, directory: str) -> NodeFrame | None:
        """Return the node that has its Raft log in this directory, and not a copy of it."""
        wanted, names = Path(directory).resolve(), self.frame.names
        own = (x for x in self.frame.nodes if self.data_dir / names(x.node) / "wal" == wanted)
        return next(own, None)

    def stored_end(self, directory: str) -> int:
        """Return the position up to which the files of a log must be valid; 0 if it is not known."""
        node = self.node_of(directory)
        return 0 if node is None else stored_end(node)


def stored_end(node: NodeFrame) -> int:
    """Return the durable position of a node that runs. A disk that lies about fsync has kept some of that in memory."""
    wal = node.snapshot.wal if node.snapshot and node.process.state.alive else None
    return 0 if wal is None or wal.unsynced_bytes else wal.durable_position


def recorded_end(directory: str) -> int:
    """Return the durable position that a node has noted beside its directory, as its start reads it; 0 if there is none.

    An invalid frame before it is damage. A valid log that ends before it can also be an older copy, or repaired.
    """
    path = Path(directory).resolve()
    with suppress(StartError, OSError):  # the start reports them
        return read_end(path.parent) if path.name == "wal" else 0
    return 0


def is_current(node: NodeFrame) -> bool:
    """Tell whether a node has answered the request for this frame."""
    return node.fresh and (node.snapshot_age_ms or 0) <= CURRENT_MS


def data_dir_of(directories: Iterable[str]) -> Path | None:
    """Return the data directory of the first cluster that has one of these logs."""
    places = (Path(directory).resolve().parent.parent for directory in directories)
    return next((place for place in places if (place / SPEC_FILE).is_file()), None)


def ask_owner(directories: Iterable[str]) -> OwnerReport | None:
    """Return the status of the cluster that has these logs; None if there is none, or if it does not answer."""
    if (data_dir := data_dir_of(directories)) is None:
        return None
    from cluster.emulator.local import LocalCluster  # a log of `open_wal` does not need it

    with suppress(CommandError), LocalCluster.attach(data_dir) as cluster:
        return OwnerReport(data_dir, cluster.spec.cluster_id, cluster.frame())
    return None


def ask_effects(
    evidence: Evidence, data_dir: Path, frame: ClusterFrame, groups: Iterable[int]
) -> None:
    """Add to `evidence` what the entries of some groups did. Nodes that do not answer add nothing."""
    from cluster.emulator.local import LocalCluster, ask_nodes
    from node.kv.effects import Effects

    with suppress(CommandError), LocalCluster.attach(data_dir) as cluster:
        for group in groups:
            nodes = {x.node: {"group": group} for x in frame.nodes if x.fresh and x.group(group)}
            answers = ask_nodes(cluster, "effects", nodes)
            evidence[group].effects = [Effects.unpacked(*answer) for answer in answers.values()]
