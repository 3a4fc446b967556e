"""`DiskBudget`: turns the free space of a disk into limits for a node's writes. Main thread.

Several nodes may share the disk, so each takes only a fraction of what is free. A disk never fills up
completely, because a node must write (deletes, a snapshot, a release record) before it can free space.
`wal.filesystem.Space` defines the reserve that is left for this.
"""

from typing import Final

from node.limits import QUEUED_BYTES_MAX
from node.ports import WorkingSpace
from wal import Log
from wal.filesystem import Space

CHECK_NS: Final = 1_000_000
"""How often a busy node checks the free space of a tight disk. At 1 GB/s the disk gets 1 MB in this time."""
ROOMY_BYTES: Final = 4 << 30
ROOMY_CHECK_NS: Final = 20 * CHECK_NS
"""The same for a disk with more room than `ROOMY_BYTES`. It gets 0.5 % of that in this time."""
SMALL_BYTES: Final = 4096
"""Free space that a node may use in addition, from the second half of the reserve: enough for a new
leader's first entry."""
SHARES: Final = 8
"""A node keeps an eighth of the free space as log before its snapshot, and starts a snapshot after
another eighth. So three nodes on one disk leave some space free."""


class DiskBudget:
    """The limits of one node. `node.ports.DiskSpace` says what each is used for."""

    def __init__(self, log: Log, working: WorkingSpace) -> None:
        """Start with no space, until the first `check`. Clients' writes leave `working` free."""
        self._log = log
        self._working = working
        self._space = Space(0, 0)
        self._room_bytes = 0
        """Free space for clients' writes."""
        self.is_starved = False
        """Whether the log ran out of space. The store clears this when a write completes."""
        self.check_at = 0
        """When the next `check` is due (ns)."""
        self.share_bytes = 0
        """How much this node may keep for later, or accept at once: an eighth of `_room_bytes`."""
        self.write_bytes_max = 0
        """The largest write that a leader accepts: half of what a follower accepts, as other nodes write too."""

    def check(self, now: int) -> None:
        """Measure the free space, update the limits, and schedule the next check."""
        self.check_at = now + CHECK_NS
        working_bytes = self._working.total
        try:
            self._space = self._log.look_at_disk(working_bytes=working_bytes)
        except OSError:
            return  # the log will find the problem itself and report it
        self._room_bytes = self._space.room_beside(working_bytes)
        self.share_bytes = self._room_bytes // SHARES
        self.write_bytes_max = self._space.spare // SHARES
        if self._room_bytes > ROOMY_BYTES:
            self.check_at = now + ROOMY_CHECK_NS

    @property
    def disk_full(self) -> bool:
        """Whether only the reserve is left, or the log waits for space.

        A log without space retries from time to time, and does not report a full disk during a retry.
        A write that the node accepted at that moment would probably wait forever. So the disk counts
        as full until a write completes, or the log's queue is empty.
        """
        if self._log.disk_full:
            self.is_starved = True
        elif self.is_starved and not self._log.queued_bytes:
            self.is_starved = False
        return self.is_starved or not self._room_bytes

    @property
    def free_bytes(self) -> int:
        """The free space, including the reserve, that remains after the queued writes."""
        return self._space.free - self._log.queued_bytes

    @property
    def takes_bytes(self) -> int:
        """How many more bytes of a leader's entries this node may store now, beyond those already queued.

        On a roomy disk, only the size of the log's queue limits this. On a tight disk, the larger of two amounts is
        allowed: half of what the log could still write if the disk were full (`_emergency_bytes`), or a quarter of
        the spare space, which is the free space minus half of the disk's reserve.
        """
        log = self._log
        if self._room_bytes > ROOMY_BYTES and not log.disk_full:
            return QUEUED_BYTES_MAX - log.queued_bytes
        # A sixteenth of the log's reserve stays free for the records that release log, and so free space.
        kept_for_releases = log.reserve_bytes // 16
        allowed = (self._emergency_bytes() - kept_for_releases) // 2
        if not log.disk_full:
            # Take only a quarter, because the other nodes may store the same entries on this disk.
            share_of_spare = max(SMALL_BYTES, self._space.spare // 4)
            share_of_disk = min(share_of_spare, self._space.free // 4)
            allowed = max(allowed, share_of_disk)
        return min(QUEUED_BYTES_MAX, allowed) - log.queued_bytes

    @property
    def delete_bytes_max(self) -> int:
        """The largest write of deletes that a leader accepts on a full disk: half of what a follower accepts.

        It is 0 while the log waits for space. A quarter of the log's reserve stays free for terms and votes.
        """
        if self._log.waits_for_space:
            return 0
        kept_for_elections = self._log.reserve_bytes // 4
        # A follower accepts half of the emergency space (`takes_bytes`), and half of that is a quarter.
        return max(0, self._emergency_bytes() - kept_for_elections) // 4

    def _emergency_bytes(self) -> int:
        """Return how many bytes the log can still write when the disk is full.

        That is the space that the log has preallocated. A log without a reserve of its own may instead use a share
        of the disk's reserve, unless it has already run out of space.
        """
        log = self._log
        if log.reserve_bytes or log.disk_full:
            return log.prepared_bytes
        disk_reserve_left = min(self._space.free, self._space.reserve)
        return max(log.prepared_bytes, disk_reserve_left // SHARES)
