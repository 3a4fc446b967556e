"""The workload `log` through Kafka's gateways, with kafka-python: transactional producers, and a consumer in a group."""

import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, override

from kafka import (
    ConsumerRebalanceListener,
    KafkaAdminClient,
    KafkaConsumer,
    KafkaProducer,
    TopicPartition,
)
from kafka.errors import KafkaError

from cluster.client.dlog.admin import Admin
from cluster.client.types import ClientError, DefiniteError, IndefiniteError
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.log_rows import Rows, read_log
from cluster.testing.chaos.workloads.base import Client, Workload
from cluster.testing.chaos.workloads.requests import Append, CreateLog, Poll, ReadLog
from wal.common.system.clock import monotonic

TIMEOUT_MS: Final = 2_000
"""For a request. The library's default of 30 s would outlast most scenarios."""
SESSION_MS: Final = 6_000
"""For a transaction, and for the member of the group."""
STALL_S: Final = 45
"""For the last read from a real Kafka, which looks for expired transactions every 10 s."""
_POLL_MS: Final = 10


def offset_finder(servers: str | list[str], **options: Any) -> Any:
    """Return a consumer for ListOffsets, which kafka-python repeats at a former leader until its metadata expires."""
    return KafkaConsumer(bootstrap_servers=servers, metadata_max_age_ms=TIMEOUT_MS, **options)


class _Positions(ConsumerRebalanceListener):  # type: ignore[misc]  # kafka-python has no types
    """Lets the only member of a group continue where it was before a rebalance."""

    def __init__(self, consumer: Any) -> None:
        self.following: dict[int, int] = {}
        self._consumer = consumer

    def on_partitions_revoked(self, revoked: Any) -> None:
        """Do nothing: `following` is up to date."""

    def on_partitions_assigned(self, assigned: Any) -> None:
        for each in assigned:
            self._consumer.seek(each, self.following.get(each.partition, 0))


class AbruptProducer(KafkaProducer):  # type: ignore[misc]  # kafka-python has no types
    """A producer that `close(0)` ends at once, also if it has records that it could not send."""

    def flush(self, timeout: float | None = None) -> None:
        """Ignore the timeout, after which `close` would give up before it has stopped the thread."""
        with contextlib.suppress(KafkaError):
            super().flush(timeout)


