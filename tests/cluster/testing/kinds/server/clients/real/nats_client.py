"""A work queue in NATS JetStream, through nats-py."""

import nats
from nats.js.api import ConsumerConfig


class Client:
    def __init__(self, address, replicas=3, storage="file"):
        self.address, self.replicas, self.storage, self.pull = address, replicas, storage, None

    async def open(self):
        self.link = await nats.connect(self.address, allow_reconnect=False)
        self.stream = self.link.jetstream(timeout=2)

    async def setup(self):
        await self.stream.add_stream(
            name="jobs", retention="workqueue", num_replicas=self.replicas, storage=self.storage
        )
        await self.stream.add_consumer("jobs", ConsumerConfig(durable_name="workers"))

    async def enqueue(self, value):
        await self.stream.publish("jobs", b"%d" % value)

    async def dequeue(self):
        self.pull = self.pull or await self.stream.pull_subscribe_bind("workers", "jobs")
        try:
            [self.message] = await self.pull.fetch(1, timeout=0.5)
        except TimeoutError:
            return None
        return int(self.message.data)

    async def ack(self, value):
        await self.message.ack()

    async def close(self):
        await self.link.close()
