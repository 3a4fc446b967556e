"""Sends the numbers of its standard input to the topic `in` with aiokafka, and copies them to `out` exactly once.

python aiokafka_copier.py SERVERS
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener


class AfterTheTransaction(ConsumerRebalanceListener):
    """aiokafka's commits of offsets carry no generation, so a rebalance must wait for them."""

    def __init__(self):
        self.lock = asyncio.Lock()

    async def on_partitions_revoked(self, revoked):
        async with self.lock:
            pass

    async def on_partitions_assigned(self, assigned):
        pass


async def feed(servers):
    async with AIOKafkaProducer(bootstrap_servers=servers, enable_idempotence=True) as producer:
        while number := (await asyncio.to_thread(sys.stdin.buffer.readline)).strip():
            await producer.send("in", number, number)


async def copy(servers):
    consumer = AIOKafkaConsumer(
        bootstrap_servers=servers, group_id="copy", auto_offset_reset="earliest", enable_auto_commit=False,
        isolation_level="read_committed",
    )  # fmt: skip
    consumer.subscribe(["in"], listener=(listener := AfterTheTransaction()))
    async with consumer, AIOKafkaProducer(bootstrap_servers=servers, transactional_id="copy") as to:
        while True:
            if polled := await consumer.getmany(timeout_ms=1_000):
                async with listener.lock, to.transaction():
                    for record in (record for records in polled.values() for record in records):
                        await to.send("out", record.value, record.key)
                    ends = {where: records[-1].offset + 1 for where, records in polled.items()}
                    await to.send_offsets_to_transaction(ends, "copy")


async def main(servers):
    await asyncio.gather(feed(servers), copy(servers))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
