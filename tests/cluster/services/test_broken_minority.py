"""Real clients are served while one of three nodes keeps a fault."""

import asyncio
import time
from contextlib import closing, contextmanager, suppress
from itertools import count

import aetcd
import confluent_kafka as confluent
import pytest
from kafka.protocol.consumer import ListOffsetsRequest, OffsetCommitRequest
from kafka.protocol.metadata import MetadataRequest
from raftdeck import DefiniteError, GroupConsumer

from cluster.client.dlog.errors import LogRefusedError, RebalancedError
from cluster.emulator.status.brokers import BrokerSessions, coordinator
from dashboard.cli.main import main
from tests.cluster.services.kafka.raw import ask, coordinator_of
from tests.support.dlog import WAIT_S, launched, leaders, numbered, settled_leaders, write

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

NODES = (1, 2, 3)
PARTITIONS = range(3)
FAULTS = {
    "stalled": "disk stall n{leader}",
    "full": "disk full n{leader} --writes all",
    "slow": "disk slow n{leader} --by 800ms",
    "deaf": "net deaf n{leader}",
    "mute": "net mute n{leader}",
    "frozen": "node pause n{leader}",
    "dead": "node kill n{leader}",
    "cut": "net cut n{leader} --peer n{peer}",
}
UNWRITABLE = ("stalled", "full")
SERVICE_S = 4
"""Service must continue for this time after it has returned."""
KAFKA_WAIT_S = 100
"""librdkafka waits up to 60 s for a silent broker."""
FILLER = b"-2"
"""The number of no round."""


def roles_of(cluster):
    """Name the nodes, beginning with the leader of group 0."""
    leader = cluster.wait_for(lambda frame: frame.leader() is not None, WAIT_S).leader()
    peer, third = (node for node in NODES if node != leader)
    return {"leader": leader, "peer": peer, "third": third}


def inject(cluster, fault, roles):
    words = FAULTS[fault].format(**roles).split()
    assert main([*words, "--for", "600s", "--cluster", cluster.spec.name]) == 0


def rounds():
    """Yield 1, and then further numbers for `SERVICE_S`."""
    began = time.monotonic()
    yield 1
    served = time.monotonic()
    print(f"served after {served - began:.1f} s")
    for number in count(2):
        yield number
        if time.monotonic() > served + SERVICE_S:
            print(f"{number - 1} more rounds in {time.monotonic() - served:.1f} s")
            return


@pytest.mark.parametrize("fault", FAULTS)
def test_etcd_members_of_the_majority_serve_writes_reads_leases_and_watches(home, fault):
    """As in etcd, a member without a link to the leader does not serve, and a call that meets the failover fails."""
    errors = []

    async def retried(call, *args, **options):
        try:
            return await call(*args, **options)
        except aetcd.ClientError as error:
            errors.append(error)
            return await call(*args, **options)

    async def use(cluster):
        roles = roles_of(cluster)
        host, port = cluster.etcd_endpoints()[roles["third"]].split(":")
        async with aetcd.Client(host, int(port)) as client:
            lease, events = await client.lease(WAIT_S), aiter(await client.watch(b"key"))
            inject(cluster, fault, roles)
            while fault == "full" and cluster.frame().leader() in (None, roles["leader"]):
                with suppress(aetcd.ClientError):  # a full leader refuses until it has handed over
                    await client.put(b"other", b"")
            for number in rounds():
                value = b"%d" % number
                await retried(client.put, b"key", value, lease=lease.id)
                assert (await retried(client.get, b"key")).value == value
                while (seen := (await anext(events)).kv.value) != value:
                    assert errors, "only a retried put can be applied twice"
                    assert int(seen) == number - 1
                assert (await retried(lease.refresh)).TTL > 0
            assert len(errors) <= 2, "one failover fails at most a write and a read"

    with launched(home, etcd=True, etcd_port=0, realistic=False) as (cluster, _):
        asyncio.run(asyncio.wait_for(use(cluster), WAIT_S))


