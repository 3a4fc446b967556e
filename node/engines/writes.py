"""Charges an emulated disk for what the engines write. Their libraries call the kernel themselves, and never sync."""

from __future__ import annotations

from collections.abc import Sequence

from node.engines.directory import ENGINE_DIRECTORY, EngineDirectory
from wal.common.quantities import SECOND
from wal.faults.emulated_disk import EmulatedDisk


class EngineWrites:
    """Main thread. It never waits: if the disk falls behind, the writes of the log do."""

    def __init__(self, engines: Sequence[EngineDirectory], disk: EmulatedDisk) -> None:
        self._engines, self._disk = engines, disk
        self._counted: dict[EngineDirectory, int] = {}
        self._check_at = 0
        self.check(0)  # or the writes before the first look would be free

    def check(self, now: int) -> None:
        """Charge once a second, and at most the size of the files, because the page cache absorbs overwrites."""
        if not self._disk.is_on:
            self._counted = {}
        elif now >= self._check_at:
            self._check_at = now + SECOND
            for each in self._engines:
                written = each.engine.stats().written_bytes
                if (new := written - self._counted.get(each, written)) > 0:
                    self._disk.write_back(ENGINE_DIRECTORY, min(new, each.file_bytes()))
                self._counted[each] = written
