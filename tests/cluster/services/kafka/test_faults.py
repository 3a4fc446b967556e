"""Kafka's own faults, as real clients feel them, and the answers of a broker that is cut off."""

import json
import secrets
import socket
import time

import confluent_kafka as confluent
import pytest
from kafka import errors
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import MetadataRequest
from kafka.protocol.producer import InitProducerIdRequest, ProduceRequest

from cluster.common.exits import UsageError
from dashboard.cli.main import main
from tests.cluster.services.kafka.batches import NOT_LEADER, plain
from tests.cluster.services.kafka.consumers import consumer_of, values_of
from tests.cluster.services.kafka.raw import ask, coordinator_of, produced
from tests.cluster.services.requests import proof
from tests.support.dlog import WAIT_S, launched, numbered, read, settled_leaders, write
from tests.support.hand import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@pytest.fixture(scope="module")
def shared(module_home):
    """Only a fault may move a leader."""
    settings = {"kafka": True, "kafka_port": 0, "failover_ms": 1_000, **PATIENT}
    with launched(module_home, dlog_groups=2, **settings) as both:
        yield both


@pytest.fixture
def cluster(shared):
    yield shared[0]
    shared[0].node.heal()
    shared[0].wait_for("healthy=all", WAIT_S)


@pytest.fixture
def topic(admin):
    name = admin.create(f"topic-{secrets.token_hex(4)}", 2).name
    yield name
    admin.remove(name)


