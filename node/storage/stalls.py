"""`StallMeter`: measures how long a node's log has waited for its disk without progress. Main thread."""

from node.ports import WorkingDisk
from node.storage.syncs import ForcedSyncs
from wal import Log


class StallMeter:
    """Tells a stalled disk from one that is idle or only slow."""

    def __init__(self, log: Log, syncs: ForcedSyncs) -> None:
        self._log = log
        self._syncs = syncs
        self._written_bytes = 0
        self._progress_at = 0
        """When the disk was last seen idle or making progress (ns); 0 before the first update."""
        self._worked_until_ns = 0
        """How much of the emulated disk's work has been counted as progress, on that disk's clock."""
        self.stalled_ns = 0
        """How long entries or a sync have waited for the disk, without any progress."""

    def update(self, now: int, emulated: WorkingDisk | None) -> None:
        """Update `stalled_ns`, the time for which the log has waited for the disk without any bytes being written.

        `emulated` is the emulated disk below the log, if there is one.
        """
        written_bytes = self._log.bytes_written
        has_written = written_bytes != self._written_bytes
        self._written_bytes = written_bytes
        is_waiting = self._log.queued_bytes > 0 or self._syncs.is_syncing()
        # The stall is counted anew after progress, while the log is idle, and at the first update.
        if has_written or not is_waiting or not self._progress_at:
            self._progress_at = now
        # One write to a slow emulated disk may take seconds. The disk's work on it is progress too.
        if emulated is not None and emulated.is_on:
            if emulated.worked_until_ns > self._worked_until_ns:
                self._progress_at = now
            # The disk's work may reach into the future. Count it only up to now, so that the rest is progress later.
            self._worked_until_ns = min(emulated.worked_until_ns, emulated.clock())
        self.stalled_ns = now - self._progress_at
