"""`Producer` writes records to a log, from any thread.

with Producer(cluster.endpoints(), "orders") as producer:
    partition, offset = producer.send(b"two pizzas", key=b"anna").result()

The producer collects the records of consecutive calls in a *delivery*, up to the size of one batch. A background
thread (the `Session`) passes each delivery to the `LogWriter` as one *chunk*. A `Receipt` refers to the slices of
the deliveries that hold the records of one call.
"""

import secrets
import threading
from bisect import bisect_right
from collections.abc import Iterable
from concurrent.futures import Future, wait
from functools import cached_property
from itertools import accumulate
from sys import is_finalizing
from typing import Any, Final, NamedTuple, override

from cluster.client.connections import Endpoints
from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.changes import find, partition_of
from cluster.client.dlog.errors import LogError
from cluster.client.dlog.reserved import Guard
from cluster.client.dlog.writer import (
    BATCH_BYTES,
    RECORD_OVERHEAD_BYTES,
    Chunk,
    LogWriter,
    Position,
)
from cluster.client.types import ClientError, DefiniteError, IndefiniteError
from cluster.common.arguments import check_integer, check_number
from cluster.common.closing import EXITING, Closing
from node.dlog.catalog import LogSpec
from node.dlog.loop import Future as LoopFuture
from node.dlog.records import RECORD_BYTES_MAX, Record, pack, unpack_records
from node.limits import MIB
from wal.arguments import wrong_type

BUFFER_BYTES: Final = 16 * MIB
_ERRORS_MAX: Final = 1_024
_ZERO: Final = Record(None).schema
"""The default of `time_ms` and `schema`. A comparison by identity also excludes 0.0 and False."""


class _Delivery:
    """A chunk on its way. It takes further records until the session's thread comes for it."""

    future: Future[None]

    def __init__(self, deadline: int, partition: int | None) -> None:
        self.done: LoopFuture[Chunk] = LoopFuture()
        """The writer sets this when every record of the chunk has a position or an error."""
        self.chunk = Chunk([], [], deadline, self.done.set, partition, is_divisible=True)
        self.size = 0

    @cached_property
    def results(self) -> list[Position | ClientError]:
        """Wait for the chunk, and return the position or the error of each record."""
        # While Python exits, the background thread is stopped, so waiting would never end.
        if is_finalizing() and not self.future.done():
            return [IndefiniteError(EXITING)] * len(self.chunk.sizes)
        self.future.result()
        return self.chunk.results()


class Receipt(NamedTuple):
    """What becomes of the records of one call. The methods wait for it."""

    parts: list[tuple[_Delivery, slice]]
    errors: dict[ClientError, None]

    @property
    def futures(self) -> list[Future[None]]:
        """When these are done, the methods do not wait."""
        return [delivery.future for delivery, _ in self.parts]

    def outcomes(self) -> list[Position | ClientError]:
        """Wait for the records, and return the position or the error of each.

        The producer's `check` and `flush` do not raise the errors that were returned here.
        """
        outcomes = [outcome for delivery, own in self.parts for outcome in delivery.results[own]]
        if self.errors:  # the producer need not raise the errors that the caller sees here
            for outcome in outcomes:
                if isinstance(outcome, ClientError):
                    self.errors.pop(outcome, None)
        return outcomes

    def result(self) -> Position:
        """Return the position of the first record. Raises the first error of any record."""
        if not (outcomes := self.outcomes()):
            raise LogError("no record was sent, so there is no position")
        for outcome in outcomes:
            if isinstance(outcome, ClientError):
                raise outcome
        assert isinstance(outcomes[0], Position)
        return outcomes[0]


