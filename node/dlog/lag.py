"""Estimates how long a storage node needs for the records that were acknowledged without it."""

from collections.abc import Mapping
from typing import Final

from node.dlog.host import Known
from node.dlog.storage import Storage
from node.policy.policy import Policy
from node.policy.readiness import StageMeter, lag_limit_ns
from node.raft.types import LONG_AGO

_RECORDS: Final = -1
"""The key of this lag in `OwnLags`, whose other keys are the numbers of Raft groups."""


class RecordLag:
    """Raft does not see these records, but a new write would wait behind them (`node.policy.readiness`)."""

    def __init__(self) -> None:
        self.check_at = LONG_AGO
        self._meter = StageMeter()

    def check(
        self, policy: Policy, storage: Storage, partitions: Mapping[int, Known], now: int
    ) -> None:
        """Estimate how long this node's disk needs for the overdue batches, and record that in `policy.own_lags`.

        A batch is overdue if this node is still writing it, although the partition's checkpoint shows that other
        nodes have stored it and it is acknowledged. All Raft groups of a node share `own_lags`, so `policy` may be
        that of any group.
        """
        core = policy.core
        self.check_at = now + 2 * core.config.heartbeat_ns
        overdue = 0
        for head in storage.awaited.values():
            known = partitions.get(head.partition)
            if known is not None and head.end <= known.state.checkpoint.offset:
                overdue += head.size
        written = storage.written_bytes
        limit_ns = lag_limit_ns(core.timeouts.low)
        # Estimate the time from the bytes written so far to the goal, which includes the overdue bytes.
        lag_ns = self._meter.estimate(written, written + overdue, now, limit_ns)
        policy.own_lags.note(_RECORDS, lag_ns, "disk", now, limit_ns)
