"""Runs one gateway of Kafka's API (`cluster.services.common.gateway_process`)."""

from cluster.services.common.gateway_process import serve
from cluster.services.kafka.server import KafkaServer

if __name__ == "__main__":
    serve("kafka", KafkaServer)
