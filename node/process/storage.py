"""Everything that a node process keeps on its disk: how it opens, checks and closes. Main thread."""

import contextlib
from collections import deque

from node.config import DISK_ENGINES, NodeConfig
from node.console import say
from node.dlog.directory import DlogDirectory
from node.engines.directory import EngineDirectory
from node.engines.switch import clear_other_engines
from node.engines.writes import EngineWrites
from node.process.disk_full import DiskFullRecovery
from node.process.start import Start
from node.process.stopping import StopState
from node.process.upkeep import Upkeep
from node.raft.types import GroupId, Index
from node.runtime.multiraft import MultiRaft
from node.storage.snapshots import SNAPSHOT_DIRECTORY, OperationThread, SnapshotStore
from node.storage.store import WalStore
from node.system.waiting import Wake
from wal import LogIdentity, SegmentIO


class NodeStorage:
    """The Raft log, the snapshots, the engines, and the records of the distributed log."""

    def __init__(
        self, config: NodeConfig, start: Start, wake: Wake, opening: contextlib.ExitStack
    ) -> None:
        """Open the snapshots, the engines and the distributed log. `start` holds the Raft log, which is already open.

        The callbacks that release them go onto `opening`, which runs them if the start fails or the node ends.
        """
        # The store tells the guard, which detects lost log files, how far the log is durable.
        # `wake` lets the log's thread interrupt the main loop's wait.
        self.store = WalStore(start.log, start.recovered, wake, start.guard.reached)
        self.store.emulated = start.disk.emulated
        self.snapshots = self._open_snapshots(config, start, wake, opening)
        self.engines = self._open_engines(config, start)
        self.dlog = DlogDirectory(config, start.disk.filesystem, self.store, wake)
        opening.callback(self.dlog.abort)

    def close(self) -> None:
        """Close the distributed log and the storage engines after a clean stop. The caller closes the Raft log."""
        self.dlog.close()
        for engine in self.engines:
            engine.close()

    def close_and_clear_engines(self, reason: str) -> None:
        """Close as `close` does, but make the next start rebuild the engines."""
        self.dlog.close()
        for engine in self.engines:
            engine.clear(reason)
            engine.close()

    def _open_snapshots(
        self, config: NodeConfig, start: Start, wake: Wake, opening: contextlib.ExitStack
    ) -> SnapshotStore:
        """Create the directory of the snapshots, start the thread that writes them, and return their store."""
        filesystem = start.disk.filesystem
        directory = str(config.data_dir / SNAPSHOT_DIRECTORY)
        filesystem.mkdirs(directory)
        thread = OperationThread(SegmentIO(filesystem, directory), logged=self._logged_bytes)
        opening.callback(thread.close)
        identity = LogIdentity(config.cluster_id_bytes, config.node)
        snapshots = SnapshotStore(
            filesystem, directory, identity, thread, wake, reserve_bytes=config.wal.reserve
        )
        snapshots.on_read = start.catch_up.read_snapshot
        return snapshots

    def _logged_bytes(self) -> int:
        logs = (self.store.log, self.dlog.log)
        return sum(log.bytes_written for log in logs if log is not None)

    def _open_engines(self, config: NodeConfig, start: Start) -> list[EngineDirectory]:
        """Open the engine of each group, if engines are on disk. Remove the files of other kinds of engine."""

        def verify_snapshot(group: int) -> None:
            """Read a group's newest snapshot to its end, so that damage raises an error before an engine is removed."""
            recovered = start.recovered.groups.get(group)
            # The log no longer has the entries up to this index, so the snapshot must cover them.
            released = Index(recovered.released_index if recovered else 0)
            if snapshot := self.snapshots.newest(GroupId(group), released):
                deque(snapshot.chunks, maxlen=0)  # reading a chunk verifies its checksum

        clear_other_engines(config, verify_snapshot, say)
        if config.engine not in DISK_ENGINES:
            return []
        return [EngineDirectory(config, group, say) for group in range(config.groups)]


class StorageChecks:
    """The periodic checks of the files and the disk."""

    def __init__(
        self,
        config: NodeConfig,
        start: Start,
        storage: NodeStorage,
        node: MultiRaft,
        stop: StopState,
    ) -> None:
        self.due_ns = start.guard.check_at
        """When `run` is due, on the machine's clock."""
        self._guard = start.guard
        self._storage = storage
        self._stop = stop
        self._upkeep = Upkeep(config, node, storage.snapshots, start.disk.filesystem)
        """Replaces deleted snapshots, finds deleted socket files, and reports stalls."""
        self._disk_full = DiskFullRecovery(node, storage.store.log, storage.dlog, storage.engines)
        """Frees space, or asks for a restart, if the disk stays full."""
        self._engine_writes = EngineWrites(storage.engines, start.disk.emulated)

    def run(self, now: int) -> None:
        """Run the periodic checks. Raise an error if the log was deleted or replaced.

        Request a restart if writes have been stuck on a full disk for too long, or if a socket file was removed.
        """
        storage = self._storage
        self._guard.check(storage.store.log, now)
        self.due_ns = self._guard.check_at
        storage.dlog.check(now)
        self._upkeep.check(now)
        self._disk_full.check(now)
        if storage.engines:
            self._engine_writes.check(now)
        if self._disk_full.needs_restart and not self._stop.is_requested:
            say("the disk is full: restarting, to drop unacknowledged writes that do not fit")
            self._stop.request_restart()
        elif path := self._upkeep.lost_socket(now):
            say(f"{path} was removed: restarting, to make it again")
            self._stop.request_restart()