class Producer(Closing):
    """Writes to a log. Records with the same key keep their order, and a retry never writes a record twice.

    A record fails after about `timeout` seconds: with `DefiniteError` if it is not in the log and never will
    be, else with `IndefiniteError`. Sending waits while `buffer_bytes` are not acknowledged.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        log: str | LogSpec,
        *,
        timeout: float = TIMEOUT_S,
        buffer_bytes: int = BUFFER_BYTES,
        idempotent: bool = True,
        allows_reserved: bool = False,
    ) -> None:
        """Open a producer for `log`. Raises as `Admin.log` does.

        If `idempotent` is false, retries may repeat and reorder records. A log that belongs to a materialized view
        is refused with `LogError`, unless `allows_reserved` is set.
        """
        check_number("buffer_bytes", buffer_bytes)
        self.acknowledged = 0
        """How many records the log has acknowledged."""
        self._admin = Admin(endpoints, timeout)
        try:
            catalog = self._admin.catalog()
            spec = find(catalog, log)
            if not allows_reserved:
                Guard(self._admin.map).check_write(spec, {other.name for other in catalog.logs})
        except BaseException:
            self._admin.close()
            raise
        # The id only has to be unique among the 1,024 producers that a partition knows.
        self.writer = LogWriter(
            self._admin.session.router, spec, secrets.randbits(62) if idempotent else 0
        )
        self._room = buffer_bytes
        """How many more unacknowledged bytes fit into the buffer. One large call can make it negative."""
        self._changed = threading.Condition()
        """Guards the buffer and the deliveries, and wakes the callers that wait for room."""
        self._gathering: dict[int | None, _Delivery] = {}
        """The deliveries that still take records, by partition. None is for records that are routed by key."""
        self._pending: set[_Delivery] = set()
        """All unfinished deliveries."""
        self._errors: dict[ClientError, None] = {}
        """The first errors that no receipt has shown."""

    @property
    def has_room(self) -> bool:
        """Whether sending would not wait."""
        return self._room > 0 or not self._pending

    def wait_for_room(self) -> None:
        """Wait until `has_room`."""
        with self._changed:
            self._changed.wait_for(lambda: self.has_room)

    def send(
        self,
        value: bytes | None,
        key: bytes | None = None,
        *,
        partition: int | None = None,
        **more: Any,
    ) -> Receipt:
        """Send one record. `more` are further fields of `Record`. Raises as `send_many` does."""
        return self.send_many([Record(value, key, **more)], partition)

    def send_many(self, records: Iterable[Record], partition: int | None = None) -> Receipt:
        """Send records, by their keys or to one partition. They may end up in several batches.

        Raises TypeError or `LogError` for a wrong record or partition. Then none of them is sent.
        """
        records = list(records)
        sizes = _sizes_of(records)
        if is_finalizing():
            raise DefiniteError(EXITING)
        if partition is not None:
            self._require_partition(partition)
        parts = []
        start = 0
        # `ends[i]` is the total size of the first i records.
        ends = [0, *accumulate(sizes)]
        with self._changed:
            while not self.has_room:
                self._changed.wait()
            while start < len(records):
                delivery = self._delivery_for(sizes[start], partition)
                # Take the records that fit into the delivery, but at least one.
                room = BATCH_BYTES - delivery.size
                # `bisect_right` finds the first total that is too large, so the index before it is the last that
                # fits.
                stop = max(start + 1, bisect_right(ends, ends[start] + room) - 1)
                chunk = delivery.chunk
                size = ends[stop] - ends[start]
                # Note for the receipt where these records will be in the chunk.
                parts.append((delivery, slice(len(chunk.sizes), len(chunk.sizes) + stop - start)))
                # Keep the writer from cutting a chunk in which several records come from one call.
                if stop - start > 1:
                    chunk.is_divisible = False
                chunk.records += records[start:stop]
                chunk.sizes += sizes[start:stop]
                delivery.size += size
                self._room -= size
                start = stop
        return Receipt(parts, self._errors)

    def _require_partition(self, partition: int) -> None:
        """Raise `LogError` unless the log has a partition with this number.

        If the number is unknown, first reread the log's description, because a split or a merge may have added it.
        """
        check_integer("partition", partition)
        writer = self.writer

        async def learn(log: LogSpec) -> None:
            """Give the writer the newer list of partitions.

            This is a coroutine so that it runs on the writer's thread.
            """
            if len(log.partitions) > len(writer.log.partitions):
                # No records are handed back; the call only makes the writer adopt `log`.
                writer.take_back([], log)

        if partition >= len(writer.log.partitions):
            log = self._admin.log(writer.log.name)
            # Ignore a different log that was created with the same name.
            if log.partitions[0].id == writer.log.partitions[0].id:
                self._admin.session.submit(lambda: learn(log)).result()
        partition_of(writer.log, partition)

    def _delivery_for(self, size: int, partition: int | None) -> _Delivery:
        """Return a delivery with room for `size` more bytes: the partition's open one, or else a new one.

        A new delivery is scheduled for sending at once, and stays open until that begins. The caller holds the lock.
        """
        known = self._gathering.get(partition)
        if known is not None and known.size + size <= BATCH_BYTES:
            return known
        # Records that are routed by key (None) can go to any partition. Close the open deliveries, so that a
        # later record cannot join an older delivery and overtake this one.
        if partition is None or None in self._gathering:
            self._gathering.clear()
        delivery = _Delivery(self._admin.deadline(), partition)
        delivery.future = self._admin.session.submit(lambda: self._deliver(delivery))
        self._gathering[partition] = delivery
        self._pending.add(delivery)
        return delivery

    async def _deliver(self, delivery: _Delivery) -> None:
        """Write a delivery on the session's thread. Then count its outcomes, and free its room in the buffer."""
        # Close the open deliveries, so that no caller adds records to this one while it is written.
        with self._changed:
            self._gathering.clear()
        try:
            self.writer.write(delivery.chunk)
            await delivery.done
        finally:
            with self._changed:
                for places, outcome in delivery.chunk.outcomes:
                    if isinstance(outcome, Position):
                        self.acknowledged += len(places)
                    elif len(self._errors) < _ERRORS_MAX:
                        self._errors[outcome] = None
                # Receipts keep the delivery alive, but need only its outcomes.
                delivery.chunk.records = []
                self._pending.discard(delivery)
                self._room += delivery.size
                self._changed.notify_all()

    def check(self) -> None:
        """If records have failed with errors that no receipt has returned, raise one and forget the others.

        An indefinite error is preferred, because the caller must know that a record may have been written.
        """
        with self._changed:
            # False sorts before True, so the indefinite errors come first.
            errors = sorted(self._errors, key=lambda error: isinstance(error, DefiniteError))
            self._errors.clear()
        if errors:
            raise errors[0]

    def flush(self) -> None:
        """Wait for all records that were sent before.

        Then raise an error that no receipt has returned, as `check` does.
        """
        # While Python exits, the background thread is stopped, so report what is known without waiting.
        if is_finalizing():
            if self._pending:
                raise IndefiniteError(f"{EXITING}; some records are not acknowledged")
            if self._errors:
                raise next(iter(self._errors))
            return
        with self._changed:
            futures = [delivery.future for delivery in self._pending]
        for future in wait(futures).done:
            future.result()
        self.check()

    @override
    def close(self) -> None:
        """Flush, and close the connections."""
        try:
            self.flush()
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Close the connections at once. Pending records fail with `IndefiniteError`."""
        self._admin.close()
        # While Python exits, a stopped thread may hold the lock for ever.
        if is_finalizing():
            return
        with self._changed:
            self._gathering.clear()
            self._pending.clear()
            self._errors.clear()
            self._changed.notify_all()

    @override
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Close. After an exception, do not wait for pending records."""
        if kind is None:
            self.close()
        self.abandon()


