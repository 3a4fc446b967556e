"""Copies the topic `in` to `out` exactly once, as Kafka's documentation shows it. It runs until it is killed.

python -m tests.cluster.services.kafka.kafka_copier LIBRARY SERVERS NAME
"""

import faulthandler
import signal
import sys
import time

import confluent_kafka as confluent
import kafka

TIMEOUT_MS = 6_000
NO_NEW_BOOTSTRAP = {"metadata.recovery.strategy": "none"}
"""After a new bootstrap, librdkafka's threads for the discarded brokers spin, and a producer may wait for one for ever."""


def with_confluent(servers, name):
    def tell(*words):
        print(time.strftime("%T"), name, *words, file=sys.stderr, flush=True)

    faulthandler.dump_traceback_later(90)  # a failed test shows where it waited
    common = {"bootstrap.servers": servers, "log_level": 2} | NO_NEW_BOOTSTRAP
    consumer = confluent.Consumer(
        common | {"group.id": "copy", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        | {"session.timeout.ms": TIMEOUT_MS, "heartbeat.interval.ms": 500}
        # If a kill takes the Metadata request of its subscription, it joins only after the next refresh.
        | {"topic.metadata.refresh.interval.ms": 3_000, "metadata.max.age.ms": 900_000}
    )  # fmt: skip
    # A timeout fences the producer. So only the copier that will be killed has a short one.
    short = {"transaction.timeout.ms": TIMEOUT_MS} if name == "dies" else {}
    producer = confluent.Producer(common | {"transactional.id": name} | short)
    producer.init_transactions()
    messages: list = []
    callbacks = {
        "on_assign": lambda _, own: tell("has the partitions", [x.partition for x in own]),
        "on_revoke": lambda *_: messages.clear(),
    }
    consumer.subscribe(["in"], **callbacks)
    while True:
        messages.clear()
        while len(messages) < 50 and (message := consumer.poll(0.01)) is not None:
            if not (problem := message.error()):
                messages.append(message)
                continue
            tell(problem)
            if "committed offsets" in problem.str():  # it asks again only for a new assignment
                consumer.unsubscribe()
                consumer.subscribe(["in"], **callbacks)
        if not messages:
            continue
        producer.begin_transaction()
        ends = {message.partition(): message.offset() + 1 for message in messages}
        positions = [confluent.TopicPartition("in", *each) for each in ends.items()]
        try:
            for message in messages:
                producer.produce("out", message.value(), message.value())
            group = consumer.consumer_group_metadata()
            retried(producer.send_offsets_to_transaction, positions, group)
            retried(producer.commit_transaction)
        except confluent.KafkaException as error:
            if error.args[0].fatal():
                raise
            tell("aborts:", error)
            retried(producer.abort_transaction)  # such as after a rebalance
            starts = {message.partition(): message.offset() for message in reversed(messages)}
            for each in starts.items():
                consumer.seek(confluent.TopicPartition("in", *each))
        else:
            print(flush=True)


def retried(call, *arguments):
    while True:
        try:
            return call(*arguments)
        except confluent.KafkaException as error:
            if not error.args[0].retriable():
                raise


def with_kafka_python(servers, name):
    consumer = kafka.KafkaConsumer(
        "in", bootstrap_servers=servers, group_id="copy", auto_offset_reset="earliest", enable_auto_commit=False,
        isolation_level="read_committed", session_timeout_ms=TIMEOUT_MS, heartbeat_interval_ms=500,
    )  # fmt: skip
    producer = kafka.KafkaProducer(
        bootstrap_servers=servers, transactional_id=name, transaction_timeout_ms=TIMEOUT_MS
    )
    # Version 3.0.13 drops a request if its coordinator refuses the connection, and then waits for ever.
    signal.alarm(15)
    producer.init_transactions()
    while True:
        signal.alarm(15)
        if polled := consumer.poll(1_000):
            producer.begin_transaction()
            for message in (message for messages in polled.values() for message in messages):
                producer.send("out", message.value, message.value)
            offsets = {
                x: kafka.OffsetAndMetadata(own[-1].offset + 1, "", -1) for x, own in polled.items()
            }
            producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
            producer.commit_transaction()
            print(flush=True)


if __name__ == "__main__":
    {"confluent-kafka": with_confluent, "kafka-python": with_kafka_python}[sys.argv[1]](
        *sys.argv[2:]
    )