def produce_at(cluster, node, topic, value, acks=-1):
    """Send one record to one broker. Return the error code."""
    batch = plain(b"%d" % value, [None], time_ms=time.time_ns() // 1_000_000)
    return produced(cluster, node, 7, topic, batch, acks=acks, timeout_ms=1_000).error_code


def fetch_at(cluster, node, topic):
    topics = [{"topic": topic, "partitions": [{"partition": 0, "partition_max_bytes": 1_024}]}]
    answer = ask(cluster, node, FetchRequest, 4, replica_id=-1, topics=topics)
    return answer.responses[0].partitions[0].error_code


def test_a_rebalance_revokes_and_assigns_only_in_the_chosen_group(cluster, admin, topic):
    write(admin, numbered(0, 1), topic)
    events, servers = [], cluster.kafka_bootstrap()
    with consumer_of(servers, topic) as chosen, consumer_of(servers, f"{topic}-other") as other:
        chosen.subscribe(
            [topic],
            on_assign=lambda *_: events.append("assign"),
            on_revoke=lambda *_: events.append("revoke"),
        )
        other.subscribe([topic])
        assert values_of(chosen, 1) == values_of(other, 1) == [0]
        assert proof(cluster, cluster.client.rebalance("all", group="nobody")) == 0
        assert proof(cluster, cluster.client.rebalance("all", group=topic)) == 1
        assert values_of(chosen, 1) == [0], "what was not committed comes again"
        assert events == ["assign", "revoke", "assign"]
        assert other.poll(0) is None
        assert proof(cluster, cluster.client.rebalance("all")) == 2
        assert values_of(other, 1) == [0]


def test_an_evicted_member_cannot_commit_and_gets_its_record_again(cluster, admin, topic):
    write(admin, numbered(0, 1), topic)
    with consumer_of(cluster.kafka_bootstrap(), topic) as consumer:
        consumer.subscribe([topic])
        assert values_of(consumer, 1) == [0]
        assert proof(cluster, cluster.client.evict("all", group="nobody")) == 0
        cluster.client.before("all", "OffsetCommit", "evict")
        with pytest.raises(confluent.KafkaException, match="UNKNOWN_MEMBER_ID"):
            consumer.commit(asynchronous=False)
        assert values_of(consumer, 1) == [0]


def test_a_coordinator_stays_away_until_the_fault_ends(cluster):
    def answer_of(node):
        fields = {"transactional_id": "moving", "transaction_timeout_ms": 1_000}
        return ask(cluster, node, InitProducerIdRequest, 0, **fields).error_code

    first = coordinator_of(cluster, "moving", (1, 2, 3))
    assert proof(cluster, cluster.client.move_coordinator(first, seconds=WAIT_S)) == 1
    assert answer_of(first) == errors.NotCoordinatorError.errno
    assert coordinator_of(cluster, "moving", (1, 2, 3)) != first
    cluster.client.heal()
    assert coordinator_of(cluster, "moving", (1, 2, 3)) == first


def test_only_the_last_partition_of_a_request_fails(cluster, admin, topic):
    write(admin, numbered(0, 1), topic)
    leader, _ = settled_leaders(cluster, admin, topic)
    fault = cluster.client.fail_part("all", "Fetch", error="KAFKA_STORAGE_ERROR", nth=1)
    assert fetch_at(cluster, leader, topic) == 0
    partitions = [{"partition": x, "partition_max_bytes": 1_024} for x in (0, 1)]
    fields = {"replica_id": -1, "topics": [{"topic": topic, "partitions": partitions}]}
    answers = ask(cluster, leader, FetchRequest, 6, **fields).responses[0].partitions
    assert [(x.partition_index, x.error_code) for x in answers] == [(0, 0), (1, 56)]
    assert proof(cluster, fault) == 1


def test_a_batch_is_stored_although_another_partition_of_its_request_fails(cluster, admin, topic):
    leader, _ = settled_leaders(cluster, admin, topic)
    cluster.wait_for(lambda _: not produce_at(cluster, leader, topic, 0), WAIT_S)
    cluster.client.fail_part("all", "Produce", error="KAFKA_STORAGE_ERROR")
    batch = plain(b"1", [None], time_ms=time.time_ns() // 1_000_000)
    data = [{"name": topic, "partition_data": [{"index": x, "records": batch} for x in (0, 1)]}]
    answer = ask(cluster, leader, ProduceRequest, 7, acks=-1, timeout_ms=1_000, topic_data=data)
    assert [x.error_code for x in answer.responses[0].partition_responses] == [0, 56]
    assert read(admin, topic) == [0, 1]


def test_a_batch_that_has_timed_out_appears_before_the_next_one(cluster, admin, topic):
    leader, _ = settled_leaders(cluster, admin, topic)
    cluster.wait_for(lambda _: not produce_at(cluster, leader, topic, 0), WAIT_S)
    cluster.client.apply_late("all", "Produce", seconds=WAIT_S)
    assert produce_at(cluster, leader, topic, 1) == errors.RequestTimedOutError.errno
    assert read(admin, topic) == [0]
    assert produce_at(cluster, leader, topic, 2) == 0
    assert read(admin, topic) == [0, 1, 2]


def test_an_expired_transaction_cannot_commit(cluster, admin, topic, capfd):
    settings = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 0}
    chosen, other = (confluent.Producer(settings | {"transactional.id": x}) for x in "ab")
    for value, producer in enumerate((chosen, other)):
        producer.init_transactions(WAIT_S)
        producer.begin_transaction()
        producer.produce(topic, b"%d" % value, partition=0)
        assert producer.flush(WAIT_S) == 0
    words = ["client", "expire-transaction", "all", "--id", "a", "--json"]
    assert main([*words, "--cluster", cluster.spec.name]) == 0
    assert json.loads(capfd.readouterr().out)["notes"] == ["transactions expired: 1"]
    with pytest.raises(confluent.KafkaException, match=r"FENCED|INVALID_PRODUCER_EPOCH"):
        chosen.commit_transaction(WAIT_S)
    other.commit_transaction(WAIT_S)
    assert read(admin, topic) == [1]
    assert proof(cluster, cluster.client.expire_transaction("all")) == 0


@pytest.mark.long(3, core=True)
def test_a_leader_stays_away_until_the_fault_ends_and_a_producer_follows_it(cluster, admin, topic):
    first, second = settled_leaders(cluster, admin, topic)
    servers = {"bootstrap.servers": cluster.kafka_bootstrap(), "log_level": 0}
    producer = confluent.Producer(servers | {"enable.idempotence": True})

    def send(value):
        producer.produce(topic, b"%d" % value, partition=0)
        assert producer.flush(WAIT_S) == 0

    send(0)
    assert proof(cluster, cluster.client.move_leader(second, topic=topic, partition=0)) == 0
    fault = cluster.client.move_leader("all", topic=topic, partition=0, seconds=WAIT_S)
    assert proof(cluster, fault) == 1
    send(1)
    idle_until = time.monotonic() + 1  # an idle group would return after one heartbeat
    while time.monotonic() < idle_until:
        assert fetch_at(cluster, first, topic) == NOT_LEADER
    assert produce_at(cluster, first, topic, -1) == NOT_LEADER
    told = producer.list_topics(topic, WAIT_S).topics[topic].partitions
    assert (told[0].leader != first, told[1].leader) == (True, second)
    cluster.client.heal()
    settled_leaders(cluster, admin, topic)
    send(2)
    assert read(admin, topic) == [0, 1, 2]


def test_only_a_successful_reply_is_lost(cluster, admin, topic, monkeypatch):
    leader, _ = settled_leaders(cluster, admin, topic)
    cluster.wait_for(lambda _: not produce_at(cluster, leader, topic, 0), WAIT_S)
    fault = cluster.client.lose_reply("all", "Produce,InitProducerId", times=1, seconds=WAIT_S)
    assert produce_at(cluster, leader % 3 + 1, topic, -1) == NOT_LEADER
    fields = {"transactional_id": "late", "transaction_timeout_ms": 0}
    assert ask(cluster, leader, InitProducerIdRequest, 0, **fields).error_code
    assert proof(cluster, fault) == 0
    connect = socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda address, _: connect(address, 1))
    with pytest.raises(TimeoutError):
        produce_at(cluster, leader, topic, 1)
    cluster.wait_for(lambda _: proof(cluster, fault) == 1, WAIT_S)
    assert read(admin, topic) == [0, 1]
    cluster.client.heal()


