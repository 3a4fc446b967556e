"""A node's role as a storage node: opens the storage when it is first needed, and maintains it.

The *cleaner* compacts logs by key and frees deleted batches. The *repair* fetches the copies that this node lacks.
"""

import contextlib
from collections.abc import Callable

from node.dlog.cleaner import Cleaner
from node.dlog.host import Host
from node.dlog.lag import RecordLag
from node.dlog.loop import Signal
from node.dlog.refusals import Problem, RefusalError
from node.dlog.repair import Repair
from node.dlog.storage import Storage
from node.policy.policy import Policy
from node.ports import LogStore
from wal.common.quantities import SECOND


class StorageNode:
    """Owns the storage, its repair and its compaction."""

    def __init__(
        self, host: Host, open_storage: Callable[[], Storage | None], disk: LogStore
    ) -> None:
        self.storage: Storage | None = None
        self.repair: Repair | None = None
        """Both are None until `open` succeeds."""
        self.cleaner = Cleaner(host)
        self.removed: set[int] = set()
        """The partitions of removed logs."""
        self.states_changed = Signal()
        """Wakes the repair when the checkpoint of a partition may have advanced."""
        self.is_started = False
        """Whether `start` was called. The storage may still be closed, if the disk is full."""
        self._host = host
        self._open_storage = open_storage
        self._disk = disk
        self._lag = RecordLag()

    def start(self) -> None:
        """Begin to open the storage, and then to compact it."""
        self.is_started = True
        self._host.loop.spawn(self._run_cleaner())

    async def _run_cleaner(self) -> None:
        """Run the cleaner. While the disk is too full to open the storage, try again every second."""
        while True:
            with contextlib.suppress(RefusalError):
                await self.cleaner.run(self.open())
            await self._host.loop.sleep(SECOND)

    def open(self) -> Storage:
        """Return the storage, and open or create it on first use. Raises `RefusalError` if the disk is too full.

        A newly opened storage learns each partition's state, so that it deletes trimmed and removed records. The
        repair starts then too.
        """
        if self.storage is None:
            self.storage = self._open_storage()
            if self.storage is None:
                raise RefusalError(Problem.DISK_FULL)
            for partition, known in self._host.partitions.items():
                self.storage.follow(partition, known.state)
            for partition in self.removed:
                self.storage.follow(partition, None)
            self.restart_repair()
        return self.storage

    def turn(self, policy: Policy, now: int) -> None:
        """Complete the finished writes, and report to `policy` how far the disk lags."""
        if self.storage is None:
            return
        self.storage.turn(now)
        if now >= self._lag.check_at:
            self._lag.check(policy, self.storage, self._host.partitions, now)

    def restart_repair(self) -> None:
        """Check all partitions from their start again, because the nodes that should hold copies have changed."""
        loop = self._host.loop
        if self.repair is not None:
            loop.cancel(self.repair)
        if self.storage is not None:
            self.repair = Repair(self._host, self.storage)
            loop.spawn(self.repair.run(self.states_changed), self.repair)

    def remove(self, partitions: tuple[int, ...]) -> None:
        """Delete the records of the partitions of removed logs."""
        for partition in set(partitions) - self.removed:
            self.removed.add(partition)
            if self.storage is not None:
                self.storage.follow(partition, None)
        if self.storage is not None and partitions and not self.storage.live_bytes:
            # No live record is left, so free the files at once. The catalog may be deleted next, as when tests reuse
            # a cluster. A restart would then find the old records without the catalog that marks them as removed.
            self._host.loop.spawn(self.storage.collect())

    def has_space(self, size: int) -> bool:
        """Tell whether the disk has space for a new batch of this size."""
        is_full = self._disk.space.disk_full or (
            self.storage is not None and self.storage.log.disk_full
        )
        return not is_full and size <= self._disk.space.write_bytes_max

    def unlisted(self) -> set[int]:
        """Return the stored partitions that this node's catalog does not list. The catalog may be stale."""
        if self.storage is None:
            return set()
        return self.storage.partitions() - self._host.partitions.keys()
