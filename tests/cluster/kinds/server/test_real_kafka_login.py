"""A real Kafka whose clients must log in."""

import pytest
from kafka import KafkaProducer

from cluster.emulator.status import kafka
from cluster.testing.fixture import Deck

pytestmark = [pytest.mark.process, pytest.mark.long(100)]
PROPERTIES = {
    "listener.security.protocol.map": "CLIENT:SASL_PLAINTEXT,BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.client.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required user_bob="soup";'
    ),
}


def test_kafka_with_sasl_becomes_ready_and_shows_its_partitions(pinned_kafka, home):
    with Deck(home / "runs").kafka(1, real=True, properties=PROPERTIES) as cluster:
        with KafkaProducer(
            bootstrap_servers=cluster.kafka_bootstrap(),
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="PLAIN",
            sasl_plain_username="bob",
            sasl_plain_password="soup",
        ) as producer:
            producer.send("orders", b"one").get(180)
        cluster.wait_for(lambda x: any(row.topic == "orders" for row in kafka.partitions(x)), 180)
