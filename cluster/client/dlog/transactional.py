"""`TransactionalProducer` writes to several logs and commits a consumer's offsets, all or nothing.

with producer.transaction(consumer):
    for order in orders:
        producer.send("invoices", order.value)

A client remembers the state that it has written, and reads it only if its next compare-and-set fails. Kafka's brokers
also delay the write of "done" by a second, so that the beginning of the producer's next transaction replaces it.

A transaction that has been open for 0.1 s could span a restore. Before it commits, the
producer asks each partition whether it still has the last batch, which costs a round trip and at most one more write.

A *restore* starts the cluster from an older copy of its data, which can remove a part of an open transaction. The
producer's *epoch* rises whenever a producer takes its name, and the cluster *fences* (refuses) older epochs.
"""

import contextlib
import secrets
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import Any, Final, override

from cluster.client.connections import Endpoints
from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.changes import check_same
from cluster.client.dlog.errors import AbortedError, FencedError, LogError
from cluster.client.dlog.group_consumer import GroupConsumer
from cluster.client.dlog.groups import Progress
from cluster.client.dlog.producer import Producer, Receipt
from cluster.client.types import ClientError
from cluster.common.arguments import check_has, check_seconds, check_type
from cluster.common.closing import Closing
from node.dlog.catalog import LogSpec
from node.dlog.records import Marker, Record
from wal.common.system.clock import monotonic

RESTART_S_MIN: Final = 0.1
"""No cluster stops and starts in this time. A younger transaction is in no copy of the data directory, so its
commit saves the write and the round trip that look for a restore."""


