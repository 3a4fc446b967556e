"""Reads the Raft groups of a node from its snapshots and its log, without the node."""

from dataclasses import dataclass
from pathlib import Path

from node.engines.directory import EngineDirectory
from node.kv.machine import KeyValueMachine
from node.ports import Loaded, SnapshotError
from node.raft.types import Index, LogStart, Term
from node.storage.records import batch_of_record
from node.storage.snapshots import SNAPSHOT_DIRECTORY, open_snapshot
from node.wire.compression import BatchCompression
from wal import BatchRef, GroupLog, LogIdentity, OsFilesystem, Recovered
from wal.compression import Codec
from wal.tools.excerpt import record_at


@dataclass(frozen=True, slots=True)
class RaftFiles:
    """One node. Without an `owner`, any snapshot is accepted. The methods raise WalError, OSError."""

    fs: OsFilesystem
    node_dir: Path
    owner: LogIdentity | None
    log: Recovered

    def end(self, group: int) -> LogStart:
        """Return the last entry of a group. Checks its snapshot."""
        snapshot, end = self.snapshot(group), LogStart()
        if snapshot is not None:
            end = snapshot.place
            for _ in snapshot.chunks:
                pass
        for batch in _behind(end, self._group(group)):
            end = LogStart(Index(batch.last_index), Term(batch.term))
        return end

    def snapshot(self, group: int) -> Loaded | None:
        """Open the newest snapshot of a group; None if the log has everything."""
        released = self._group(group).released_index
        try:
            path = str(newest_file(self.node_dir, group))
        except FileNotFoundError:
            if released:
                raise
            return None
        header, loaded = open_snapshot(self.fs.open_read(path), path)
        if self.owner not in (header.owner, None) or header.group != group:
            raise SnapshotError(path, "it belongs to another group, node or cluster")
        if loaded.place.index < released:
            raise SnapshotError(
                path,
                f"the log is released up to {released}, which is after the end of this snapshot",
            )
        return loaded

    def machine(self, group: int, disk: EngineDirectory | None = None) -> KeyValueMachine:
        """Load a group's snapshot, and apply the log behind it."""
        snapshot = self.snapshot(group)
        machine = (
            KeyValueMachine(disk=disk)
            if snapshot is None
            else KeyValueMachine.restore(snapshot.chunks, disk=disk)
        )
        compression = BatchCompression(Codec.NONE, lambda: 0)
        for ref in _behind(LogStart() if snapshot is None else snapshot.place, self._group(group)):
            batch = batch_of_record(record_at(self.fs, self.log.directory, ref.position))
            machine.apply(batch.meta, batch.leader_time_ms, compression.plain(batch))
        return machine

    def _group(self, group: int) -> GroupLog:
        return self.log.groups.get(group, GroupLog())


def newest_file(node_dir: Path, group: int) -> Path:
    """Return a node's newest snapshot of a group. Raises FileNotFoundError if there is none."""
    files = sorted((node_dir / SNAPSHOT_DIRECTORY).glob(f"{group:06d}-*.snap"))
    if not files:
        raise FileNotFoundError(f"{node_dir}: no snapshot of group {group}")
    return files[-1]


def _behind(place: LogStart, log: GroupLog) -> list[BatchRef]:
    """Return the batches of a log that continue a snapshot which ends at `place`.

    There are none if the log does not have the last entry of the snapshot: then the node died while it took
    over a snapshot of another node, which was about to replace this log (`Core.install`).
    """
    ends = {(batch.last_index, batch.term) for batch in log.batches}
    if place.index > log.released_index and (place.index, place.term) not in ends:
        return []
    return [batch for batch in log.batches if batch.base_index > place.index]
