"""What the bench does with confluent-kafka. A failed client raises `ChildError`."""

import contextlib
import secrets
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import confluent_kafka as confluent

from cluster.bench.children import ChildError, wait_until
from cluster.bench.dlog.stage import TIMEOUT_S

_POLL_RECORDS: Final = 1_000


@contextlib.contextmanager
def reported() -> Iterator[None]:
    """Turn an error of the client into a `ChildError`."""
    try:
        yield
    except confluent.KafkaException as error:
        raise ChildError(f"confluent-kafka: {error}") from None


@contextlib.contextmanager
def _consumer(servers: str, **settings: Any) -> Iterator[Any]:
    settings |= {"bootstrap.servers": servers, "group.id": secrets.token_hex(4)}
    with reported(), contextlib.closing(confluent.Consumer(settings)) as consumer:
        yield consumer


def produce(servers: str, lines: Path, topic: str) -> float:
    """Write each line of a file as a record. Return the seconds, without those for connecting.

    The producer is not idempotent. With idempotence, librdkafka needs several times as much CPU time while its
    queue is long, and takes that from the nodes.
    """
    with reported(), lines.open("rb", 1 << 20) as file:
        producer = confluent.Producer({"bootstrap.servers": servers})
        producer.list_topics(topic, TIMEOUT_S)
        began = time.monotonic()
        for line in file:
            while True:
                try:
                    producer.produce(topic, line[:-1])
                    break
                except BufferError:
                    producer.poll(0.01)
        if left := producer.flush(TIMEOUT_S):
            raise ChildError(f"confluent-kafka: {left:,} records were not acknowledged in time")
        return time.monotonic() - began


def consume(servers: str, count: int, topic: str) -> tuple[int, int, float]:
    """Read `count` records, or as many as come. Return their number and bytes, and the seconds."""
    found = size = 0
    # By default, librdkafka pauses for a second whenever its queue is full.
    with _consumer(
        servers, **{"fetch.queue.backoff.ms": 10, "enable.auto.commit": False}
    ) as consumer:
        partitions = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
        began = time.monotonic()
        consumer.assign([confluent.TopicPartition(topic, number, 0) for number in partitions])
        while found < count:
            if not (messages := consumer.consume(min(_POLL_RECORDS, count - found), TIMEOUT_S)):
                break
            found += len(messages)
            size += sum(len(message.value()) for message in messages)
        return found, size, time.monotonic() - began


@contextlib.contextmanager
def waiting(servers: str, topic: str) -> Iterator[None]:
    """Keep the only member of a group waiting for records. librdkafka's threads fetch without a poll."""
    with _consumer(servers) as consumer:
        consumer.subscribe([topic])
        trouble = "confluent-kafka: the consumer got no partition"
        wait_until(lambda: consumer.poll(0.05) is None and consumer.assignment(), trouble)
        yield


def metadata(servers: str) -> tuple[int, float]:
    """Return the number of partitions that have a leader, and the seconds of a new client for Metadata."""
    with reported():
        client, began = confluent.Producer({"bootstrap.servers": servers}), time.monotonic()
        topics = client.list_topics(timeout=TIMEOUT_S).topics.values()
        seconds = time.monotonic() - began
    return sum(x.leader >= 0 for topic in topics for x in topic.partitions.values()), seconds
