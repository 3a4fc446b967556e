"""Five classic mistakes of Kafka's clients. Run them with: pytest test_kafka_mistakes.py.

No test names a fault: `explore` finds it. The careless program fails on purpose, and the mended one passes. `mended`
marks the difference.
"""

import contextlib
from concurrent.futures import Future

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

pytestmark = pytest.mark.parametrize("mended", [False, True], ids=["careless", "mended"])
WAIT_S = 60
IMPATIENT = {"socket.timeout.ms": 5_000}
"""`explore` waits until a client gives up on a lost reply. By default, that takes a minute."""


@pytest.fixture
def cluster(raftdeck):
    """Start three brokers that fail as Kafka does. The topic `orders` has one record."""
    with raftdeck.kafka(3) as cluster:
        send(producer_of(cluster), "orders", b"pizza")
        yield cluster


def producer_of(cluster, config=None):
    """Return a producer that does not log each broken connection."""
    quiet = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 2}
    return Producer(quiet | IMPATIENT | (config or {}))


def consumer_of(cluster, config=None):
    """Return a consumer that commits only when it is told to."""
    servers = {"bootstrap.servers": cluster.kafka_bootstrap()}
    group = {"group.id": "kitchen", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(servers | group | IMPATIENT | (config or {}))
    consumer.list_topics(timeout=WAIT_S)  # librdkafka can lose a subscription while it connects
    return consumer


def send(producer, topic, value):
    """Wait until a record is acknowledged. Raises `KafkaException` if the producer gives up."""
    report: Future[KafkaError | None] = Future()
    producer.produce(topic, value, on_delivery=lambda error, _: report.set_result(error))
    producer.flush(WAIT_S)
    if error := report.result(0):
        raise KafkaException(error)


def stored(cluster, topic):
    """Return the values in a topic."""
    config = {"enable.partition.eof": True, "fetch.wait.max.ms": 10}
    with consumer_of(cluster, config) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        values = []
        while not (record := consumer.poll(WAIT_S)).error():
            values.append(record.value())
        assert record.error().code() == KafkaError._PARTITION_EOF
        return values


def test_acks_1(cluster, mended):
    """With acks=1, the leader answers before another broker has the record."""
    producer = producer_of(cluster, {"acks": "all" if mended else 1})
    with cluster.explore():
        send(producer, "orders", b"soup")
    assert b"soup" in stored(cluster, "orders"), "an acknowledged record is lost"


def test_retry_without_idempotence(cluster, mended):
    """A request that has timed out may be stored. librdkafka repeats it, by default without idempotence."""
    producer = producer_of(cluster, {"enable.idempotence": mended})
    with cluster.explore():
        send(producer, "orders", b"soup")
    assert stored(cluster, "orders") == [b"pizza", b"soup"], "a record is stored twice"


def test_short_delivery_timeout(cluster, mended):
    """A dead broker keeps its partitions until its session ends, after 9 seconds."""
    producer = producer_of(cluster, {"delivery.timeout.ms": 120_000 if mended else 7_000})
    with cluster.explore():
        send(producer, "orders", b"soup")


def test_commit_before_the_work(cluster, mended):
    """After a crash, the group continues at the committed offset, whether the work was done or not."""

    def bill_new_orders():
        with consumer_of(cluster, {"enable.partition.eof": True}) as consumer:
            consumer.assign([TopicPartition("orders", 0)])
            while not (order := consumer.poll(WAIT_S)).error():
                if not mended:
                    consumer.commit(order, asynchronous=False)
                send(producer_of(cluster, {"retries": 0}), "bills", order.value())
                if mended:
                    consumer.commit(order, asynchronous=False)

    send(producer_of(cluster), "bills", b"rent")
    with cluster.explore(), contextlib.suppress(KafkaException):  # the program may crash
        bill_new_orders()
    bill_new_orders()  # the restart
    assert b"pizza" in stored(cluster, "bills"), "an order was skipped"


def test_work_after_a_rebalance(cluster, mended):
    """The next owner of a partition gets all uncommitted records, even if it is the same consumer."""
    to_cook: list[bytes] = []

    def on_revoke(_consumer, _partitions):
        if mended:
            to_cook.clear()

    with consumer_of(cluster, {"heartbeat.interval.ms": 100}) as consumer:
        consumer.subscribe(["orders"], on_revoke=on_revoke)
        with cluster.explore():
            while (order := consumer.poll(1)) or not to_cook:  # until no order comes for a second
                if order and order.error():  # librdkafka does not repeat a failed OffsetFetch
                    consumer.unsubscribe()
                    consumer.subscribe(["orders"], on_revoke=on_revoke)
                elif order:
                    to_cook.append(order.value())
        assert to_cook == [b"pizza"], "an order is cooked twice"
