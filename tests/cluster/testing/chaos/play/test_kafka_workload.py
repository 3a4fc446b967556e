"""The clients of the workload that uses Kafka's ports."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from cluster.client.types import DefiniteError
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.testing.chaos.workloads.requests import ReadLog

kafka = pytest.importorskip("kafka", reason="not installed: kafka-python")


def test_a_producer_with_unsent_records_is_abandoned():
    from kafka.structs import TopicPartition

    from cluster.testing.chaos.play.kafka_client import AbruptProducer

    producer = AbruptProducer(bootstrap_servers=[], api_version=(3, 2))
    producer._accumulator.append(TopicPartition("t", 0), 1, b"key", b"value", [])
    producer.close(0)
    producer._sender.join(30)
    assert not producer._sender.is_alive()


@pytest.mark.parametrize("fetched", [[b"7", b"8"], [b"7"], [b"8", b"7"], []])
def test_the_last_read_needs_every_record_through_kafka_too(monkeypatch, fetched):
    from cluster.testing.chaos.play import kafka_client as module

    consumer = MagicMock()
    consumer.__next__.side_effect = [
        SimpleNamespace(partition=0, offset=offset, value=value)
        for offset, value in enumerate(fetched)
    ]
    monkeypatch.setattr(module, "KafkaConsumer", lambda **_: consumer)
    monkeypatch.setattr(module, "Admin", MagicMock())
    monkeypatch.setattr(module, "read_log", lambda *_: ((0, 0, 0, 1, 7), (0, 1, 0, 1, 8)))
    with nullcontext() if fetched == [b"7", b"8"] else pytest.raises(DefiniteError):
        module.KafkaTransport(MagicMock(**{"spec.kind": DEFAULT_KIND})).call(None, None, ReadLog())
