"""Three mistakes of clients, with faults that a real server can take. Run them with: pytest --raftdeck-real test_named_faults.py.

Each test runs twice. The careless program fails on purpose, and the mended one passes. `mended` marks the difference.
"""

import asyncio
from concurrent.futures import Future

import aetcd  # type: ignore[import-untyped]
import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

pytestmark = pytest.mark.parametrize("mended", [False, True], ids=["careless", "mended"])
WAIT_S = 60


def test_no_retry(raftdeck, mended):
    """A write fails when the leader dies, even if the client's own member is healthy."""

    async def save(etcd):
        for _ in range(5 if mended else 1):
            try:
                return await etcd.put(b"status", b"open")
            except aetcd.ClientError:
                continue
        return None

    async def save_while_the_leader_dies(cluster):
        leader = cluster.wait_ready().leader()
        host, port = cluster.etcd_endpoints()[leader % 3 + 1].split(":")
        async with aetcd.Client(host, int(port), timeout=30) as etcd:
            await save(etcd)
            kill = asyncio.create_task(asyncio.to_thread(cluster.node.kill, leader))
            saves = []
            while not kill.done():  # a write that has reached a follower survives, so begin many
                await asyncio.sleep(0.05)
                saves.append(asyncio.create_task(save(etcd)))
            await kill
            return await asyncio.gather(*saves)

    with raftdeck.etcd(3) as cluster:
        assert all(asyncio.run(save_while_the_leader_dies(cluster))), "a write was dropped"


def send(producer, value, wait_s=WAIT_S):
    """Return the future delivery report of a record: its error, or None if it is acknowledged."""
    report: Future[KafkaError | None] = Future()
    producer.produce("orders", value, on_delivery=lambda error, _: report.set_result(error))
    producer.flush(wait_s)
    return report


def stored(servers):
    """Return the values in the topic."""
    with Consumer(servers | {"group.id": "kitchen", "enable.partition.eof": True}) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        values: list[bytes | None] = []
        while (record := consumer.poll(WAIT_S)) is not None:
            if error := record.error():
                assert error.code() == KafkaError._PARTITION_EOF
                return values
            values.append(record.value())
        raise TimeoutError("the end of the topic was not reached")


@pytest.fixture
def kafka(raftdeck):
    """Start three brokers. The topic `orders` has one record."""
    with raftdeck.kafka(3) as cluster:
        servers = {"bootstrap.servers": cluster.kafka_bootstrap()}
        assert send(Producer(servers | {"enable.idempotence": True}), b"pizza").result(0) is None
        yield cluster


def test_acks_1(kafka, mended):
    """With acks=1, the leader answers before another broker has the record."""
    servers = {"bootstrap.servers": kafka.kafka_bootstrap()}
    producer = Producer(servers | {"acks": "all" if mended else 1})
    send(producer, b"salad")
    (leader,) = kafka.net.isolate("leader:orders", seconds=WAIT_S).nodes
    report = send(producer, b"soup", wait_s=5)
    kafka.node.kill(leader)
    producer.flush(WAIT_S)
    assert report.result(0) is None
    assert b"soup" in stored(servers), "an acknowledged record is lost"


def test_short_delivery_timeout(kafka, mended):
    """A dead broker keeps its partitions until its session ends, after 9 seconds."""
    servers = {"bootstrap.servers": kafka.kafka_bootstrap()}
    producer = Producer(servers | {"delivery.timeout.ms": 120_000 if mended else 3_000})
    kafka.node.kill("leader:orders")
    assert send(producer, b"soup").result(0) is None, "the producer has given up"
