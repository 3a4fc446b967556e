"""Bounds the log that a restart replays, for a whole node.

The groups share one log, so the limit is for their sum, as with `max_total_wal_size` in RocksDB. Small writes
cost more to replay than their bytes suggest, so batches and entries are counted too. When the node is over its
budget, a *round* snapshots each group whose log costs more to replay than its state costs to write.
"""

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
    """What a restart would have to replay of one group, beside the cost of a snapshot that would spare it that."""

    group: GroupId
    bytes: int
    work: int
    """The size of the log that the group has applied since its snapshot, and the work of replaying its entries."""
    state_bytes: int
    state_work: int
    """The size of the group's state, and the work of writing a snapshot of it."""

    @property
    def is_worth_a_snapshot(self) -> bool:
        """Whether replaying this log costs at least as much as writing the state."""
        return self.work + self.bytes // BYTES_PER_WORK >= self.state_work


def _debt_of(group: GroupRuntime) -> _Debt:
    """Compare the replay of a group's log since its snapshot with the writing of a new snapshot."""
    log = group.core.log
    machine = group.machine
    entries = group.applied - group.snapshot_index
    batches = log.batches_between(group.snapshot_index, group.applied)
    return _Debt(
        group=group.core.config.group,
        bytes=log.bytes_between(group.snapshot_index, group.applied),
        # One unit of work is the replay of one entry. Writing one key of a snapshot counts the same.
        work=entries + BATCH_WORK * batches,
        state_bytes=machine.state_bytes,
        state_work=machine.state.keys + machine.snapshot_bytes // BYTES_PER_WORK,
    )


class ReplayBudget:
    """The rounds of one node. The compactor asks at each check."""

    def __init__(self) -> None:
        self.round: deque[GroupId] = deque()
        """The groups whose snapshots have not begun yet."""
        self.ends_segment = False
        """Whether the round should end the current segment, which has too many frames to read at a restart."""
        self._grown: dict[GroupId, int] | None = None
        """The bytes that each group had applied since its snapshot, when the last round began."""

    def trailing_bytes(self, group: GroupId, bytes_max: int) -> int:
        """Return how much log a group keeps before its snapshot, for followers that are slightly behind.

        That is `bytes_max` until the first round. Afterwards it is also limited to a third of what the group had
        applied between its previous snapshot and the latest round.
        """
        if self._grown is None:
            return bytes_max
        return min(bytes_max, self._grown.get(group, 0) // TRAILING_SHARE)

    def check(
        self, groups: Collection[GroupRuntime], work_min: int, log_bytes: Callable[[int], int]
    ) -> None:
        """Begin a round of snapshots if replaying the logs would take too much work, or read too many bytes.

        Only groups whose log costs more to replay than their state costs to write count, and the round consists of
        them. The limit of work is at least `work_min`. `log_bytes` maps the size of a state to the limit of bytes.
        """
        debts = [_debt_of(group) for group in groups if group.applied > group.snapshot_index]
        due = [debt for debt in debts if debt.is_worth_a_snapshot]
        replay_work = sum(debt.work for debt in due)
        snapshot_work = sum(debt.state_work + SNAPSHOT_WORK for debt in due)
        # Wait until the replay costs several times as much as the snapshots, so that these stay a small overhead.
        is_over_work = replay_work >= max(work_min, WORK_STATES * snapshot_work)
        replay_bytes = sum(debt.bytes for debt in due)
        is_over_bytes = replay_bytes >= log_bytes(sum(debt.state_bytes for debt in due))
        if not (is_over_work or is_over_bytes):
            return
        self.round.extend(debt.group for debt in due)
        self._grown = {debt.group: debt.bytes for debt in debts}
        # Many small writes make a segment slow to read, so ask for a new one. But do so only if the round covers at
        # least half of the logs: if most of them stay, short segments would only make the compactor copy them.
        logs = [group.core.log for group in groups]
        kept_work = sum(BATCH_WORK * len(log) + log.bytes // BYTES_PER_WORK for log in logs)
        self.ends_segment = is_over_work and kept_work <= 2 * replay_work