class KafkaTransport(Transport):
    """Each record has a transaction of its own. A producer is replaced after any error.

    At the end, raftdeck's own consumer and a new one of Kafka read the whole log, and so check each other.
    A real Kafka has only the second.
    """

    def __init__(self, cluster: LocalCluster) -> None:
        self._servers = cluster.kafka_bootstrap()
        self._topic, self._partitions = "", 0
        self._producers: dict[str, Any] = {}
        self._discarded: set[str] = set()
        self._open = contextlib.ExitStack()
        self._admin: Admin | None = None
        if not cluster.spec.kind.lacks("clients"):
            self._endpoints = cluster.endpoints()
            self._admin = self._open.enter_context(Admin(self._endpoints, 60))

    @override
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """See `Transport`."""
        match request:
            case CreateLog(name, partitions):
                return self._create(name, partitions)
            case Append(key, value):
                return self._commit(f"{self._topic}-{client.number}", key, value)
            case Poll():
                return self._poll()
            case ReadLog():
                return self._read_all()
        raise TypeError(f"Kafka does not support the request {request!r}")

    @override
    def close(self) -> None:
        """Disconnect."""
        with self._open:
            for name in list(self._producers):
                self._discard(name)

    def _create(self, topic: str, partitions: int) -> None:
        """Create the topic. The group has its name, and each transactional id adds a number to it."""
        self._topic, self._partitions = topic, partitions
        if self._admin is None:
            _create_topic(self._servers, topic, partitions)
        else:
            self._admin.create(topic, partitions)
        self._member = KafkaConsumer(
            bootstrap_servers=self._servers,
            group_id=topic,
            isolation_level="read_committed",
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            session_timeout_ms=SESSION_MS,
            heartbeat_interval_ms=200,
        )
        self._open.callback(self._member.close, timeout_ms=TIMEOUT_MS)
        self._positions = _Positions(self._member)
        self._member.subscribe([topic], listener=self._positions)

    def _commit(self, name: str, key: bytes, value: bytes) -> tuple[int, int]:
        failure: type[ClientError] = DefiniteError
        try:
            producer = self._producer_for(name)
            producer.begin_transaction()
            sent = producer.send(self._topic, value, key)
            place = sent.get(SESSION_MS / 1000)
            failure = IndefiniteError  # from here on, it may commit
            _with_timeout(producer.commit_transaction)
        except (KafkaError, TimeoutError) as error:
            self._discard(name)
            raise failure(repr(error)) from None
        return place.partition, place.offset

    def _producer_for(self, name: str) -> Any:
        if name not in self._producers:
            self._producers[name] = AbruptProducer(
                bootstrap_servers=self._servers,
                transactional_id=name,
                transaction_timeout_ms=SESSION_MS,
                request_timeout_ms=TIMEOUT_MS,
                max_block_ms=SESSION_MS,
            )
            self._producers[name].init_transactions()
        return self._producers[name]

    def _discard(self, name: str) -> None:
        if name in self._producers:
            self._discarded.add(name)
            self._producers.pop(name).close(0)

    def _read_all(self) -> Rows:
        # A transaction of a discarded producer would hide all later records.
        if self._admin is None:
            return self._read_from_brokers()
        for name in self._discarded:
            self._admin.session.run(self._admin.transactions.expire, name)
        rows = read_log(self._endpoints, self._topic)
        self._fetch_all(rows)
        return rows

    def _read_from_brokers(self) -> Rows:
        """Read up to the high watermarks. The stable offsets can lag behind an acknowledged commit."""
        every = [TopicPartition(self._topic, number) for number in range(self._partitions)]
        records, deadline = [], monotonic() + STALL_S
        try:
            with offset_finder(self._servers) as consumer:
                ends = consumer.end_offsets(every)
            with KafkaConsumer(
                bootstrap_servers=self._servers, isolation_level="read_committed"
            ) as consumer:
                consumer.assign(every)
                for each in every:
                    consumer.seek(each, 0)
                while any(consumer.position(each) < ends[each] for each in every):
                    if polled := [x for some in consumer.poll(100).values() for x in some]:
                        records += polled
                        deadline = monotonic() + STALL_S
                    elif monotonic() > deadline:
                        raise DefiniteError("a Kafka consumer did not reach the end of the log")
        except KafkaError as error:
            raise DefiniteError(repr(error)) from None
        return _rows(records)

    def _poll(self) -> Rows:
        try:
            polled = self._member.poll(_POLL_MS)
        except KafkaError as error:
            raise DefiniteError(repr(error)) from None
        records = [record for some in polled.values() for record in some]
        self._positions.following |= {x.partition: x.offset + 1 for x in records}
        return _rows(records)

    def _fetch_all(self, rows: Rows) -> None:
        """Raise `DefiniteError` unless a new Kafka consumer gets all these records too."""
        unread = {(partition, offset, number) for partition, offset, _, _, number in rows}
        try:
            consumer = KafkaConsumer(
                bootstrap_servers=self._servers,
                isolation_level="read_committed",
                auto_offset_reset="earliest",
                consumer_timeout_ms=SESSION_MS,
            )
            with contextlib.closing(consumer):
                consumer.assign(list({TopicPartition(self._topic, row[0]) for row in unread}))
                while unread and (record := next(consumer, None)):
                    unread.discard((record.partition, record.offset, int(record.value)))
        except KafkaError as error:
            raise DefiniteError(repr(error)) from None
        if unread:
            raise DefiniteError(f"a Kafka consumer did not get {len(unread):,} records of the log")


def _create_topic(servers: str, topic: str, partitions: int) -> None:
    """Create a topic with the brokers' default number of replicas. Raises `IndefiniteError`."""
    try:
        with contextlib.closing(KafkaAdminClient(bootstrap_servers=servers)) as admin:
            admin.create_topics({topic: {"num_partitions": partitions}})
    except KafkaError as error:
        raise IndefiniteError(repr(error)) from None


def _rows(records: list[Any]) -> Rows:
    return tuple((x.partition, x.offset, 0, int(x.key), int(x.value)) for x in records)


def _with_timeout(work: Callable[[], object]) -> None:
    """Raise TimeoutError after `SESSION_MS`. kafka-python can wait for ever for a dead coordinator."""
    done: Future[object] = Future()

    def run() -> None:
        try:
            done.set_result(work())
        except Exception as error:  # it belongs to the caller
            done.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    done.result(SESSION_MS / 1000)
