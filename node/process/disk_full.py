"""The last resorts of a node process whose disk stays full, after those of `node.runtime.shortage`.

* An engine whose files are mostly dead data is rewritten.
* Writes that were accepted just before the disk filled may not fit, and deletes wait behind them. They were never
  acknowledged, but the cores have them, and have told their peers so. Raft has one safe way to forget them: the node
  restarts from its disk.
"""

from collections.abc import Sequence
from typing import Final

from node.dlog.directory import DlogDirectory
from node.engines.directory import EngineDirectory
from node.raft.types import GroupId
from node.runtime.multiraft import MultiRaft
from node.storage.store import is_blocked
from wal import Log
from wal.common.quantities import SECOND

SHRINK_NS: Final = 2 * SECOND
"""How long the disk is full before each check of the engines' files."""
BLOCKED_NS: Final = 10 * SECOND
"""How long writes wait for space. Within this time, every node has retried its snapshot."""


class DiskFullRecovery:
    """Watches one node. Main thread, between two turns."""

    def __init__(
        self, node: MultiRaft, log: Log, dlog: DlogDirectory, engines: Sequence[EngineDirectory]
    ) -> None:
        self._node, self._log, self._dlog, self._engines = node, log, dlog, engines
        self._shrink_at = self._restart_at = 0
        """When to rewrite an engine, and when to restart, if the disk is still full by then. 0 before the first
        check."""
        self.needs_restart = False

    def check(self, now: int) -> None:
        """Apply the two last resorts when their time has come. Raises `EngineError`.

        Set `needs_restart` once writes that do not fit have blocked a log for `BLOCKED_NS`. Rewrite one storage
        engine to free its dead data once the disk has been full for `SHRINK_NS`. Both wait while a snapshot is
        written.
        """
        node = self._node
        is_first_check = not self._restart_at
        # Each deadline is pushed back for as long as its problem is absent, so it expires only if the problem lasts.
        if is_first_check or not any(map(is_blocked, (self._log, self._dlog.log))):
            self._restart_at = now + BLOCKED_NS
        if not node.table.disk_full:
            self._shrink_at = now + SHRINK_NS
        if node.compactor is not None and node.compactor.writing:
            return  # the snapshot reads an engine, and may free enough
        self.needs_restart = now >= self._restart_at
        if now >= self._shrink_at:
            self._shrink_at = now + SHRINK_NS
            for number, engine in enumerate(self._engines):
                group = node.groups[GroupId(number)]
                # Skip a group that is loading a snapshot. `shrink` compares the files with the size of the live data,
                # and returns whether it has rewritten the engine.
                if not group.is_loading and engine.shrink(group.machine.snapshot_bytes):
                    self._shrink_at = now  # one engine per call, so that turns run in between
                    break
