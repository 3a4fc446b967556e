"""Brokers have sessions, and replicas stay where they are."""

import secrets
import time

import confluent_kafka as confluent
import pytest
from kafka import errors
from kafka.protocol.admin import CreateTopicsRequest
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import MetadataRequest

from tests.cluster.services.kafka.batches import plain
from tests.cluster.services.kafka.raw import ask, produced
from tests.support.dlog import WAIT_S, launched
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
SESSION_S = 2


@pytest.fixture(scope="module")
def shared(module_home):
    settings = {"kafka": True, "kafka_port": 0, "failover_ms": 1000 * SESSION_S}
    with launched(module_home, dlog_groups=1, **settings) as (cluster, _):
        yield cluster


@pytest.fixture
def cluster(shared):
    yield shared
    shared.node.heal()
    shared.wait_for("healthy=all", WAIT_S)


def create(cluster, replicas, least=1):
    topic = {
        "name": secrets.token_hex(4), "num_partitions": -1, "replication_factor": -1,
        "assignments": [{"partition_index": 0, "broker_ids": replicas}],
        "configs": [{"name": "min.insync.replicas", "value": str(least)}],
    }  # fmt: skip
    answer = ask(cluster, 2, CreateTopicsRequest, 4, topics=[topic], timeout_ms=30_000)
    assert answer.topics[0].error_code == 0
    return topic["name"]


def described(cluster, topic):
    """No test harms n2."""
    return ask(cluster, 2, MetadataRequest, 8, topics=[{"name": topic}]).topics[0].partitions[0]


def send(cluster, topic, **settings):
    """Return the code of the error, or 0."""
    servers, found = cluster.api_endpoints("kafka")[2], []
    quick = {"bootstrap.servers": servers, "topic.metadata.refresh.interval.ms": 300}
    producer = confluent.Producer(quick | {"log_level": 0} | settings)
    producer.produce(topic, b"x", on_delivery=lambda error, _: found.append(error))
    producer.flush(WAIT_S)
    return found[0].code() if found[0] else 0


@pytest.mark.long(3, core=["leader"])
@pytest.mark.parametrize("victim", ["leader", "restarted leader", "follower"])
def test_writes_wait_for_the_session_of_a_killed_broker(cluster, victim):
    topic = create(cluster, [1, 3])
    before, began = described(cluster, topic), time.monotonic()
    node = 4 - before.leader_id if victim == "follower" else before.leader_id
    cluster.node.kill(node)
    if victim == "restarted leader":
        cluster.node.start(node)
    assert send(cluster, topic) == 0
    assert time.monotonic() - began >= SESSION_S * 7 / 9  # it counts from the last heartbeat
    after = described(cluster, topic)
    assert (after.leader_id, after.replica_nodes) == (4 - node, [1, 3])
    if victim != "follower":
        cluster.wait_for(
            lambda _: described(cluster, topic).leader_epoch > before.leader_epoch, WAIT_S
        )


@pytest.mark.long(1, core=True)
def test_a_stopped_replica_stays_and_stops_the_writes_that_need_it(cluster):
    pair, lone = create(cluster, [1, 2], least=2), create(cluster, [1])
    cluster.node.stop(1)
    found = [described(cluster, topic) for topic in (pair, lone)]
    shown = [(x.leader_id, x.replica_nodes, x.isr_nodes, x.offline_replicas) for x in found]
    assert shown == [(2, [1, 2], [2], [1]), (-1, [1], [], [1])]
    assert send(cluster, pair, retries=0) == errors.NotEnoughReplicasError.errno
    assert send(cluster, pair, acks=1) == 0
    cluster.node.start(1)
    assert send(cluster, pair) == send(cluster, lone) == 0


def test_a_leader_acknowledges_nothing_until_its_disk_takes_writes_again(cluster):
    topic = create(cluster, [1, 3])
    cluster.disk.stall(described(cluster, topic).leader_id, on="write", seconds=600)
    try:
        assert send(cluster, topic, retries=0) == errors.RequestTimedOutError.errno
    finally:
        cluster.disk.heal("all")
    assert send(cluster, topic) == 0


def test_a_fault_moves_the_leader_to_the_other_replica(cluster):
    topic = create(cluster, [1, 3])
    before = described(cluster, topic).leader_id
    cluster.client.move_leader("all", topic=topic)
    assert described(cluster, topic).leader_id == 4 - before
    assert send(cluster, topic) == 0


def write(cluster, node, topic, acks):
    return produced(cluster, node, 8, topic, plain(), acks=acks, timeout_ms=30_000)


@pytest.mark.long(3, core=True)
def test_a_silent_follower_stops_the_high_watermark_until_it_is_fenced(cluster):
    topic = create(cluster, [2, 1, 3])
    leader = described(cluster, topic).leader_id
    follower = 3 if leader == 1 else 1
    until(lambda: write(cluster, leader, topic, -1).error_code == 0)
    cluster.node.pause(follower, seconds=600)
    cluster.wait_for(lambda frame: frame.brokers.silent, WAIT_S)
    end = write(cluster, leader, topic, 1).base_offset
    assert end > 0
    parts = [{"partition": 0, "fetch_offset": end, "partition_max_bytes": 1_024}]
    fetch = {"topics": [{"topic": topic, "partitions": parts}], "min_bytes": 1, "max_wait_ms": 500}

    def fetched():
        return ask(cluster, leader, FetchRequest, 4, **fetch).responses[0].partitions[0].records

    until(fetched)
    assert follower not in described(cluster, topic).isr_nodes
