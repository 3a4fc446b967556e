"""Which records a log of `open_wal` has, and how to read them back.

A record is "trimmed" if the program has removed it from the start of the log, and "lost" if a repair could not
restore it. All other records are "live". A batch is the records of one append.
"""

import threading
from collections.abc import Callable, Iterator
from typing import Final

from wal.arguments import as_unsigned, wrong_type
from wal.batch_reader import BatchReader
from wal.errors import ReleasedError
from wal.filesystem import Filesystem
from wal.group_log import GroupLog
from wal.log import Log
from wal.sparse import SparseGroupLog

GROUP: Final = 0
TERM: Final = 1


def trimmed_index(group: GroupLog) -> int:
    """Return the index up to which a log of `open_wal` was trimmed. The configuration has the exact index."""
    return max(group.released_index, int.from_bytes(group.config, "little"))


class Records:
    """The acknowledged records of one log. Any thread reads; `Wal` moves both ends under its lock."""

    def __init__(
        self, log: Log, fs: Filesystem, trimmed: int, check_open: Callable[[], None]
    ) -> None:
        """`trimmed` is the index in the bookmark. `check_open` raises once the log is closed."""
        self._log = log
        group = self._group()
        self.trimmed = max(trimmed_index(group), trimmed)
        """The records up to this index are gone."""
        self.last = max(group.last_index, self.trimmed)
        """The index of the newest acknowledged record, even if it was trimmed."""
        self.waiters: set[threading.Lock] = set()
        """One held lock for each `read_next` that waits."""
        self._lost = group.lost
        """The ranges of indexes whose records a repair could not restore, in ascending order."""
        self._check_open = check_open
        self._reader = BatchReader(fs, log.directory, self._position_before, lambda: self.trimmed)

    def count(self) -> int:
        """Return how many records are neither trimmed nor lost."""
        first = self.trimmed + 1
        count = self.last - first + 1
        for lost in self._lost:
            # Subtract only the part of this range that is not trimmed already.
            count -= max(0, lost.stop - max(first, lost.start))
        return count

    def read(self, index: int) -> bytes:
        """Return the acknowledged record with this index. Raises ReleasedError if it was trimmed or lost."""
        record = self._reader.read(index) if self.live_from(index) == index else None
        if record is None or index <= self.trimmed:  # another thread may have trimmed it meanwhile
            self._check_open()
            raise self.released(index)
        return record

    def between(self, index: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Yield (index, record) for the live records from `index` to `last`.

        The caller may trim or close the log between any two records, so both are checked for each.
        """
        while (index := self.live_from(index)) <= last:
            self._check_open()
            # The reader stops at the end of a segment or at a gap. The outer loop then continues from there.
            for base, records in self._reader.read_from(index):
                while index < base + len(records):
                    self._check_open()
                    if self.trimmed < index <= last:
                        yield index, bytes(records[index - base])
                    index += 1
                if index > last:
                    self._reader.drop_records()
                    return

    def live_from(self, index: int) -> int:
        """Return the first index from `index` on that is neither trimmed nor lost."""
        index = max(index, self.trimmed + 1)
        for lost in self._lost:
            if index in lost:
                index = lost.stop
        return index

    def wake_readers(self) -> None:
        """Wake every thread that waits for a new record, by releasing the lock on which it blocks."""
        for waiter in self.waiters:
            if waiter.locked():
                waiter.release()

    def span_of(self, index: int) -> tuple[int, int]:
        """Return (base index, position) of the first batch in the span that contains record `index`.

        A span is the batches that begin in one MiB of a segment (`wal.sparse`). Return (0, 0) if it was released.
        """
        span = self._group().span_of(index)
        return (0, 0) if span is None else (span.base_index, span.position)

    def _position_before(self, index: int) -> int:
        return self._group().position_before(index)

    def _group(self) -> SparseGroupLog:
        """Return the in-memory index that says where the log's batches are stored.

        It is looked up each time, because a new log creates it only at its first append.
        """
        group = self._log.group(GROUP)
        assert isinstance(group, SparseGroupLog)
        return group

    def as_index(self, name: str, value: int, highest: int) -> int:
        """Return the argument `name` as an index. Raise unless it is an integer from 0 to `highest`."""
        if isinstance(value, bool):
            raise wrong_type(name, "an integer", value)
        index = as_unsigned(name, value)
        if index > highest:
            raise ValueError(
                f"{name} {index} is past the end of the log; last_index is {self.last}"
            )
        return index

    def as_start(self, start: int) -> int:
        """Return the argument `start` as the first index of a read. Raise if it is trimmed, or beyond the next index."""
        start = max(1, self.as_index("start", start, highest=self.last + 1))
        if start <= self.trimmed:
            raise self.released(start)
        return start

    def released(self, index: int) -> ReleasedError:
        """Return the error for a record that was trimmed or lost."""
        fate = "trimmed" if index <= self.trimmed else "lost in a repair"
        return ReleasedError(
            f"{self._log.directory}: record {index} was {fate}; first_index is {self.live_from(1)}"
        )
