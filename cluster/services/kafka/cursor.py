"""The position of one consumer in one partition, and the batches that are read ahead for it.

A batch of the log becomes one batch of Kafka. Markers and, with `read_committed`, aborted records are left out.
So a consumer needs no list of aborted transactions. A control batch moves it past such offsets at the end.
"""

import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, wait
from functools import partial
from typing import Any, Final, NamedTuple

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.reader import Reader
from cluster.services.kafka.encoding import encode_batch, encode_skip
from node.dlog.catalog import LogSpec
from node.dlog.messages import Ends
from node.dlog.records import Batch
from node.limits import MIB

_AHEAD_BYTES: Final = 2 * MIB
"""With less than this in the buffer, the next read begins. A read has 2 MiB and one batch at most."""
_SETTLE_S: Final = 1.0
"""While an open transaction blocks the consumer, the cursor checks this often whether it has expired."""


class _Chunk(NamedTuple):
    """Encoded batches. After them, a consumer fetches the offset `end`."""

    end: int
    encoded: bytes


class Cursor:
    """For one thread. After an error, make a new one."""

    def __init__(
        self, admin: Admin, log: LogSpec, number: int, offset: int, *, committed: bool
    ) -> None:
        self.used_at = time.monotonic()
        self.watch: Future[Any] | None = None
        """Done when the partition has changed. It outlives a fetch, so that the node has only one."""
        self.watched: Ends | None = None
        """The ends with which the watch has begun."""
        self._admin, self._id = admin, log.partitions[number].id
        self._committed = committed
        transactions = admin.transactions if committed else None
        self._reader = Reader(admin.session.router, log, number, offset, transactions)
        self._offset = self._read_to = offset
        self._chunks: deque[_Chunk] = deque()
        """From `_offset` on. They stay until the consumer asks for a later offset."""
        self._batches: deque[Batch] = deque()
        """After the chunks, and below `_read_to`."""
        self._reading: Future[list[Batch]] | None = None
        self._settling: Future[bool] | None = None
        self._settle_at = self.used_at

    @property
    def buffered(self) -> int:
        """The bytes that it has read from the consumer's offset on."""
        return sum(len(x.encoded) for x in self._chunks) + sum(x.head.size for x in self._batches)

    def seek(self, offset: int) -> bool:
        """Move to the offset of a fetch. Return False unless the consumer continues or repeats its last one."""
        self.used_at = time.monotonic()
        while self._chunks and self._chunks[0].end <= offset:
            self._offset = self._chunks.popleft().end
        return self._offset == offset

    def read_ahead(self, ends: Ends) -> None:
        """Begin the next read, if there is something to read and room for it."""
        if self._reading is not None and self._reading.done() and not self._reading.exception():
            self._take(self._reading)
        if (
            self._reading is None
            and self._read_to < self._end(ends)
            and sum(batch.head.size for batch in self._batches) < _AHEAD_BYTES
        ):
            read = partial(self._reader.read, self._admin.deadline())
            self._reading = self._admin.session.submit(read)

    def settle(self, ends: Ends) -> float | None:
        """End the transaction that blocks the consumer, if it is abandoned. Return when to call again."""
        if not (self._committed and ends.oldest and self._read_to >= ends.stable):
            return None
        if time.monotonic() >= self._settle_at:
            self._settle_at = time.monotonic() + _SETTLE_S
            if self._settling is None or self._settling.done():  # a failure only means to wait
                settle = partial(self._admin.transactions.settle, self._id, ends.oldest)
                self._settling = self._admin.session.submit(settle)
        return self._settle_at

    def batches(self, ends: Ends, deadline: float) -> Iterator[bytes]:
        """Yield what the consumer may read, as far as it arrives in time. Raises `ClientError`.

        An error waits until the consumer has got the records before it.
        """
        index, offset, end = 0, self._offset, self._end(ends)
        while offset < end and (index < len(self._chunks) or self._encode_next(ends, deadline)):
            offset, encoded = self._chunks[index]
            if offset <= end:
                yield encoded
            index += 1

    def _end(self, ends: Ends) -> int:
        return ends.stable if self._committed else ends.released

    def _encode_next(self, ends: Ends, deadline: float) -> bool:
        """Add a chunk. Return False if none can be had now."""
        offset = self._chunks[-1].end if self._chunks else self._offset
        if offset == self._read_to and not self._finish_read(ends, deadline):
            return False
        if self._batches:
            batch = self._batches.popleft()
            self.read_ahead(ends)
            encoded = encode_batch(batch, offset)
            self._chunks.append(_Chunk(batch.head.end, encoded))
        else:
            # The epoch must be that of the offset. Else the consumer would later see a truncation.
            end = min(self._read_to, self._end(ends))
            self._chunks.append(_Chunk(end, encode_skip(end - 1, ends.epoch_at(end - 1))))
        return True

    def _finish_read(self, ends: Ends, deadline: float) -> bool:
        before = self._read_to
        self.read_ahead(ends)
        if self._read_to > before:
            return True
        reading = self._reading
        assert reading is not None, "the partition has more than the chunks"
        if not wait([reading], max(0, deadline - time.monotonic())).done:
            return False
        if self._chunks and reading.exception():
            return False
        self._take(reading)
        return self._read_to > before

    def _take(self, reading: Future[list[Batch]]) -> None:
        self._batches += reading.result()
        self._reading, self._read_to = None, self._reader.offset
