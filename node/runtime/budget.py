"""Bounds the log that a restart replays, for a whole node.

The groups share one log, so the limit is for their sum, as with `max_total_wal_size` in RocksDB. Small writes
cost more to replay than their bytes suggest, so batches and entries are counted too. When the node is over its
budget, a *round* snapshots each group whose log costs more to replay than its state costs to write.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from node.raft.types import GroupId
from node.runtime.group import GroupRuntime

WORK_MIN: Final = 1 << 16
"""The work between two rounds, for a small state. One unit is the replay of an entry, which takes about 2 µs."""
BATCH_WORK: Final = 16
"""Reading, checking and applying a batch takes about 32 µs beyond its entries."""
SNAPSHOT_WORK: Final = 128
"""The CPU time of an empty snapshot: about 0.25 ms."""
BYTES_PER_WORK: Final = 512
"""A replay reads about 250 MB/s."""
WORK_STATES: Final = 4
"""The work between two rounds is at least that of their snapshots times this factor."""
TRAILING_SHARE: Final = 3
"""After a round, a group keeps this part of what it had written since its last snapshot."""


class _Debt(NamedTuple):
    """What a group has applied since its snapshot, and the work of a new one."""

    group: GroupId
    bytes: int
    work: int
    state_bytes: int
    state_work: int


def _debt_of(group: GroupRuntime) -> _Debt:
    log, machine, low, high = group.core.log, group.machine, group.snapshot_index, group.applied
    return _Debt(
        group.core.config.group,
        log.bytes_between(low, high),
        high - low + BATCH_WORK * log.batches_between(low, high),
        machine.state_bytes,
        machine.state.keys + machine.snapshot_bytes // BYTES_PER_WORK,
    )


class ReplayBudget:
    """The rounds of one node. The compactor asks at each look."""

    def __init__(self) -> None:
        self.round: deque[GroupId] = deque()
        """The groups whose snapshots have not begun yet."""
        self.ends_segment = False
        """Whether the round should end the current segment, which has too many frames to read at a restart."""
        self._grown: dict[GroupId, int] | None = None

    def trailing_bytes(self, group: GroupId, bytes_max: int) -> int:
        """Return a group's share of the log that is kept before a snapshot."""
        if self._grown is None:
            return bytes_max
        return min(bytes_max, self._grown.get(group, 0) // TRAILING_SHARE)

    def check(
        self, groups: Collection[GroupRuntime], work_min: int, log_bytes: Callable[[int], int]
    ) -> None:
        """Begin a round if one is due. `log_bytes` returns the log that a state of some size may have."""
        debts = [_debt_of(group) for group in groups if group.applied > group.snapshot_index]
        due = [x for x in debts if x.work + x.bytes // BYTES_PER_WORK >= x.state_work]
        size, work = sum(x.bytes for x in due), sum(x.work for x in due)
        work_max = max(work_min, WORK_STATES * sum(x.state_work + SNAPSHOT_WORK for x in due))
        if work < work_max and size < log_bytes(sum(x.state_bytes for x in due)):
            return
        self.round.extend(x.group for x in due)
        self._grown = {x.group: x.bytes for x in debts}
        # If the log is held anyway, short segments would only make the compactor copy it.
        logs = [group.core.log for group in groups]
        held = sum(BATCH_WORK * len(log) + log.bytes // BYTES_PER_WORK for log in logs)
        self.ends_segment = work >= work_max and held <= 2 * work
