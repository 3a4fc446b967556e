"""`Consumer` reads the records of a log.

with Consumer(cluster.endpoints(), "orders", follow=False) as consumer:
    for entry in consumer:
        print(entry.offset, entry.value)

Each partition has a `Reader`, whose next read runs in the background. A partition's *position* is the offset of the
next record for the caller. A split or a merge closes partitions (the *parents*), and adds successors for their keys.
"""

import threading
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Literal, SupportsIndex, override

from cluster.client.connections import Endpoints
from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.changes import partition_of
from cluster.client.dlog.errors import GapError, LogError, TrimmedError
from cluster.client.dlog.reader import Entry, Reader, entries_of
from cluster.client.types import check_part
from cluster.common.arguments import check_seconds, check_type
from cluster.common.closing import Closing
from node.dlog.catalog import LogSpec
from node.dlog.records import Batch
from wal.common.mutex import Mutex
from wal.common.system.clock import monotonic

Start = Literal["earliest", "latest"] | Mapping[int, int]


class Consumer(Closing):
    """Reads each partition in order. After a split or a merge, the new partitions follow the old ones.

    It skips the records of aborted transactions, and waits for open ones. Apart from that, only compaction
    removes records without an error. For one thread.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        log: str | LogSpec,
        start: Start = "earliest",
        *,
        partitions: Iterable[int] | None = None,
        follow: bool = True,
        committed: bool = True,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """Open a consumer of `log`, or only of some of its `partitions`. Raises as `Admin` does.

        `start` may be the `positions` of an earlier consumer. If `follow` is false, reading ends at the log's
        present end. If `committed` is false, the consumer also gets the records of open and aborted transactions.
        """
        check_type("start", start, Iterable, "'earliest', 'latest' or a map of offsets")
        check_type("partitions", partitions, Iterable | None, "a list of numbers")
        if isinstance(start, str) and start not in ("earliest", "latest"):
            raise ValueError(f"start: {start!r} is not 'earliest', 'latest' or a map of offsets")
        self._chosen = None if partitions is None else list(partitions)
        """The numbers of the partitions to read; None means all."""
        self._readers: dict[int, Reader] = {}
        self._reads: dict[int, Future[list[Batch]]] = {}
        """By partition number: the read that is running, or whose result has not been taken yet."""
        self._finished: set[int] = set()
        """The partitions that are read to their end."""
        self._begins: dict[int, int] = {}
        """For trimmed partitions that have no position yet: the first offset that is left."""
        self._unread: deque[Entry] = deque()
        """Decoded records that the caller has not got yet."""
        self._read_to: dict[int, int] = {}
        """By partition number: where the last decoded read ended. It enters `positions` once `_unread` is empty."""
        self._is_outdated = False
        """Whether a split or a merge has added partitions that `_log` may lack."""
        self._lock = Mutex()
        self.positions: dict[int, int] = {} if isinstance(start, str) else dict(start)
        """For each partition that has begun: the offset after the last record that the caller has got."""
        for offset in self.positions.values():
            check_part("each offset of start", offset, SupportsIndex, "an integer")
        self._admin = Admin(endpoints, timeout)
        self._transactions = self._admin.transactions if committed else None
        try:
            self._log = self._admin.log(log)
            for number in (*self.positions, *(self._chosen or ())):
                partition_of(self._log, number)
            # The present ends are needed to start there, to stop there, or to check the given positions.
            ends = {} if follow and start == "earliest" else self._present_ends()
        except BaseException:
            self._admin.close()
            raise
        if start == "latest":
            self.positions |= ends
        self._ends = None if follow else ends
        """The offset at which reading stops in each partition; None if the consumer follows the log."""

    def _present_ends(self) -> dict[int, int]:
        """Return the current end of each partition that is read. Raises `LogError` for a position beyond it."""
        found = self._admin.offsets(self._log, self._numbers())
        for number, offset in self.positions.items():
            if number in found and not 0 <= offset <= found[number].stop:
                raise LogError(
                    f"partition {number} ends at offset {found[number].stop}, so it has no offset"
                    f" {offset}"
                )
        if self._transactions is not None:
            # A consumer of committed records ends where the oldest open transaction begins.
            found = self._admin.offsets(self._log, self._numbers(), committed=True)
        return {number: offsets.stop for number, offsets in found.items()}

    @override
    def close(self) -> None:
        """Close the connections."""
        self._admin.close()

    @property
    def has_ended(self) -> bool:
        """Whether the caller has got every record, and no further one will follow."""
        # While the list of partitions is outdated, a split or a merge may have added some that are unread.
        return not (self._is_outdated or self._unread) and self._finished.issuperset(
            self._numbers()
        )

    def __iter__(self) -> Iterator[Entry]:
        """Yield the records one by one. `positions` follows them. Raises as `poll` does."""
        while not self.has_ended:
            self.wait(1.0)
            yield from self.one_by_one()

    def poll(self, wait_s: float = 1.0) -> list[Entry]:
        """Return the next records of one partition; none after `wait_s`.

        Raises `TrimmedError` or `DataLossError`; the next call continues behind the gap. Raises another
        `ClientError` if a partition cannot be read for the time of the timeout; the next call tries again.
        Raises `DivergedError` if a restore of the cluster has taken back records that it has read.
        """
        check_seconds("wait_s", wait_s)
        deadline = monotonic() + wait_s
        while True:
            self.wait(max(0, deadline - monotonic()))
            entries = self.take()
            if entries or self.has_ended or monotonic() >= deadline:
                return entries

    def wait(self, wait_s: float) -> None:
        """Start the reads that are missing, and wait up to `wait_s` until one of them has finished.

        This is the blocking half of `poll`. It consumes no records, so another thread may run it.
        """
        check_seconds("wait_s", wait_s)
        # After a partition has ended, reread the log's description to find its successors.
        log = self._admin.log(self._log) if self._is_outdated else None
        with self._lock:
            if log is not None:
                self._log = log
                self._is_outdated = False
            unfinished = [number for number in self._numbers() if number not in self._finished]
            unfinished_ids = {self._log.partitions[number].id for number in unfinished}
            for number in unfinished:
                # A successor waits for its parents, so that the records of each key stay in order.
                are_parents_read = unfinished_ids.isdisjoint(self._log.partitions[number].parents)
                if are_parents_read and number not in self._reads:
                    self._read_next(number)
            # If decoded records are left, the caller can take those at once, so wait for nothing.
            reads = [] if self._unread else list(self._reads.values())
        wait(reads, min(wait_s, threading.TIMEOUT_MAX), FIRST_COMPLETED)

    def take(self) -> list[Entry]:
        """Return the records that have already arrived from one partition, and move `positions` past them.

        This is the half of `poll` that does not wait.
        """
        entries = list(self._unread) or self._decode_next()
        self._unread.clear()
        self._advance_positions()
        return entries

    def one_by_one(self) -> Iterator[Entry]:
        """Yield the records that `take` would return, and move `positions` with each.

        If the caller stops early, the next call gets the remaining records.
        """
        if not self._unread:
            self._unread += self._decode_next()
        while self._unread:
            entry = self._unread.popleft()
            self.positions[entry.partition] = entry.offset + 1
            yield entry
        self._advance_positions()

    def _advance_positions(self) -> None:
        """Move `positions` past the last read, including the records that it has skipped."""
        self.positions |= self._read_to
        self._read_to = {}

    def _decode_next(self) -> list[Entry]:
        """Return the records of one finished read, if there is one, and start that partition's next read.

        Raises `GapError` if records were trimmed or lost, and moves the position past them. But if the partition has
        no position yet, a trim is not an error: reading simply begins at the first record that is left.
        """
        self._advance_positions()
        with self._lock:
            number = next((number for number, read in self._reads.items() if read.done()), None)
            if number is None:
                return []
            try:
                batches = self._reads.pop(number).result()
            except GapError as gap:
                if isinstance(gap, TrimmedError) and number not in self.positions:
                    self._begins[number] = gap.end
                    return []
                self.positions[number] = gap.end
                raise
            start = self._position(number)
            end = self._readers[number].offset
            # A consumer that does not follow the log stops at the ends that it noted when it was created.
            if self._ends is not None:
                end = min(end, self._ends[number])
            self._read_to[number] = end
            self._read_next(number)
        return [
            entry
            for batch in batches
            for entry in entries_of(batch, number, start)
            if entry.offset < end
        ]

    def _numbers(self) -> Iterable[int]:
        """Return the numbers of the partitions to read."""
        return range(len(self._log.partitions)) if self._chosen is None else self._chosen

    def _position(self, number: int) -> int:
        """Return the offset at which reading a partition continues."""
        return self.positions.get(number, self._begins.get(number, 0))

    def _read_next(self, number: int) -> None:
        """Start the next read of a partition in the background, or mark the partition as finished.

        It is finished if it was closed and is read completely, or, with `follow=False`, if it is read up to where it
        ended when the consumer was opened.
        """
        session = self._admin.session
        if number not in self._readers:
            self._readers[number] = Reader(
                session.router, self._log, number, self._position(number), self._transactions
            )
        reader = self._readers[number]
        if reader.has_ended or (self._ends is not None and reader.offset >= self._ends[number]):
            self._finished.add(number)
            follows = self._ends is None
            if follows:
                # A followed partition ends only by a split or a merge, so `wait` must look up its successors.
                self._is_outdated = True
        else:
            self._reads[number] = session.submit(partial(reader.read, self._admin.deadline()))
