"""The clients of the workload that uses Kafka's ports."""

import io
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from cluster.chaos.scenario import Traffic
from cluster.chaos.workloads import Records
from cluster.check.recorder import HistoryRecorder

kafka = pytest.importorskip("kafka", reason="not installed: kafka-python")


def test_a_producer_with_unsent_records_is_abandoned():
    from kafka.structs import TopicPartition

    from cluster.chaos.kafka_workload import abandon

    producer = kafka.KafkaProducer(bootstrap_servers=[], api_version=(3, 2))
    producer._accumulator.append(TopicPartition("t", 0), 1, b"key", b"value", [])
    abandon(producer)
    producer._sender.join(30)
    assert not producer._sender.is_alive()


@pytest.mark.parametrize("fetched", [[b"7", b"8"], [b"7"], [b"8", b"7"], []])
def test_the_last_read_needs_every_record_through_kafka_too(monkeypatch, fetched):
    from cluster.chaos import kafka_workload

    consumer = MagicMock()
    consumer.__next__.side_effect = [
        SimpleNamespace(partition=0, offset=offset, value=value)
        for offset, value in enumerate(fetched)
    ]
    monkeypatch.setattr(kafka_workload, "KafkaConsumer", lambda **_: consumer)
    monkeypatch.setattr(kafka_workload, "Client", MagicMock)
    for name in ("Admin", "LocalCluster"):
        monkeypatch.setattr(kafka_workload, name, MagicMock())
    monkeypatch.setattr(Records, "_look", lambda *_: (((0, 0, 0, 1, 7), (0, 1, 0, 1, 8)), None))
    recorder = HistoryRecorder(io.StringIO(), lambda: 0, "log")
    workload = kafka_workload.KafkaRecords(Traffic(kind="log"), recorder, b"topic")
    workload.connect(store := MagicMock(), MagicMock())
    assert workload.read(store, 0) == (fetched == [b"7", b"8"])