def _sizes_of(records: list[Record]) -> list[int]:
    """Validate records, and return the size with which each counts towards a batch. Raises TypeError or `LogError`.

    The producer checks them itself, because a node would refuse the whole batch for one bad record.
    """
    sizes = []
    for record in records:
        try:
            value = record.value
            key = record.key
        except AttributeError:
            raise wrong_type("each of the records", "a Record", record) from None
        is_plain = type(value) is bytes and (key is None or type(key) is bytes)
        # Fast path: if the headers, `time_ms` and `schema` have their defaults (`_ZERO` is the integer 0), the
        # record needs no trial encoding.
        if is_plain and record.headers == () and record.time_ms is record.schema is _ZERO:
            sizes.append(RECORD_OVERHEAD_BYTES + len(value or b"") + len(key or b""))
            continue
        try:
            if not {type(value), type(key)} <= {bytes, type(None)}:
                raise TypeError("key and value must be bytes or None")
            # Encoding and decoding the record validates its other fields.
            packed = pack([record])
            unpack_records(packed)
            if record.time_ms < 0:
                raise ValueError("time_ms must not be negative")
        except (ValueError, OverflowError) as error:
            raise TypeError(f"invalid record: {error}") from None
        sizes.append(RECORD_OVERHEAD_BYTES + len(packed))
    # The sizes include the overhead, which does not count towards the limit of a record.
    if max(sizes, default=0) > RECORD_BYTES_MAX + RECORD_OVERHEAD_BYTES:
        raise LogError(
            f"a record can have at most {RECORD_BYTES_MAX:,} bytes; this one has about {max(sizes):,}"
        )
    return sizes
