"""Five classic mistakes of Kafka's clients. Run them with: pytest test_kafka_mistakes.py.

Each test runs twice. The careless program fails on purpose, and the mended one passes. `mended` marks the difference.
"""

from concurrent.futures import Future

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

pytestmark = pytest.mark.parametrize("mended", [False, True], ids=["careless", "mended"])
WAIT_S = 60


@pytest.fixture
def cluster(raftdeck):
    """Start three brokers that fail as Kafka does. The topic `orders` has one record."""
    with raftdeck.kafka(3) as cluster:
        assert send(producer_of(cluster), "orders", b"pizza").result(0) is None
        yield cluster


def producer_of(cluster, config=None):
    """Return a producer. By default it is idempotent."""
    servers = {"bootstrap.servers": cluster.kafka_bootstrap()}
    return Producer(servers | (config or {"enable.idempotence": True}))


def consumer_of(cluster, config=None):
    """Return a consumer that commits only when it is told to."""
    servers = {"bootstrap.servers": cluster.kafka_bootstrap()}
    group = {"group.id": "kitchen", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(servers | group | (config or {}))
    consumer.list_topics(timeout=WAIT_S)  # librdkafka can lose a subscription while it connects
    return consumer


def send(producer, topic, value, wait_s=WAIT_S):
    """Return the future delivery report of a record: its error, or None if it is acknowledged."""
    report: Future[KafkaError | None] = Future()
    producer.produce(topic, value, on_delivery=lambda error, _: report.set_result(error))
    producer.flush(wait_s)
    return report


def stored(cluster, topic):
    """Return the values in a topic."""
    with consumer_of(cluster, {"enable.partition.eof": True}) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        values = []
        while not (record := consumer.poll(WAIT_S)).error():
            values.append(record.value())
        assert record.error().code() == KafkaError._PARTITION_EOF
        return values


def test_acks_1(cluster, mended):
    """With acks=1, the leader answers before another broker has the record."""
    producer = producer_of(cluster, {"acks": "all" if mended else 1})

    send(producer, "orders", b"salad")
    (leader,) = cluster.net.isolate("leader:orders", seconds=WAIT_S).nodes
    report = send(producer, "orders", b"soup", wait_s=5)
    cluster.node.kill(leader)
    producer.flush(WAIT_S)
    assert report.result(0) is None
    assert b"soup" in stored(cluster, "orders"), "an acknowledged record is lost"


def test_retry_without_idempotence(cluster, mended):
    """A request that has timed out may be stored. librdkafka repeats it, by default without idempotence."""
    producer = producer_of(cluster, {"enable.idempotence": mended})

    cluster.client.fail_after("all", "Produce", topic="orders", error="REQUEST_TIMED_OUT")
    assert send(producer, "orders", b"soup").result(0) is None
    assert stored(cluster, "orders") == [b"pizza", b"soup"], "a record is stored twice"


def test_short_delivery_timeout(cluster, mended):
    """A dead broker keeps its partitions until its session ends, after 9 seconds."""
    producer = producer_of(cluster, {"delivery.timeout.ms": 120_000 if mended else 3_000})

    cluster.node.kill("leader:orders")
    assert send(producer, "orders", b"soup").result(0) is None, "the producer has given up"


def test_commit_before_the_work(cluster, mended):
    """After a crash, the group continues at the committed offset, whether the work was done or not."""

    def bill_next_order():
        with consumer_of(cluster) as consumer:
            consumer.subscribe(["orders"])
            order = consumer.poll(WAIT_S)
            if not mended:
                consumer.commit(order, asynchronous=False)
            if error := send(producer_of(cluster), "bills", order.value()).result(0):
                raise KafkaException(error)
            consumer.commit(order, asynchronous=False)

    send(producer_of(cluster), "orders", b"soup")
    refusal = "TOPIC_AUTHORIZATION_FAILED"
    cluster.client.fail("all", "Produce", topic="bills", error=refusal, times=1, seconds=WAIT_S)
    with pytest.raises(KafkaException, match=refusal):
        bill_next_order()
    bill_next_order()  # the restart
    assert stored(cluster, "bills") == [b"pizza"], "an order was skipped"


def test_work_after_a_rebalance(cluster, mended):
    """The next owner of a partition gets all uncommitted records, even if it is the same consumer."""
    to_cook: list[bytes] = []

    def on_revoke(_consumer, _partitions):
        if mended:
            to_cook.clear()

    with consumer_of(cluster) as consumer:
        consumer.subscribe(["orders"], on_revoke=on_revoke)
        to_cook.append(consumer.poll(WAIT_S).value())
        cluster.client.rebalance("all", group="kitchen")
        to_cook.append(consumer.poll(WAIT_S).value())
        assert to_cook == [b"pizza"], "an order is cooked twice"