def test_a_missing_topic_or_partition_is_named(cluster, topic):
    with pytest.raises(UsageError, match="move-leader: there is no log 'nothing'"):
        cluster.client.move_leader("all", topic="nothing")
    with pytest.raises(UsageError, match="has no partition 2"):
        cluster.client.move_leader("all", topic=topic, partition=2)


def test_a_leader_that_is_cut_off_names_itself_and_loses_what_it_acknowledges(home):
    with launched(home, kafka=True, kafka_port=0, realistic=False) as (cluster, admin):
        admin.create("log")
        (node,) = settled_leaders(cluster, admin, "log")
        others = [each for each in (1, 2, 3) if each != node]
        cluster.wait_for(lambda _: not produce_at(cluster, node, "log", 0), WAIT_S)
        cluster.net.isolate(node, seconds=600)
        coordinator_of(cluster, "any", others)
        cluster.wait_for(
            lambda _: not all(produce_at(cluster, x, "log", 1) for x in others), WAIT_S
        )

        def leader_at(broker):
            answer = ask(cluster, broker, MetadataRequest, 8, topics=[{"name": "log"}])
            return answer.topics[0].partitions[0].leader_id

        assert leader_at(node) == node != leader_at(others[0])
        assert produce_at(cluster, node, "log", -1, acks=1) == 0
        assert produce_at(cluster, node, "log", -2) == errors.RequestTimedOutError.errno
        cluster.net.heal()
        cluster.wait_for(lambda _: leader_at(node) == leader_at(others[0]), WAIT_S)
        assert set(read(admin, "log")) == {0, 1}


def test_the_workload_of_a_scenario_can_use_kafkas_ports(raftdeck, tmp_path):
    """Failing Produce holds the transactions open. Otherwise there are moments without one to expire."""
    steps = [
        (2, "client fail all Produce --odds 100", "strike"),
        (3, "client expire-transaction all", ""),
        (4, "client heal all", "writes"),
        (6, "client move-leader all --for 1s", ""),
        (8, "client lose-reply all EndTxn", "strike"),
        (9, "client rebalance all", ""),
        (10, "node kill n1 --for 1s", ""),
    ]
    text = 'title = "Kafka."\nseconds = 20\ncluster = { nodes = 3 }\n'
    text += 'workload = { kind = "log", api = "kafka", rate = 0, concurrency = 3 }\n'
    for at, line, expected in steps:
        text += f'[[step]]\nat = {at}\ndo = "{line}"\nexpect = "{expected}"\n'
    (tmp_path / "kafka.toml").write_text(text)
    result = raftdeck.play(tmp_path / "kafka.toml")
    assert [bool(x.strikes) for x in result.evidence.faults.values()] == [True] * 6