class TransactionalProducer(Closing):
    """Writes to several logs and commits a consumer's offsets, all or nothing. For one thread.

    A new producer with the same `name` fences this one, and aborts its transaction.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        name: str,
        *,
        expire_s: float = 10.0,
        timeout: float = TIMEOUT_S,
        allows_reserved: bool = False,
    ) -> None:
        """Take the transactional id `name`.

        A transaction that is still open after `expire_s` is aborted, so a dead producer blocks consumers for at most
        that long. `allows_reserved` is as in `Producer`.
        """
        check_type("name", name, str, "a str")
        check_seconds("expire_s", expire_s)
        self._name = name
        self._expire_ms = round(1000 * expire_s)
        self._allows_reserved = allows_reserved
        self._admin = Admin(endpoints, timeout)
        self._run = self._admin.session.run
        self._transactions = self._admin.transactions.owned_by(secrets.token_hex(8))
        """The coordinator. Its random owner name tells this producer apart from others with the same `name`."""
        self._producers: dict[str, Producer] = {}
        """By the name of their log."""
        self._number = 0
        """The number of the open transaction, or 0."""
        self._sent = 0
        """How many records were given to `_producers`. A commit needs as many acknowledgements."""
        self._has_failed = False
        """Whether the last transaction has failed, so that the next one needs a new epoch."""
        try:
            self._holder = self._run(self._transactions.start, name, self._expire_ms)
        except BaseException:
            self._admin.close()
            raise

    @override
    def close(self) -> None:
        """Close the connections."""
        self._drop_producers()
        self._admin.close()

    @contextlib.contextmanager
    def transaction(self, consumer: GroupConsumer | None = None) -> Iterator[None]:
        """Commit what the block sends, and the `progress` of the consumer. An exception aborts it.

        After `IndefiniteError` it may have committed; after all other errors it has not. After `FencedError`
        the producer is useless. After any error, the consumer goes back to the committed offsets.
        """
        if consumer is not None:
            check_has("consumer", consumer, "note_commit", "a GroupConsumer")
        # `_number` is the number of the open transaction, or 0.
        if self._number:
            raise LogError("a transaction is already open")
        began_s = monotonic()
        try:
            self._begin()
            yield
            # These partitions have confirmed that they still have the transaction's records.
            confirmed = self._prepare(consumer, began_s)
        except BaseException:
            if self._number:
                with contextlib.suppress(ClientError):  # it also expires, or the next one aborts it
                    self._end("abort")
            self._fail(consumer)
            raise
        try:
            self._end("commit", confirmed, None if consumer is None else consumer.progress.group)
        except BaseException:
            self._fail(consumer)
            raise
        self._number = 0
        if consumer is not None:
            consumer.note_commit(consumer.progress)

    def send(
        self,
        log: str | LogSpec,
        value: bytes | None,
        key: bytes | None = None,
        *,
        partition: int | None = None,
        **more: Any,
    ) -> Receipt:
        """See `Producer.send`."""
        return self.send_many(log, [Record(value, key, **more)], partition)

    def send_many(
        self, log: str | LogSpec, records: Iterable[Record], partition: int | None = None
    ) -> Receipt:
        """Send records to `log` as part of the open transaction. Raises `LogError` if none is open.

        Otherwise it works as `Producer.send_many`. The first use of a log creates a `Producer` for it.
        """
        check_type("log", log, str | LogSpec, "a name or a LogSpec")
        if not self._number:
            raise LogError("no transaction is open; use: with producer.transaction()")
        name = log if isinstance(log, str) else log.name
        if name not in self._producers:
            self._producers[name] = Producer(
                self._admin.endpoints,
                log,
                timeout=self._admin.timeout,
                allows_reserved=self._allows_reserved,
            )
        producer = self._producers[name]
        records = list(records)
        if isinstance(log, LogSpec):
            check_same(producer.writer.log, log)
        # Label the batches with this producer's id and epoch, and with the open transaction.
        producer.writer.producer, producer.writer.epoch = self._holder
        producer.writer.transaction = self._number
        receipt = producer.send_many(records, partition)
        self._sent += len(records)
        return receipt

    def _begin(self) -> None:
        """Open the next transaction. After a failed one, take a new epoch first."""
        with _aborting():
            if self._has_failed:  # a new epoch fences the batches that are still on their way
                self._holder = self._run(
                    self._transactions.start, self._name, self._expire_ms, self._holder.epoch
                )
                self._has_failed = False
            # Forget which partitions the previous transaction wrote to.
            for producer in self._producers.values():
                producer.writer.used.clear()
                producer.writer.written.clear()
            self._number = self._extend()

    def _prepare(self, consumer: GroupConsumer | None, began_s: float) -> Collection[int]:
        """Before a commit, wait for all acknowledgements, and add the consumer's offsets to the transaction.

        If the transaction is old enough to span a restore, also ask each partition whether it still has the records.
        Return the ids of the partitions that were asked.
        """
        with _aborting():
            try:
                for producer in self._producers.values():
                    producer.flush()
            except ClientError:
                # If the producer was fenced or the transaction has expired, this raises that clearer error.
                self._extend()
                raise
            if sum(producer.acknowledged for producer in self._producers.values()) != self._sent:
                raise AbortedError("a record of the transaction has failed")
            # By partition id, the offset of the last batch. It stays empty if the transaction is too young for the
            # check.
            written: dict[int, int] = {}
            if monotonic() - began_s >= RESTART_S_MIN:
                for producer in self._producers.values():
                    written |= producer.writer.written
            if written or consumer is not None:
                # Add the offsets and partitions to the stored transaction before asking the partitions. If a restore
                # follows their answers, it removes these additions too, and the commit notices that they are missing.
                self._extend(None if consumer is None else consumer.progress, written)
            if written:
                self._run(self._transactions.confirm, self._holder, self._number, written)
            return written

    def _extend(self, progress: Progress | None = None, partitions: Iterable[int] = ()) -> int:
        """Begin the transaction, or add offsets and partitions to it. Return its number."""
        extend = self._transactions.extend
        return self._run(extend, self._holder, partitions, progress, number=self._number)

    def _end(self, outcome: Marker, added: Collection[int] = (), group: str | None = None) -> None:
        """Commit or abort the transaction in all partitions to which it has written.

        `added` and `group` are the partitions and the consumer group that `_prepare` has stored in the transaction.
        If a restore has removed them, the transaction is aborted instead.
        """
        # `list` takes a copy, because the writer's thread may still add to the set.
        used = [
            partition
            for producer in self._producers.values()
            for partition in list(producer.writer.used)
        ]
        end = partial(self._transactions.end, number=self._number, added_before=added, group=group)
        self._run(end, self._holder, outcome, used)

    def _fail(self, consumer: GroupConsumer | None) -> None:
        """Forget a failed transaction: drop its pending records, and rewind the consumer."""
        self._number = 0
        self._has_failed = True
        self._drop_producers()
        if consumer is not None:
            consumer.rewind()

    def _drop_producers(self) -> None:
        self._sent = 0
        while self._producers:
            self._producers.popitem()[1].abandon()


@contextlib.contextmanager
def _aborting() -> Iterator[None]:
    """Turn a client error in the block into `AbortedError`, except for `FencedError` and `LogError`.

    Before the commit is requested, even an indefinite failure is definite, because nobody will commit the
    transaction.
    """
    try:
        yield
    except AbortedError, FencedError, LogError:
        raise
    except ClientError as error:
        raise AbortedError(f"the transaction is aborted: {error}") from error
