"""Kafka's API, with unmodified clients: kafka-python, confluent-kafka (librdkafka) and kcat."""

import contextlib
import secrets
import socket
import struct
import subprocess
from typing import Any

import confluent_kafka as confluent
import pytest
from confluent_kafka import admin as confluent_admin
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.producer import EndTxnRequest
from raftdeck import GroupConsumer, Record, TransactionalProducer

from cluster.client.dlog.errors import LogError
from cluster.client.dlog.transactions import Holder, producer_of
from cluster.services.kafka.wire import built, fields_of, holder_of
from cluster.testing.chaos.play.kafka_client import offset_finder
from dashboard.cli.main import main
from tests.cluster.services.kafka.consumers import consumer_of, needs_kcat, values_of
from tests.support.dlog import WAIT_S, launched, numbered, read, settled_leaders, write

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, dlog_groups=3, kafka=True, kafka_port=0, realistic=False) as both:
        yield both


@pytest.fixture
def topic(admin):
    return admin.create(f"topic-{secrets.token_hex(4)}").name


@pytest.mark.parametrize("codec", [None, "gzip", "snappy", "lz4", "zstd"])
def test_kafka_python_gets_back_every_field_and_finds_a_time(servers, admin, topic, codec):
    sent = [
        (b"%d" % n * 50, None if n else b"key", time, [("h", b"1")])
        for n, time in enumerate((10, 30, 20))
    ]
    with KafkaProducer(bootstrap_servers=servers, compression_type=codec) as producer:
        futures = [producer.send(topic, v, k, headers=h, timestamp_ms=t) for v, k, t, h in sent]
        assert [future.get(WAIT_S).offset for future in futures] == [0, 1, 2]
    with offset_finder(servers, auto_offset_reset="earliest") as consumer:
        consumer.subscribe([topic])
        got = [next(consumer) for _ in sent]
        assert [(x.value, x.key, x.timestamp, x.headers) for x in got] == sent
        partition = TopicPartition(topic, 0)
        assert consumer.offsets_for_times({partition: 15})[partition][:2] == (1, 30)
        assert consumer.offsets_for_times({partition: 31})[partition] is None
    assert len(read(admin, topic)) == 3


@pytest.mark.long(3)
def test_an_offset_is_found_after_the_leader_has_moved(servers, shared, admin, topic):
    write(admin, numbered(0, 3), topic)
    settled_leaders(*shared, topic)
    partition = TopicPartition(topic, 0)
    with offset_finder(servers) as consumer:
        assert consumer.end_offsets([partition]) == {partition: 3}
        shared[0].client.move_leader("all", topic=topic, seconds=2 * WAIT_S)
        assert consumer.end_offsets([partition]) == {partition: 3}
    shared[0].client.heal()


@needs_kcat
@pytest.mark.long(10)
def test_kcat_creates_a_topic_and_reads_it_to_its_end(servers, shared, capfd):
    def kcat(*words, lines=""):
        command = ["kcat", "-b", servers, "-m", str(WAIT_S), "-t", "by-kcat", *words]
        return subprocess.run(
            command, input=lines, capture_output=True, text=True, check=True, timeout=WAIT_S
        ).stdout

    kcat("-P", "-z", "snappy", lines="one\ntwo\n")
    kcat("-P", "-X", "transactional.id=kcat", lines="three\n")
    assert kcat("-C", "-e") == "one\ntwo\nthree\n"
    assert kcat("-C", "-e", "-o", "1", "-f", "%o ") == "1 2 "
    assert main(["endpoints", "kafka", "-c", shared[0].spec.name]) == 0
    assert capfd.readouterr().out == f"{servers}\n"


