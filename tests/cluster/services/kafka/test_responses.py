"""A broker finds the class of each response without kafka-python's registry, which can lose one."""

from types import SimpleNamespace

from kafka.protocol import producer
from kafka.protocol.api_header import ResponseClassRegistry

from cluster.services.kafka import requests


def test_a_request_is_answered_although_the_registry_has_lost_its_response(monkeypatch):
    monkeypatch.setattr(ResponseClassRegistry, "_response_class_registry", {})
    request = producer.EndTxnRequest("id", 1, 0, True, version=2)
    request.with_header(correlation_id=7)
    api = SimpleNamespace(request=type(request), oldest=0, newest=3, answer=lambda _: {})
    broker = SimpleNamespace(_apis={request.API_KEY: api})
    _, frame = requests.Connection.answer(broker, bytes(request.encode(header=True)))
    assert frame[4:8] == (7).to_bytes(4)
