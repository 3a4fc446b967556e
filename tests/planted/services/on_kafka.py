"""Services of Kafka, each with a planted bug and without: on_kafka.py ROLE SERVICE buggy|fixed.

The roles are setup, serve, until and check. The clients have their default settings.
"""

import os
import signal
import sqlite3
import sys
import threading

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

PAYMENTS = ["p1", "p2"]
CONFIG = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 2}
OF_GROUP = CONFIG | {
    "group.id": "ledger",
    "enable.auto.commit": False,
    "auto.offset.reset": "earliest",
}
SQL = sqlite3.connect("shop.db", autocommit=True, timeout=30)
SQL.execute("pragma synchronous = off")
STOPPING = []
pause = threading.Event().wait


def consume(handle):
    """Call `handle` with each payment, and with a function that commits it."""

    def commit():
        try:
            consumer.commit(record, asynchronous=False)
        except KafkaException:
            sys.exit("the commit has failed")  # the next start reads the record again

    with Consumer(OF_GROUP) as consumer:
        consumer.subscribe(["payments"])
        while not STOPPING:
            if (record := consumer.poll(0.1)) is None:
                continue
            if record.error():  # after a failed OffsetFetch, librdkafka would never read again
                sys.exit(str(record.error()))
            handle(record.value().decode(), commit)


def book_once(payment):
    SQL.execute("insert into ledger select ?1 where ?1 not in ledger", [payment])


def commit_first(*, is_fixed):
    """The bug: it commits a payment before it has booked it."""

    def handle(payment, commit):
        if is_fixed:
            book_once(payment)
        try:
            commit()
        finally:
            book_once(payment)

    consume(handle)


def remember(*, is_fixed):
    """The bug: only its memory tells which payments are booked."""
    seen = set()

    def handle(payment, commit):
        if is_fixed:
            book_once(payment)
        elif payment not in seen:
            SQL.execute("insert into ledger values (?)", [payment])
        seen.add(payment)
        commit()

    consume(handle)


def relay(*, is_fixed):
    """Publishes the rows of an outbox. The bug: it marks a row before the broker has it."""
    producer, errors = Producer(CONFIG | {"enable.idempotence": True}), []
    while not STOPPING:
        for (payment,) in SQL.execute("select id from outbox where not sent").fetchall():
            producer.produce("payments", payment, on_delivery=lambda error, _: errors.append(error))
            if is_fixed and (producer.flush() or errors.pop()):
                sys.exit("the broker has refused a row")
            SQL.execute("update outbox set sent = 1 where id = ?", [payment])
            producer.flush()
        pause(0.1)


def setup(service):
    SQL.executescript("drop table if exists ledger; drop table if exists outbox")
    SQL.executescript("create table ledger(id); create table outbox(id, sent default 0)")
    producer = Producer(CONFIG)
    producer.list_topics("payments", 30)
    for payment in PAYMENTS:
        if service is relay:
            SQL.execute("insert into outbox(id) values (?)", [payment])
        else:
            producer.produce("payments", payment)
    producer.flush()


def is_done(service):
    if service is relay:
        return not SQL.execute("select 1 from outbox where not sent").fetchall()
    with Consumer(OF_GROUP) as consumer:
        return consumer.committed([TopicPartition("payments", 0)], 10)[0].offset == len(PAYMENTS)


def published():
    with Consumer(OF_GROUP | {"enable.partition.eof": True, "fetch.wait.max.ms": 10}) as consumer:
        consumer.assign([TopicPartition("payments", 0, 0)])
        while not (record := consumer.poll(60)).error():
            yield record.value().decode()


def main(role, name, design):
    service = {x.__name__: x for x in (commit_first, remember, relay)}[name]
    if role == "setup":
        setup(service)
    elif role == "serve":
        signal.signal(signal.SIGTERM, lambda *_: STOPPING.append(True))
        service(is_fixed=design == "fixed")
    elif role == "until":
        sys.exit(not is_done(service))
    else:
        booked = [payment for (payment,) in SQL.execute("select id from ledger")]
        found = sorted(set(published()) if service is relay else booked)
        sys.exit(found != PAYMENTS and f"found {found}, instead of {PAYMENTS}")


main(*sys.argv[1:])
