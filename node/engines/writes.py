"""Charges an emulated disk for what the engines write. Their libraries call the kernel themselves, and never sync."""

from collections.abc import Sequence

from node.engines.directory import ENGINE_DIRECTORY, EngineDirectory
from wal.common.quantities import SECOND
from wal.faults.emulated_disk import EmulatedDisk


class EngineWrites:
    """Adds the engines' writes to the disk's backlog. Main thread.

    It never waits. If the disk falls behind, the log's writes wait instead.
    """

    def __init__(self, engines: Sequence[EngineDirectory], disk: EmulatedDisk) -> None:
        self._engines = engines
        self._disk = disk
        self._counted: dict[EngineDirectory, int] = {}
        """The bytes that each engine had written at the last check."""
        self._check_at = 0
        """The time in ns before which `check` does nothing."""
        # Record each engine's starting count. Otherwise the writes before the first regular check would not be
        # charged.
        self.check(0)

    def check(self, now: int) -> None:
        """Add what the engines have written since the last check to the emulated disk's backlog of writes.

        This acts at most once a second; `now` is in ns. While no disk is emulated, the counts are forgotten, so
        that the writes of that time are never charged.
        """
        if not self._disk.is_on:
            self._counted = {}
            return
        if now < self._check_at:
            return
        self._check_at = now + SECOND
        for directory in self._engines:
            written = directory.engine.stats().written_bytes
            # The first check of an engine only records its count.
            new_bytes = written - self._counted.get(directory, written)
            if new_bytes > 0:
                # The page cache absorbs overwrites, so the disk gets at most the size of the files.
                self._disk.write_back(ENGINE_DIRECTORY, min(new_bytes, directory.file_bytes()))
            self._counted[directory] = written