def test_a_transaction_commits_records_and_offsets_and_a_zombie_is_fenced(servers, admin, topic):
    admin.create(out := f"{topic}-out")
    write(admin, numbered(0, 3), topic)
    zombie, producer = (
        confluent.Producer({"bootstrap.servers": servers, "transactional.id": topic})
        for _ in range(2)
    )
    with consumer_of(servers, topic) as consumer:
        consumer.subscribe([topic])
        values = values_of(consumer, 3)
        positions = consumer.position(consumer.assignment())
        for each in (zombie, producer):
            each.init_transactions(WAIT_S)
            each.begin_transaction()
            for value in values:
                each.produce(out, b"%d" % value)
            each.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), WAIT_S)
            each.flush(WAIT_S)
        with pytest.raises(confluent.KafkaException, match="fenced"):
            zombie.commit_transaction(WAIT_S)
        assert read(admin, out) == []
        producer.commit_transaction(WAIT_S)
        assert [x.offset for x in consumer.committed(positions, WAIT_S)] == [3]
    for level, expected in (("read_committed", [0, 1, 2]), ("read_uncommitted", 2 * [0, 1, 2])):
        with consumer_of(
            servers, level, **{"isolation.level": level, "enable.partition.eof": True}
        ) as consumer:
            consumer.assign([confluent.TopicPartition(out, 0, 0)])
            assert values_of(consumer, len(expected)) == expected
            assert consumer.poll(WAIT_S).error().code() == confluent.KafkaError._PARTITION_EOF


@pytest.mark.long(3)
def test_kafka_python_skips_what_it_and_others_have_aborted(servers, admin, topic):
    with TransactionalProducer(admin.endpoints, "native") as native, pytest.raises(KeyError):  # noqa: PT012, SIM117
        with native.transaction():
            native.send(topic, b"0").result()
            raise KeyError
    with KafkaProducer(bootstrap_servers=servers, transactional_id=topic) as producer:
        producer.init_transactions()
        for value, end in ((b"1", producer.abort_transaction), (b"2", producer.commit_transaction)):
            producer.begin_transaction()
            producer.send(topic, value).get(WAIT_S)
            end()
    options = {
        "isolation_level": "read_committed",
        "auto_offset_reset": "earliest",
        "group_id": topic,
    }
    with KafkaConsumer(topic, bootstrap_servers=servers, **options) as consumer:
        assert next(consumer).value == b"2"


def test_a_group_shares_its_partitions_and_a_native_member_continues_at_its_offsets(servers, admin):
    admin.create("shared", 4)
    with consumer_of(servers, "sharing") as first:
        with consumer_of(servers, "sharing") as second:
            for each in (first, second):
                each.subscribe(["shared"])
            while [len(each.assignment()) for each in (first, second)] != [2, 2]:
                assert first.poll(0.02) is second.poll(0.02) is None
        while len(first.assignment()) < 4:
            assert first.poll(0.02) is None
        write(admin, numbered(0, 20), "shared")
        assert sorted(values_of(first, 20)) == list(range(20))
        first.commit(asynchronous=False)
    write(admin, [Record(b"20")], "shared")
    with GroupConsumer(admin.endpoints, "shared", "sharing") as native:
        assert [entry.value for entry in native.poll(WAIT_S)] == [b"20"]


@pytest.mark.long(3)
def test_admin_clients_create_trim_and_delete(servers, admin):
    client = confluent_admin.AdminClient({"bootstrap.servers": servers})

    def create(name, *shape, **config):
        (future,) = client.create_topics(
            [confluent_admin.NewTopic(name, *shape, config=config)]
        ).values()
        error: Any = future.exception(WAIT_S)
        return error and error.args[0].name()

    assert create("made", 2, 3, **{"retention.ms": "60000", "min.insync.replicas": "3"}) is None
    log = admin.log("made")
    assert (len(log.partitions), log.retain_s, log.replication.w) == (2, 60, 3)
    assert [create("made", 1, 1), create("x", 1, 4), create("a/b", 1, 1)] == [
        "TOPIC_ALREADY_EXISTS",
        "INVALID_REPLICATION_FACTOR",
        "TOPIC_EXCEPTION",
    ]
    write(admin, [Record(b"%d" % n, b"") for n in range(3)], "made")
    (trimmed,) = client.delete_records([confluent.TopicPartition("made", 0, 2)]).values()
    assert trimmed.result(WAIT_S).low_watermark == 2
    with consumer_of(servers, "late") as consumer:
        consumer.assign([confluent.TopicPartition("made", 0, 0)])
        assert values_of(consumer, 1) == [2]
        consumer.commit(asynchronous=False)
    assert "late" in [x.group_id for x in client.list_consumer_groups().result(WAIT_S).valid]
    assert client.describe_consumer_groups(["late"])["late"].result(WAIT_S).members == []
    client.delete_consumer_groups(["late"])["late"].result(WAIT_S)
    assert "late" not in [x.group_id for x in client.list_consumer_groups().result(WAIT_S).valid]
    with contextlib.closing(KafkaAdminClient(bootstrap_servers=servers)) as other:
        other.delete_topics(["made"])
        assert "made" not in other.list_topics()


