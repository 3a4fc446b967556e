"""The disk of a host: the faults of `node.faults.disk`, for the own files of its program too. Both hosts use it.

Theory of operation. In power-loss mode or on an emulated disk, the program runs under the tracer, which asks the same
`FaultBoard` as the service `wal`. Otherwise the tracer's code is not even loaded. For a power cut, the host only
chooses the moment and ends itself. The journal outlives it, and a thread of the supervisor then undoes what was not
synced, so a cut works in the same way on a node that is frozen or too busy to answer.
"""

import subprocess
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from node.config import ConfigError, NodeConfig
from node.console import say
from node.faults.disk import DiskFaults, FaultError
from node.faults.fields import FILES, JOURNAL, WATCH
from node.hardware.notation import SETTINGS
from node.status.disk import DiskSnapshot
from node.status.emulated import with_disk_use
from node.status.metrics import NodeSnapshot
from node.transport.admin import AdminError
from wal import Log, OsFilesystem
from wal.common.quantiles import RecentTimes
from wal.driver import bucket_of

if TYPE_CHECKING:
    from cluster.external.tracer.disk import Disk
    from cluster.external.tracer.records import Operation


def wants_watching(config: NodeConfig) -> bool:
    """Tell whether the own files of a node shall be watched."""
    return bool(config.entry_options.get(WATCH, config.power_loss or config.hardware.has_disks))


def forget_unsynced(node_dir: Path) -> None:
    """Let all own files of a node count as synced. No watched process may run."""
    if (journal := node_dir / JOURNAL).exists():
        from cluster.external.tracer.pending import forget

        forget(journal)


class HostDisk:
    """Main thread."""

    def __init__(self, config: NodeConfig) -> None:
        self.faults = DiskFaults(config, OsFilesystem())
        self.files = config.data_dir / FILES
        self.config = config
        self._board = self.faults.filesystem.board
        self._watched: Disk | None = None
        self._times, self._timed = RecentTimes(), 0
        self._latency_us = Counter[int]()
        self._started_ns = time.monotonic_ns()

    def watch(self) -> None:
        """Watch the programs that start from now on, if this system allows it. Raises OSError."""
        from cluster.external.tracer.calls import static_refusal

        if static_refusal():
            return
        from cluster.external.tracer.disk import Disk

        self.files.mkdir(exist_ok=True, mode=0o700)
        self._board.usual_place = "wal"
        self._watched = Disk(self.files, self.config.data_dir / JOURNAL, self._board)

    def start(self, command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a program, as `subprocess.Popen` does."""
        if self._watched is not None:
            from cluster.external.tracer.disk import UnsupportedError

            try:
                return self._watched.start(command, **options)
            except UnsupportedError as error:  # the service `wal` still has its faults
                say(f"raftdeck: the files are not watched: {error}")
                self._watched.close()
                self._watched = None
        forget_unsynced(self.config.data_dir)  # the journal of an earlier life would miss its syncs
        return subprocess.Popen(command, **options)

    def close(self) -> None:
        """Store everything, after a clean stop."""
        if self._watched is not None:
            self._watched.close()
        forget_unsynced(self.config.data_dir)

    def excuse(self) -> str:
        """Return how the tracer may have caused the end of the program; empty if it cannot have."""
        call = "" if self._watched is None else self._watched.figures().refused_call
        causes = "the emulated disk, " if self.faults.emulated.is_on else ""
        return call and (
            f"it may need {call}, which raftdeck refuses while it watches the files; let the program use ordinary"
            f" writes, or leave out {causes}power-loss mode and the disk faults"
        )

    def apply(self, args: Mapping[str, Any], log: Log | None = None) -> dict[str, Any]:
        """Answer the admin verb `fault`."""
        try:
            answer = self.faults.apply(args, log)
        except FaultError as error:
            raise AdminError(str(error)) from None
        if self._watched is not None and self.faults.cut_power is not None:
            self._watched.hook = self._offer_moment
        return answer

    def _offer_moment(self, operation: Operation) -> None:
        """Let a waiting power cut strike before an operation, on a thread of the tracer."""
        from cluster.external.tracer.records import SYNC_KINDS

        assert self._watched is not None
        assert self.faults.cut_power is not None
        if self._watched.figures().unsynced_bytes:
            self.faults.cut_power("mid-write")
        if operation.kind in SYNC_KINDS or operation.is_synchronous:
            self.faults.cut_power("mid-sync")

    def tune(self, args: Mapping[str, Any], _now: int) -> bool:
        """Answer the admin verb `tune`. Of its settings, a disk has the sync time and the hardware."""
        delay_us = args.get("sync_delay_us")
        if type(delay_us) is not int or delay_us < 0:
            raise AdminError("tune: sync_delay_us must be an integer of 0 or more")
        try:
            self.config = replace(self.config, **{x: args[x] for x in SETTINGS if x in args})
        except ConfigError as error:
            raise AdminError(f"tune: {error}") from None
        self._board.emulate(self.config.hardware.disk(self.config.node))
        self._board.delay_syncs(delay_us)
        return True

    def report(self, snapshot: NodeSnapshot, now: int) -> NodeSnapshot:
        """Add the faults and the tracer's figures to a status. The log in `snapshot` counts if it has segments."""
        state, snapshot = self.faults.state(), with_disk_use(snapshot, self.faults.emulated)
        wal = replace(
            snapshot.wal,
            faults=state.standing,
            fault_bites=state.hits,
            fault_bit_ns=-1 if state.hit_ns < 0 else state.hit_ns - self._started_ns,
        )
        strikes = (*snapshot.strikes, *self.faults.hits().items())
        if self._watched is None:
            return replace(snapshot, wal=wal, strikes=strikes)
        seen = self._watched.figures()
        new = min(seen.syncs - self._timed, len(seen.recent_sync_ns))
        for elapsed_ns in seen.recent_sync_ns[len(seen.recent_sync_ns) - new :]:
            self._times.add(elapsed_ns, now)
            self._latency_us[bucket_of(elapsed_ns // 1_000)] += 1
        self._timed = seen.syncs
        p50_ns, p99_ns = self._times.quantiles(0.5, 0.99)
        buckets = self._latency_us + Counter(dict(enumerate(wal.sync_latency_us)))
        disk = DiskSnapshot(
            sync_latency_us=tuple(buckets[n] for n in range(max(buckets, default=-1) + 1)),
            fsyncs=seen.syncs,
            bytes_written=seen.written_bytes,
            fsync_p50_ns=p50_ns,
            fsync_p99_ns=p99_ns,
            unsynced_bytes=seen.unsynced_bytes,
            unsynced_names=seen.unsynced_names,
            doubt=seen.doubt,
            outside=seen.outside,
        )
        if wal.segments:
            disk = replace(
                disk,
                fsyncs=disk.fsyncs + wal.fsyncs,
                bytes_written=disk.bytes_written + wal.bytes_written,
                fsync_p50_ns=max(p50_ns, wal.fsync_p50_ns),
                fsync_p99_ns=max(p99_ns, wal.fsync_p99_ns),
                unsynced_bytes=disk.unsynced_bytes + wal.unsynced_bytes,
            )
        if seen.oldest_ns:
            moved_ns = max(seen.oldest_ns, self.faults.emulated.worked_until_ns)
            wal = replace(wal, stalled_ns=max(wal.stalled_ns, now - moved_ns))
        is_shown = snapshot.server is not None or seen.operations or seen.doubt or seen.outside
        return replace(snapshot, wal=wal, strikes=strikes, disk=disk if is_shown else None)
