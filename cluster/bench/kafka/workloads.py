"""Timed workloads for any Kafka brokers, with confluent-kafka. A failed client raises `ChildError`."""

import contextlib
import secrets
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any, Final, NamedTuple

import confluent_kafka as confluent
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from cluster.bench.children import ChildError, wait_until
from cluster.bench.dlog.stage import TIMEOUT_S, VALUE
from cluster.bench.kafka.client import reported

PRODUCERS: Final = 20
"""So many make transactions. DLog's 100 would need more than the usual limit of 1,024 descriptors."""
_RUN_RECORDS: Final = 500
"""A writer sends so many to one partition, and then takes the next."""
_QUEUED_RECORDS_MAX: Final = 20_000


def _settings(servers: str) -> dict[str, Any]:
    """Keep a client from logging the broken connections of a failover."""
    return {"bootstrap.servers": servers, "log_level": 2}


class Topic(NamedTuple):
    """A topic, and the addresses of its brokers."""

    servers: str
    name: str
    partitions: int

    def producer(self, settings: dict[str, Any]) -> Any:
        """Return a producer that knows the leaders."""
        producer = confluent.Producer(_settings(self.servers) | {"acks": "all"} | settings)

        def is_led() -> bool:
            found = producer.list_topics(self.name, TIMEOUT_S).topics[self.name].partitions
            return len([one for one in found.values() if one.leader >= 0]) == self.partitions

        wait_until(is_led, "confluent-kafka: a partition got no leader")
        return producer


@reported()
def create_topic(servers: str, partitions: int, config: dict[str, str]) -> Topic:
    """Create a topic with three replicas, of which a write needs at least two."""
    admin, name = AdminClient(_settings(servers)), f"bench-{secrets.token_hex(4)}"
    new = NewTopic(name, partitions, 3, config={"min.insync.replicas": "2", **config})
    admin.create_topics([new])[name].result()
    return Topic(servers, name, partitions)


@contextlib.contextmanager
def new_topic(servers: str, partitions: int, config: dict[str, str]) -> Iterator[Topic]:
    """Give a new topic, and delete it afterwards."""
    topic = create_topic(servers, partitions, config)
    yield topic
    with reported():
        admin = AdminClient(_settings(servers))
        admin.delete_topics([topic.name])[topic.name].result()


class Writer:
    """One producer without idempotence. `sent` counts its records, which have `size` bytes."""

    @reported()
    def __init__(self, topic: Topic, size: int) -> None:
        errors: list[object] = []
        self._topic, self._value, self._errors = topic, secrets.token_bytes(size), errors
        self._producer = topic.producer(
            {
                "queue.buffering.max.messages": _QUEUED_RECORDS_MAX + _RUN_RECORDS,
                "delivery.report.only.error": True,
                "on_delivery": lambda error, _: errors.append(error),
            }
        )
        self.sent = 0
        self.write_one()

    @reported()
    def rate(self, seconds: float) -> float:
        """Write for some time, and wait for all acknowledgements. Return records per second."""
        produce, name, value = self._producer.produce, self._topic.name, self._value
        began, before = time.monotonic(), self.sent
        while time.monotonic() < began + seconds:
            self._producer.poll(0)
            if len(self._producer) > _QUEUED_RECORDS_MAX:
                self._producer.poll(0.002)
                continue
            partition = self.sent // _RUN_RECORDS % self._topic.partitions
            for _ in range(_RUN_RECORDS):
                produce(name, value, None, partition)
            self.sent += _RUN_RECORDS
        self._flush()
        return (self.sent - before) / (time.monotonic() - began)

    @reported()
    def write_one(self) -> None:
        """Write one record to each partition, and wait for the acknowledgements."""
        for partition in range(self._topic.partitions):
            self._producer.produce(self._topic.name, self._value, None, partition)
        self.sent += self._topic.partitions
        self._flush()

    @reported()
    def leader(self) -> int:
        """Return the leader of the first partition."""
        name = self._topic.name
        return int(self._producer.list_topics(name, TIMEOUT_S).topics[name].partitions[0].leader)

    def _flush(self) -> None:
        if left := self._producer.flush(TIMEOUT_S):
            raise ChildError(f"confluent-kafka: {left:,} records were not acknowledged in time")
        if self._errors:
            raise ChildError(f"confluent-kafka: a record was refused: {self._errors[0]}")


class Transactions:
    """Producers in threads. Each transaction writes a record of 1 KiB to each of two random partitions."""

    @reported()
    def __init__(self, topic: Topic) -> None:
        self._topic, self.committed = topic, PRODUCERS
        self._plain = Writer(topic, 1).sent  # it waits until every partition takes writes
        with ThreadPoolExecutor(PRODUCERS) as pool:
            self._producers = list(pool.map(self._start, range(PRODUCERS)))

    @property
    def records(self) -> int:
        """How many records a consumer must find in the topic."""
        return self._plain + 2 * self.committed

    def _start(self, number: int) -> Any:
        producer = self._topic.producer({"transactional.id": f"{self._topic.name}-{number}"})
        producer.init_transactions(TIMEOUT_S)
        self._commit_one(producer, Random(number))
        return producer

    def _commit_one(self, producer: Any, random: Random) -> None:
        producer.begin_transaction()
        for partition in random.sample(range(self._topic.partitions), 2):
            producer.produce(self._topic.name, VALUE, None, partition)
        producer.commit_transaction(TIMEOUT_S)

    @reported()
    def rate(self, seconds: float) -> float:
        """Return the committed transactions per second. Each producer commits at least one."""

        def commit_all(producer: Any) -> int:
            count, random = 0, Random()
            while not count or time.monotonic() < began + seconds:
                self._commit_one(producer, random)
                count += 1
            return count

        began = time.monotonic()
        with ThreadPoolExecutor(PRODUCERS) as pool:
            count = sum(pool.map(commit_all, self._producers))
        self.committed += count
        return count / (time.monotonic() - began)