@pytest.mark.parametrize("fault", FAULTS)
def test_a_group_consumer_reads_and_commits_every_partition(home, fault):
    def serve(number):
        for partition in PARTITIONS:
            write(admin, numbered(number, number + 1), partition=partition)
        missing, deadline = set(PARTITIONS), time.monotonic() + WAIT_S
        while missing:
            assert time.monotonic() < deadline, missing
            with suppress(RebalancedError):
                entries = consumer.poll()
                consumer.commit()
                missing -= {x.partition for x in entries if int(x.value) == number}

    def has_handed_over(frame):
        # Until then, a full sequencer refuses records, and a full leader of group 0 refuses commits.
        with suppress(LogRefusedError, DefiniteError):
            serve(0)
        return roles["leader"] not in (*leaders(admin, "log"), frame.leader())

    with launched(home, dlog_groups=3) as (cluster, admin):
        admin.create("log", len(PARTITIONS))
        settled_leaders(cluster, admin, "log")
        with GroupConsumer(admin.endpoints, "log", "group") as consumer:
            serve(0)
            inject(cluster, fault, roles := roles_of(cluster))
            if fault == "full":
                cluster.wait_for(has_handed_over, WAIT_S)
            for number in rounds():
                serve(number)


def name_coordinated_by(node, prefix="name"):
    names = (f"{prefix}-{n}" for n in count())
    return next(x for x in names if coordinator(x, NODES, BrokerSessions(NODES)) == node)


def flush(producer):
    """librdkafka asks the broker that it has used last for metadata. If that one is cut off, only further traffic frees it."""
    deadline = time.monotonic() + KAFKA_WAIT_S
    while producer.flush(1):
        assert time.monotonic() < deadline, "records are not delivered"
        for partition in PARTITIONS:
            producer.produce("log", FILLER, partition=partition)


def exchange(producer, consumer, number):
    """Write a record to each partition, read it in the group, and commit the offsets."""
    for partition in PARTITIONS:
        producer.produce("log", b"%d" % number, partition=partition)
    flush(producer)
    offsets, deadline = {}, time.monotonic() + KAFKA_WAIT_S
    while len(offsets) < len(PARTITIONS):
        assert time.monotonic() < deadline, f"only partitions {list(offsets)} were read"
        record = consumer.poll(0.1)
        if record is not None and not record.error() and int(record.value()) == number:
            offsets[record.partition()] = record.offset() + 1
    positions = [confluent.TopicPartition("log", *each) for each in offsets.items()]
    while True:
        try:
            consumer.commit(offsets=positions, asynchronous=False)
        except confluent.KafkaException:  # the coordinator has moved, or the group rebalances
            if time.monotonic() > deadline:
                raise
            consumer.poll(0.1)
        else:
            return


def names_all_leaders(cluster, node):
    """A new client may bootstrap from any broker that answers."""
    (topic,) = ask(cluster, node, MetadataRequest, 1, topics=[{"name": "log"}]).topics
    return sum(x.leader_id in NODES for x in topic.partitions) == len(PARTITIONS)


@contextmanager
def kafka_clients(cluster, group, servers=None):
    settings = {"bootstrap.servers": servers or cluster.kafka_bootstrap(), "log_level": 0}
    # A leader that is cut off never sends its clients away.
    settings |= {"topic.metadata.refresh.interval.ms": 1_000, "metadata.max.age.ms": 900_000}
    member = settings | {"group.id": group, "auto.offset.reset": "earliest"}
    with confluent.Producer(settings) as producer, closing(confluent.Consumer(member)) as consumer:
        consumer.list_topics(timeout=WAIT_S)  # a join during the bootstrap can get stuck
        consumer.subscribe(["log"])
        try:
            yield producer, consumer
        except BaseException:
            cluster.node.heal()  # so that the clients can close
            raise


