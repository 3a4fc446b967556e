"""The part of a node's status that describes its log."""

from typing import TYPE_CHECKING, Protocol

from node.faults.disk import DiskState
from node.status.metrics import WalSnapshot
from wal.policy import text_of_policy

if TYPE_CHECKING:
    from wal import Log, Recovered


class LogOwner(Protocol):
    """What writes to a log, and knows how long it waits."""

    @property
    def log(self) -> Log:
        """The open log."""

    @property
    def stalled_ns(self) -> int:
        """How long entries have waited for the disk, without any progress."""


def log_snapshot(
    store: LogOwner,
    disk: DiskState,
    recovered: Recovered | None,
    recovery_ns: int,
    started_ns: int,
    *,
    disk_full: bool,
) -> WalSnapshot:
    """Return the state of a log, and what its recovery found."""
    stats = store.log.stats()
    torn = recovered.torn if recovered is not None else None
    return WalSnapshot(
        fsyncs=stats.syncs,
        entries=stats.entries,
        bytes_written=stats.bytes_written,
        fsync_p50_ns=stats.sync_p50_ns,
        fsync_p99_ns=stats.sync_p99_ns,
        fsync_ns=stats.sync_ns,
        queued_bytes=stats.queued_bytes,
        segments=stats.segments,
        spares=stats.spares,
        disk_full=disk_full,
        stalled_ns=store.stalled_ns,
        torn_tail_bytes=torn.bytes if torn else 0,
        recycled=stats.segments_recycled,
        released=stats.segments_released,
        bytes_copied=stats.bytes_copied,
        head_position=stats.head,
        durable_position=stats.durable,
        sync_entries=stats.sync_entries,
        sync_latency_us=stats.sync_latency_us,
        recovered_frames=recovered.frames if recovered is not None else 0,
        recovery_ns=recovery_ns,
        faults=disk.standing,
        fault_bites=disk.hits,
        # When a fault last took effect, as the node's uptime; -1 if none has.
        fault_bit_ns=-1 if disk.hit_ns < 0 else disk.hit_ns - started_ns,
        unsynced_bytes=disk.unsynced,
        policy=text_of_policy(store.log.policy),
        sync_delay_us=disk.sync_delay_us,
    )
