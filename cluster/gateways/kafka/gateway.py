"""Runs one port of Kafka's API (`cluster.gateways.ports`)."""

from cluster.gateways.kafka.server import KafkaServer
from cluster.gateways.ports import serve

if __name__ == "__main__":
    serve("kafka", KafkaServer)