def test_garbage_ends_only_its_own_connection(servers, topic):
    host, port = servers.split(",")[0].split(":")
    for frame in (
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">ihhi", 8, 0, 8, 1),
        struct.pack(">ihhi", 8, 999, 0, 1),
    ):
        with socket.create_connection((host, int(port)), WAIT_S) as connection:
            connection.sendall(frame)
            with contextlib.suppress(ConnectionResetError):
                assert connection.recv(1) == b""
    assert (
        topic
        in confluent.Producer({"bootstrap.servers": servers}).list_topics(timeout=WAIT_S).topics
    )


@pytest.mark.long(10)
def test_a_long_epoch_fits_into_kafkas_short_one():
    holder = Holder(5 << 16, 100_000)
    assert fields_of(holder)["producer_epoch"] < 1 << 15
    assert holder_of(**fields_of(holder)) == holder


@pytest.mark.long(3)
def test_a_native_member_does_not_join_a_group_of_kafkas_clients(servers, admin, topic):
    write(admin, numbered(0, 1), topic)
    with consumer_of(servers, topic) as consumer:
        consumer.subscribe([topic])
        values_of(consumer, 1)
        with pytest.raises(LogError, match="Kafka's clients"):
            GroupConsumer(admin.endpoints, topic, topic).close()
        consumer.commit(asynchronous=False)


@pytest.mark.long(1)
def test_a_producer_goes_on_in_a_topic_that_has_forgotten_it(servers, admin, topic):
    with KafkaProducer(bootstrap_servers=servers, enable_idempotence=True) as producer:
        for value in (b"1", b"2"):
            admin.remove(topic)
            admin.create(topic)
            producer.send(topic, value).get(WAIT_S)
    assert read(admin, topic) == [2]


@pytest.mark.linux
@pytest.mark.long(10)
def test_a_request_of_a_closed_connection_does_not_end_a_later_transaction(servers, admin, topic):
    producer = confluent.Producer({"bootstrap.servers": servers, "transactional.id": topic})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    producer.produce(topic, b"1")
    producer.flush(WAIT_S)
    wanted = [{"topic": topic, "partitions": [{"fetch_offset": 1, "partition_max_bytes": 9}]}]
    fetch = built(
        FetchRequest, {"max_wait_ms": 500, "min_bytes": 1, "max_bytes": 9, "topics": wanted}
    )
    (epoch,) = (x.epoch for x in admin.session.run(admin.transactions.states) if x.name == topic)
    holder = fields_of(Holder(producer_of(topic), epoch))
    end = built(EndTxnRequest, {"transactional_id": topic, "committed": True, **holder})
    with contextlib.ExitStack() as stack:
        addresses = [server.split(":") for server in servers.split(",")]  # one is the coordinator
        connections = [stack.enter_context(socket.create_connection(x, WAIT_S)) for x in addresses]
        for connection in connections:
            # The requests and the end of the stream arrive as one segment. If they came apart, a broker
            # could rightly obey EndTxn, or close with bytes unread, which resets the connection.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, True)
            for request, version in ((fetch, 4), (end, 0)):
                request.API_VERSION = version
                request.with_header()
                connection.sendall(request.encode(header=True, framed=True))
            connection.shutdown(socket.SHUT_WR)
        for connection in connections:
            while connection.recv(1_024):
                pass
    producer.abort_transaction(WAIT_S)
    assert read(admin, topic) == []
