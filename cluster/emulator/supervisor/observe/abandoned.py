"""Ends the transactions of dead producers in logs that nobody reads.

An open transaction holds back retention, compaction and splits. A consumer ends it when it has expired, and
the supervisor does the same for every partition whose last stable offset stands still. Frames only choose the
partitions; `Transactions.settle` decides on the current state.
"""

import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from cluster.emulator.status import dlog
from cluster.emulator.status.frames import ClusterFrame
from node.console import say

if TYPE_CHECKING:
    from cluster.client.connections import Endpoints

LOOK_S: Final = 5.0
"""Two looks find a transaction. Kafka searches for expired ones every 10 s."""


class AbandonedTransactions:
    """It has a thread and connections only while a partition is stuck."""

    def __init__(
        self, frame: Callable[[], ClusterFrame], endpoints: Callable[[], Endpoints]
    ) -> None:
        self._frame, self._endpoints = frame, endpoints
        self._look_at = time.monotonic() + LOOK_S
        self._open: set[tuple[int, int]] = set()
        """The id and the last stable offset of each partition that had an open transaction."""
        self._stuck: set[int] = set()
        self._thread: threading.Thread | None = None

    def step(self) -> None:
        """Look for stuck partitions, if it is time. This does not block."""
        if time.monotonic() < self._look_at:
            return
        self._look_at, frame, before = time.monotonic() + LOOK_S, self._frame(), self._open
        self._open = {
            (x.id, x.released - x.unstable)
            for x in dlog.partitions(frame)
            if x.unstable and x.phase == "active" and not x.problem
        }
        # These may have no row in the status.
        held = {x for report in dlog.reports(frame).values() for x in report.held}
        self._stuck = held | {partition for partition, _ in before & self._open}
        if self._stuck and not (self._thread and self._thread.is_alive()):
            self._thread = threading.Thread(
                target=self._settle, args=(self._endpoints(),), daemon=True
            )
            self._thread.start()

    def _settle(self, endpoints: Endpoints) -> None:
        from cluster.client.dlog.admin import Admin
        from cluster.client.types import ClientError

        problem = ""
        with Admin(endpoints) as admin:
            while stuck := self._stuck:
                try:
                    for log in admin.logs():
                        admin.settled(
                            log, [n for n, x in enumerate(log.partitions) if x.id in stuck]
                        )
                except ClientError as error:
                    if problem != str(error):
                        say(f"expired transactions cannot be ended yet: {error}")
                    problem = str(error)
                time.sleep(LOOK_S)