@pytest.mark.parametrize(
    ("fault", "role"),
    [
        *((x, "leader") for x in FAULTS if x not in UNWRITABLE),
        ("cut", "peer"),
        ("cut", "third"),
    ],
)
@pytest.mark.long(30)
def test_old_and_new_kafka_clients_produce_consume_and_commit(home, fault, role):
    """When the fault begins, each node leads one partition, and the node with `role` coordinates the group."""
    with launched(home, dlog_groups=3, kafka=True, kafka_port=0, realistic=False) as (
        cluster,
        admin,
    ):
        admin.create("log", len(PARTITIONS))
        settled_leaders(cluster, admin, "log")
        roles = roles_of(cluster)
        group = name_coordinated_by(roles[role])
        with kafka_clients(cluster, group) as clients:
            exchange(*clients, 0)
            inject(cluster, fault, roles)
            for number in rounds():
                exchange(*clients, number)
        with kafka_clients(cluster, group) as clients:
            exchange(*clients, -1)
        if fault not in ("frozen", "dead"):
            cluster.wait_for(lambda _: all(names_all_leaders(cluster, x) for x in NODES), WAIT_S)


@pytest.mark.parametrize("fault", UNWRITABLE)
@pytest.mark.long(30)
def test_a_broker_that_cannot_write_keeps_its_roles_and_serves_after_the_heal(home, fault):
    def commit():
        offsets = [{"name": "log", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        answer = ask(
            cluster, node, OffsetCommitRequest, 9,
            group_id=probe, member_id="", generation_id_or_member_epoch=-1, topics=offsets,
        )  # fmt: skip
        return answer.topics[0].partitions[0].error_code

    def told_leaders():
        (topic,) = ask(cluster, roles["peer"], MetadataRequest, 1, topics=[{"name": "log"}]).topics
        return [x.leader_id for x in topic.partitions]

    settings = {"kafka": True, "kafka_port": 0, "realistic": False}
    with launched(home, dlog_groups=3, **settings) as (cluster, admin):
        admin.create("log", len(PARTITIONS))
        settled_leaders(cluster, admin, "log")
        node = (roles := roles_of(cluster))["leader"]
        group, probe = name_coordinated_by(node), name_coordinated_by(node, "probe")
        with kafka_clients(cluster, group) as clients:
            exchange(*clients, 0)
            cluster.wait_for(lambda _: commit() == 0, WAIT_S)
            before = told_leaders()
            assert node in before
            inject(cluster, fault, roles)
            for _ in rounds():  # longer than a broker's session
                assert commit() != 0
                assert told_leaders() == before
                assert coordinator_of(cluster, group, NODES) == node
            cluster.disk.heal("all")
            cluster.wait_for(lambda _: commit() == 0, WAIT_S)
            exchange(*clients, 1)
        with kafka_clients(cluster, group) as clients:
            exchange(*clients, 2)


@pytest.mark.long(30)
def test_a_topic_that_is_created_while_a_link_is_cut_is_served(home):
    with launched(home, dlog_groups=3, kafka=True, kafka_port=0, realistic=False) as (
        cluster,
        admin,
    ):
        admin.create("earlier", len(PARTITIONS))
        settled_leaders(cluster, admin, "earlier")
        inject(cluster, "cut", roles := roles_of(cluster))
        admin.create("log", len(PARTITIONS))
        servers = cluster.api_endpoints("kafka")[roles["third"]]
        with kafka_clients(cluster, "group", servers) as clients:
            for number in rounds():
                exchange(*clients, number)


def test_a_cut_off_broker_that_was_never_asked_gives_an_epoch_that_clients_know_to_be_old(home):
    def epochs():
        (topic,) = ask(cluster, roles["peer"], MetadataRequest, 9, topics=[{"name": "log"}]).topics
        return {x.leader_epoch for x in topic.partitions}

    settings = {"kafka": True, "kafka_port": 0, "realistic": False}
    with launched(home, dlog_groups=3, **settings) as (cluster, admin):
        admin.create("log", len(PARTITIONS))
        partition = settled_leaders(cluster, admin, "log").index(
            (roles := roles_of(cluster))["peer"]
        )
        offsets = [{"name": "log", "partitions": [{"partition_index": partition, "timestamp": -1}]}]
        ask(cluster, roles["peer"], ListOffsetsRequest, 1, topics=offsets)  # it reads the catalog
        inject(cluster, "cut", roles)
        cluster.wait_for(lambda frame: roles["peer"] in frame.late_brokers(), WAIT_S)
        cluster.wait_for(lambda frame: roles["peer"] not in frame.brokers.registered, WAIT_S)
        assert epochs() == {0}
