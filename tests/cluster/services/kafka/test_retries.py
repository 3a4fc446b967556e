"""Produce on real brokers, when batches fail."""

import logging
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as confluent
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from cluster.services.kafka import configs
from tests.support.dlog import WAIT_S, launched, read
from tests.support.hand import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.long(10)]
LED_BY_N1 = {"kafka": True, "kafka_port": 0, "preferred_leader": 1, **PATIENT}
"""After an election, a producer without idempotence may rightly repeat a batch."""


def idempotent(cluster, caplog, settings):
    """Return a producer that sends each record as a batch, and logs what happens to it."""
    caplog.set_level(logging.DEBUG, "rdkafka")
    servers = {"bootstrap.servers": cluster.kafka_bootstrap()}
    common = {"enable.idempotence": True, "batch.num.messages": 1, "debug": "msg,eos"}
    return confluent.Producer(servers | common | settings, logger=logging.getLogger("rdkafka"))


def test_a_batch_in_doubt_is_stored_once_if_the_next_one_is_refused(home, caplog):
    """Of five batches in flight, the first is stored late and the second is refused. Then the outage ends."""
    with launched(home, kafka=True, kafka_port=0) as (cluster, admin):
        admin.create("log")
        producer = idempotent(cluster, caplog, {"request.timeout.ms": 1_000})
        errors = []

        def send(*numbers):
            for number in numbers:
                producer.produce("log", b"%d" % number, on_delivery=lambda x, _: errors.append(x))

        def was_refused(_):
            producer.poll(0)
            return any(
                "encountered error" in line and "MsgNotPersisted" in line
                for line in caplog.messages
            )

        send(0)
        assert not producer.flush(WAIT_S)
        followers = {1, 2, 3} - {admin.describe("log")[0].now.sequencer}
        selector = ",".join(f"n{node}" for node in followers)
        cluster.node.pause(selector)
        send(1, 2, 3, 4, 5)
        cluster.wait_for(was_refused, WAIT_S)
        cluster.node.resume(selector)
        assert not producer.flush(WAIT_S)
        assert errors == [None] * 6
        assert read(admin) == list(range(6))
        assert "out of order" not in caplog.text


def test_injected_failures_open_no_gap_and_repeat_nothing(home, caplog):
    with launched(home, kafka=True, kafka_port=0) as (cluster, admin):
        admin.create("log")
        producer = idempotent(cluster, caplog, {"retry.backoff.ms": 1, "retry.backoff.max.ms": 10})
        for error in ("REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS"):
            cluster.client.fail("all", "Produce", error=error, odds=15, seed=len(error))
        for number in range(60):
            producer.produce("log", b"%d" % number)
        assert not producer.flush(WAIT_S)
        assert read(admin) == list(range(60))
        assert "encountered error" in caplog.text
        assert "out of order" not in caplog.text


def stream_until(producer, sent, condition):
    """Send numbers from `sent` on, a batch every few milliseconds. Return the next number."""
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        for number in range(sent, sent + 20):
            producer.produce("log", b"%d" % number)
            producer.poll(0.002)
        sent += 20
    return sent


def test_a_new_config_neither_repeats_nor_reorders_the_records_of_a_default_producer(home):
    with launched(home, **LED_BY_N1) as (cluster, admin):
        admin.create("log")
        cluster.wait_for(lambda _: admin.describe("log")[0].now.sequencer == 1, WAIT_S)
        producer = confluent.Producer({"bootstrap.servers": cluster.kafka_bootstrap()})
        producer.list_topics("log", WAIT_S)
        changes = iter("32" * 6)

        def change():
            """Wait for the epoch of the last change. Quicker changes could all fall into one term."""
            in_force = admin.describe("log")[0].epochs[-1].placement.replication
            if in_force != admin.log("log").replication:
                return False
            if value := next(changes, None):
                values = {"min.insync.replicas": value}
                admin.update("log", lambda log: configs.configured(log, values))
            return value is None

        sent = stream_until(producer, 0, change)
        assert not producer.flush(WAIT_S)
        assert admin.describe("log")[0].now.term > 12
        assert read(admin) == list(range(sent))


def test_the_return_to_the_preferred_leader_waits_for_the_batches_in_flight(home):
    with launched(home, **LED_BY_N1) as (cluster, admin):
        admin.create("log")
        producer, sent = confluent.Producer({"bootstrap.servers": cluster.kafka_bootstrap()}), 0

        def is_back():
            return admin.describe("log")[0].now.sequencer == 1

        for _ in range(5):
            cluster.wait_for(lambda _: is_back(), WAIT_S)
            cluster.client.move_leader("all", topic="log", seconds=0.7)
            # On a busy machine, a batch may always be in flight. Then it returns after the flush.
            end = time.monotonic() + 6
            sent = stream_until(producer, sent, lambda x=end: is_back() or time.monotonic() > x)
            assert not producer.flush(WAIT_S)
        assert sorted(read(admin)) == list(range(sent))


def test_a_requested_transfer_waits_for_the_batches_in_flight(home):
    """The delay keeps them in flight. The long election timeout lets even a busy machine finish them."""
    settings = {"kafka": True, "kafka_port": 0, "election_ms_min": 500, "election_ms_max": 1_000}
    with launched(home, **settings) as (cluster, admin), ThreadPoolExecutor(1) as threads:
        admin.create("log")
        # Without a limit, tiny batches queue up at the broker much faster than the delay lets it store them.
        options = {"bootstrap.servers": cluster.kafka_bootstrap(), "max.in.flight": 5}
        producer, sent = confluent.Producer(options), 0
        producer.list_topics("log", WAIT_S)
        cluster.net.delay("all", by=0.05, messages=["Parcel"])
        for _ in range(3):
            end = admin.offsets("log")[0].stop
            sent = stream_until(producer, sent, lambda x=end: admin.offsets("log")[0].stop > x)
            move = threads.submit(cluster.client.move_leader, "all", topic="log", seconds=WAIT_S)
            sent = stream_until(producer, sent, move.done)
            move.result()
        assert not producer.flush(WAIT_S)
        assert admin.describe("log")[0].now.term > 3
        assert sorted(read(admin)) == list(range(sent))


def test_a_created_topic_has_the_leaders_that_it_keeps(home):
    """The preferred node hears late of the topic, so other nodes win the first elections."""
    settings = {"kafka": True, "kafka_port": 0, "groups": 1, "dlog_groups": 6}
    # A transfer ends after one election timeout, which must hold several delayed round trips.
    settings |= {"election_ms_min": 600, "election_ms_max": 1_200}
    with launched(home, **settings) as (cluster, admin):
        late = cluster.frame().leader(0) % 3 + 1
        client = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap()})
        client.list_topics(timeout=WAIT_S)
        cluster.net.delay(f"n{late}", by=0.08)
        client.create_topics([NewTopic("log", 6)])["log"].result(WAIT_S)
        rows = [report.now for report in admin.describe("log").values()]
        assert [x.sequencer for x in rows] == [(1 + x.id % 6) % 3 + 1 for x in rows]
