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

CHECK_INTERVAL_S: Final = 5.0
"""A stuck transaction is found by two checks in a row. Kafka searches for expired ones every 10 s."""


class AbandonedTransactions:
    """Finds stuck partitions, and ends their expired transactions in a thread that runs only while there are any."""

    def __init__(
        self, frame: Callable[[], ClusterFrame], endpoints: Callable[[], Endpoints]
    ) -> None:
        self._frame = frame
        self._endpoints = endpoints
        self._next_check_s = time.monotonic() + CHECK_INTERVAL_S
        self._stable_offsets: set[tuple[int, int]] = set()
        """The id and the last stable offset of each partition that had an open transaction at the last check."""
        self._stuck: set[int] = set()
        """The ids of the stuck partitions. The main thread replaces the set, and the other thread reads it."""
        self._thread: threading.Thread | None = None

    def step(self) -> None:
        """Every `CHECK_INTERVAL_S`, find the stuck partitions, and start the thread if there are any. Never blocks.

        A partition is stuck if an open transaction has kept its last stable offset unchanged since the previous check.
        """
        if time.monotonic() < self._next_check_s:
            return
        self._next_check_s = time.monotonic() + CHECK_INTERVAL_S
        frame = self._frame()
        # `unstable` counts the offsets from the oldest open transaction on. Subtracting it gives the stable offset.
        stable_offsets = {
            (partition.id, partition.released - partition.unstable)
            for partition in dlog.partitions(frame)
            if partition.unstable and partition.phase == "active" and not partition.problem
        }
        stuck = {partition_id for partition_id, _ in stable_offsets & self._stable_offsets}
        for report in dlog.reports(frame).values():
            # The retention of these partitions waits for a transaction. `dlog.partitions` may not list them.
            stuck.update(report.held)
        self._stable_offsets = stable_offsets
        self._stuck = stuck
        is_settling = self._thread is not None and self._thread.is_alive()
        if stuck and not is_settling:
            self._thread = threading.Thread(
                target=self._settle, args=(self._endpoints(),), daemon=True
            )
            self._thread.start()

    def _settle(self, endpoints: Endpoints) -> None:
        """End the expired transactions of the stuck partitions until none is stuck. Runs in its own thread."""
        from cluster.client.dlog.admin import Admin
        from cluster.client.types import ClientError

        last_error = ""
        with Admin(endpoints) as admin:
            while stuck := self._stuck:
                try:
                    for log in admin.logs():
                        stuck_numbers = [
                            number
                            for number, partition in enumerate(log.partitions)
                            if partition.id in stuck
                        ]
                        admin.settled(log, stuck_numbers)  # ends their expired transactions
                except ClientError as error:
                    if last_error != str(error):
                        say(f"expired transactions cannot be ended yet: {error}")
                    last_error = str(error)
                time.sleep(CHECK_INTERVAL_S)
