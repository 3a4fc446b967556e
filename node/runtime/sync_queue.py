"""Estimates how long a write waits for the log, if the settings make syncs slow or frequent. Pure.

With one sync per write, the votes and entries of all groups stand in one queue. With many groups, a vote then takes
longer than an election timeout, although each sync is shorter. Each failed election would lengthen the queue, so
the groups add this estimate to their timeouts (`node.raft.election.timeouts_behind_queue`).
"""

from dataclasses import dataclass, field
from typing import Final

from node.raft.types import LONG_AGO
from node.runtime.backlog import SYNCS_AHEAD
from wal.common.cached_disk import BACKLOG_NS_MAX, PAGE_BYTES
from wal.common.devices import Disk
from wal.policy import SyncPolicy

_WRITERS: Final = 3
"""The log takes turns on its disk with the records of distributed logs, and with snapshots."""
_WRITES_PER_GROUP: Final = 3
"""An election adds a term, a vote and the new leader's first entry."""


@dataclass(slots=True)
class SyncQueue:
    """Estimates how long a write waits in one node's queue of syncs.

    The estimate rises at once. It falls only at the end of a *period*: an election timeout plus the estimate.
    """

    records_max: int = 0
    """The most records per sync; 0: no limit."""
    delay_ns: int = 0
    """What the settings add to each sync: the wait for a batch, the sync time, and an emulated disk."""
    disk: Disk | None = field(default=None, kw_only=True)
    queued_bytes: int = field(default=0, kw_only=True)
    """What the log has yet to write to that emulated disk."""
    is_measured: bool = field(default=False, kw_only=True)
    """Whether any settings so far could form a queue. Until then, a turn need not call `check`."""
    wait_ns: int = 0
    """The estimate."""
    _longest_ns: int = 0
    _since: int = LONG_AGO
    """When the present period began. `_longest_ns` is the longest wait within it."""

    def configure(self, policy: SyncPolicy, added_ns: int, disk: Disk | None, groups: int) -> None:
        """Compute the delay of each sync from the log's policy, the added time `added_ns`, and the emulated disk.

        If these settings can make the writes of `groups` groups queue up, start measuring the wait.
        """
        self.disk = disk
        self.records_max = policy.records_per_job
        self.delay_ns = 1000 * policy.gather_us + added_ns
        if disk is not None:
            # Each sync writes at least one page.
            self.delay_ns += disk.sync_ns + disk.busy_ns(PAGE_BYTES)
            # With syncs off, a vote is still synced, and waits up to `BACKLOG_NS_MAX` for the buffered data.
            # That happens once, but the estimate counts `SYNCS_AHEAD` syncs, so each gets its part.
            if disk.is_limited and policy.commit == "buffered":
                self.delay_ns += BACKLOG_NS_MAX // SYNCS_AHEAD
        self.is_measured |= self.may_form(groups)

    def may_form(self, groups: int) -> bool:
        """Tell whether syncs are delayed, or an election of all groups needs several."""
        return bool(self.delay_ns) or 0 < self.records_max < _WRITES_PER_GROUP * groups

    def check(self, now: int, age_ns: int | None, groups: int, timeout_ns: int) -> bool:
        """Update `wait_ns` from `age_ns`, the age of the oldest pending write, if any. Return whether it has changed.

        A wait that the settings cannot explain is a stalled disk. It must not delay the handover to another
        node, nor the elections after the stall.
        """
        before = self.wait_ns
        if not self.may_form(groups):
            self.wait_ns = 0
            self._longest_ns = 0
        elif age_ns is not None:
            # Assume that a healthy disk syncs within `step_ns`, and cap the age at the wait that this explains.
            # Then round down to whole steps, because each change of the estimate costs a pass over all groups.
            step_ns = timeout_ns // 4
            explained_ns = max(0, min(age_ns, self._wait_ns_max(groups, step_ns)))
            explained_ns -= explained_ns % step_ns
            self._longest_ns = max(self._longest_ns, explained_ns)
            self.wait_ns = max(before, explained_ns)
            if now - self._since > timeout_ns + self.wait_ns:
                # The period is over, and the estimate falls to the longest wait within it.
                self.wait_ns = self._longest_ns
                self._longest_ns = 0
                self._since = now
        return self.wait_ns != before

    def _wait_ns_max(self, groups: int, sync_ns: int) -> int:
        """Return the longest wait that the settings explain, if the real disk needs `sync_ns` for a sync."""
        syncs = SYNCS_AHEAD  # those for clients
        if self.records_max:
            syncs += _WRITES_PER_GROUP * groups // self.records_max  # those for elections
        wait_ns = syncs * (self.delay_ns + sync_ns)
        if self.disk is not None:
            # The log shares the disk with two other writers, so its queued bytes may take three times as long.
            wait_ns += _WRITERS * self.disk.busy_ns(self.queued_bytes)
        return wait_ns
