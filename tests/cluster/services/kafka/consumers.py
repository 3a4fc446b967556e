"""Real Kafka consumers."""

import contextlib

import confluent_kafka as confluent
import pytest

from tests.support.dlog import WAIT_S

needs_kcat = pytest.mark.needs("kcat")


def consumer_of(servers, group, **settings):
    defaults = {
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "heartbeat.interval.ms": 100,
    }
    consumer = confluent.Consumer(
        {"bootstrap.servers": servers, "group.id": group, **defaults, **settings}
    )
    consumer.list_topics(timeout=WAIT_S)  # a join during the bootstrap can get stuck
    return contextlib.closing(consumer)


def values_of(consumer, count):
    values: list[int] = []
    while len(values) < count:
        message = consumer.poll(WAIT_S)
        assert message.error() is None
        values.append(int(message.value()))
    return values
