"""A quorum queue of RabbitMQ with confirmed messages, for the workload queue."""

import pika


class Client:
    def __init__(self, address):
        self.channel = pika.BlockingConnection(pika.URLParameters(f"amqp://{address}")).channel()
        self.channel.confirm_delivery()

    def setup(self):
        self.channel.queue_declare("items", durable=True, arguments={"x-queue-type": "quorum"})

    def enqueue(self, value):
        self.channel.basic_publish("", "items", b"%d" % value, mandatory=True)

    def dequeue(self):
        self.delivery, _, body = self.channel.basic_get("items")
        return int(body) if body else None

    def ack(self, _value):
        self.channel.basic_ack(self.delivery.delivery_tag)
