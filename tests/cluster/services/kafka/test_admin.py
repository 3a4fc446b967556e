"""Kafka's requests for topics, configs and the cluster."""

import secrets
import time
import uuid

import confluent_kafka as confluent
import kafka
import pytest
from confluent_kafka import admin as ca
from kafka.protocol import admin as a
from kafka.protocol import metadata as m
from kafka.protocol.producer import InitProducerIdRequest
from raftdeck import Record

from cluster.client.dlog.errors import LogError
from dashboard.cli.main import main
from tests.cluster.services.kafka.raw import ask_at
from tests.support.dlog import WAIT_S, launched, read, write

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def shared(module_home):
    settings = {"dlog_groups": 3, "strict": True, "kafka_partitions": 2}
    with launched(module_home, kafka=True, kafka_port=0, **settings) as both:
        yield both


@pytest.fixture(scope="module")
def client(shared):
    return ca.AdminClient({"bootstrap.servers": shared[0].kafka_bootstrap(), "log_level": 2})


@pytest.fixture
def name():
    return f"topic-{secrets.token_hex(4)}"


def result(futures):
    """Return the result of the only future, or the name of its error."""
    (future,) = futures.values()
    error = future.exception(WAIT_S)
    return error.args[0].name() if error else future.result()


def create(client, *shape, **options):
    return result(client.create_topics([ca.NewTopic(*shape, **options)]))


def edit(client, topic, operation, key, value, **options):
    entry = ca.ConfigEntry(key, value, incremental_operation=ca.AlterConfigOpType[operation])
    resource = ca.ConfigResource("topic", topic, incremental_configs=[entry])
    return result(client.incremental_alter_configs([resource], **options))


def own_configs(client, topic):
    found = result(client.describe_configs([ca.ConfigResource("topic", topic)]))
    return {key: x.value for key, x in found.items() if not x.is_default}


def ask(servers, kind, version, node=1, **fields):
    return ask_at(servers.split(",")[node - 1], kind, version, **fields)


@pytest.mark.long(3, core=True)
def test_configs_are_stored_shown_and_take_effect(client, admin, name):
    given = {"retention.ms": "1500", "flush.ms": "7"}
    assert create(client, name, 1, 3, config=given) is None
    assert own_configs(client, name) == given
    assert edit(client, name, "APPEND", "cleanup.policy", "compact") is None
    assert edit(client, name, "DELETE", "flush.ms", None) is None
    assert edit(client, name, "SET", "retention.ms", "1", validate_only=True) is None
    assert own_configs(client, name) == {"retention.ms": "1500", "cleanup.policy": "delete,compact"}
    assert (admin.log(name).retain_s, admin.log(name).compact) == (2, True)
    assert edit(client, name, "SET", "segment.ms", "0") == "INVALID_CONFIG"
    assert edit(client, name, "SET", "segment.sm", "1") == "INVALID_CONFIG"
    assert edit(client, name, "APPEND", "segment.ms", "1") == "INVALID_CONFIG"
    assert edit(client, "missing", "SET", "segment.ms", "1") == "UNKNOWN_TOPIC_OR_PART"
    of_broker = result(client.describe_configs([ca.ConfigResource("broker", "2")]))
    assert [of_broker[x].value for x in ("broker.id", "num.partitions")] == ["2", "2"]
    assert [of_broker[f"log.retention.{x}"].value for x in ("hours", "ms")] == ["168", None]


@pytest.mark.long(1, core=True)
def test_partitions_are_added_where_they_are_assigned(client, admin, name):
    assert create(client, name, 2, replica_assignment=[[3], [1]]) is None
    write(admin, [Record(b"%d" % n, b"%d" % n) for n in range(20)], name)
    grow = [ca.NewPartitions(name, 3, [[2]])]
    assert result(client.create_partitions(grow)) is None
    assert result(client.create_partitions(grow)) == "INVALID_PARTITIONS"
    write(admin, [Record(b"%d" % n, b"%d" % n) for n in range(20, 40)], name)
    assert all(admin.offsets(name).values())
    assert sorted(read(admin, name)) == list(range(40))
    partitions = client.list_topics(name, WAIT_S).topics[name].partitions
    assert [partitions[n].replicas for n in range(3)] == [[3], [1], [2]]
    assert create(client, "x", 1, replica_assignment=[[9]]) == "INVALID_REPLICA_ASSIGNMENT"


@pytest.mark.long(1)
def test_what_kafka_refuses_is_refused(client, name):
    assert create(client, "__cluster_metadata", 1) == "INVALID_REQUEST"
    config = {"cleanup.policy": "compact", "min.insync.replicas": "2"}
    assert create(client, f"{name}.a", 1, 1, config=config) is None
    assert {create(client, x, 1) for x in (".", "..", f"{name}_a")} == {"TOPIC_EXCEPTION"}
    trimmed = client.delete_records([confluent.TopicPartition(f"{name}.a", 0, 0)])
    assert result(trimmed) == "POLICY_VIOLATION"


@pytest.mark.long(1)
def test_a_missing_topic_is_unknown_even_if_it_could_not_be_created(shared, client, name):
    assert create(client, f"{name}.a", 1, 3) is None
    wanted = {"topics": [{"name": f"{name}_a"}]}
    answers = [
        ask(
            shared[0].kafka_bootstrap(), m.MetadataRequest, 7, allow_auto_topic_creation=x, **wanted
        )
        for x in (False, True)
    ]
    assert [x.topics[0].error_code for x in answers] == [3, 17]


@pytest.mark.long(1)
def test_a_topic_is_not_deleted_by_its_name_with_another_id(shared, admin, name):
    admin.create(name)
    topics = [{"name": name, "topic_id": uuid.uuid4()}]
    answer = ask(shared[0].kafka_bootstrap(), a.DeleteTopicsRequest, 6, topics=topics)
    assert answer.responses[0].error_code == kafka.errors.InvalidRequestError.errno
    assert admin.log(name)


@pytest.mark.parametrize(("producer", "epoch", "code"), [(-1, -1, 0), (-1, 0, 42), (7, -1, 42)])
@pytest.mark.long(1)
def test_a_producer_gives_both_its_id_and_its_epoch_or_neither(shared, producer, epoch, code):
    fields = {"transactional_id": None, "producer_id": producer, "producer_epoch": epoch}
    assert ask(shared[0].kafka_bootstrap(), InitProducerIdRequest, 4, **fields).error_code == code


@pytest.mark.long(10)
def test_every_advertised_version_works(shared, admin, name):
    servers, topic = shared[0].kafka_bootstrap(), {"resource_type": 2, "resource_name": name}
    admin.create(name, 2)
    for version in range(13):
        fields = {"topics": [{"name": name}], "include_topic_authorized_operations": True}
        (found,) = ask(servers, m.MetadataRequest, version, **fields).topics
        assert (found.error_code, len(found.partitions)) == (0, 2)
    leader = found.partitions[0].leader_id
    by_id = [{"name": None, "topic_id": found.topic_id}]
    assert ask(servers, m.MetadataRequest, 12, topics=by_id).topics[0].name == name
    for version in range(5):
        found = ask(servers, m.FindCoordinatorRequest, version, key="g", coordinator_keys=["g"])
        assert (found.coordinators[0] if version == 4 else found).node_id in (1, 2, 3)
    for version in range(2):
        fields = {"include_cluster_authorized_operations": True}
        assert len(ask(servers, a.DescribeClusterRequest, version, **fields).brokers) == 3
    for version in range(4):
        more = [{"name": name, "count": 3 + version, "assignments": None}]
        assert (
            not ask(servers, a.CreatePartitionsRequest, version, topics=more).results[0].error_code
        )
    for kind, versions in ((a.IncrementalAlterConfigsRequest, 2), (a.AlterConfigsRequest, 3)):
        for version in range(versions):
            resource = topic | {"configs": [{"name": "flush.ms", "value": str(version)}]}
            assert not ask(servers, kind, version, resources=[resource]).responses[0].error_code
    for version in range(1, 5):
        resource = topic | {"configuration_keys": ["flush.ms", "segment.bytes"]}
        (found,) = ask(servers, a.DescribeConfigsRequest, version, resources=[resource]).results
        assert [x.value for x in found.configs] == ["2", "1073741824"]
    for version in range(3):
        first = [{"name": name, "partitions": [{"partition_index": 0, "offset": 0}]}]
        (found,) = ask(servers, a.DeleteRecordsRequest, version, leader, topics=first).topics
        assert not found.partitions[0].error_code
    for version in range(1, 8):
        new = [{"name": "brief", "num_partitions": 1, "replication_factor": 1}]
        assert (
            not ask(servers, a.CreateTopicsRequest, max(version, 2), topics=new)
            .topics[0]
            .error_code
        )
        gone = {"topic_names": ["brief"], "topics": [{"name": "brief"}]}
        assert (
            not ask(servers, a.DeleteTopicsRequest, min(version, 6), **gone).responses[0].error_code
        )
    assert ask(servers, a.DeleteTopicsRequest, 6, topics=by_id).responses[0].name == name
    assert ask(servers, m.MetadataRequest, 12, topics=by_id).topics[0].error_code == 100


@pytest.mark.long(3, core=True)
def test_compaction_spares_the_active_segment_and_young_ones(shared, client, admin, name, capfd):
    """A node looks at the topics in their order. So it has seen the first two when it compacts the last."""
    rolled = {"cleanup.policy": "compact", "segment.ms": "1000"}
    # With the default ratio, a pass before the last record would leave too little for another one.
    by_size = {
        "cleanup.policy": "compact",
        "segment.index.bytes": "8",
        "index.interval.bytes": "0",
        "min.cleanable.dirty.ratio": "0",
    }
    topics = {
        f"{name}-active": {"cleanup.policy": "compact"},
        f"{name}-young": rolled | {"min.compaction.lag.ms": "3600000"},
        f"{name}-by-size": by_size,
        name: rolled,
    }
    began_ms = time.time_ns() // 1_000_000 - 60_000
    for topic, config in topics.items():
        assert create(client, topic, 1, 3, config=config) is None
        for number, after_ms in enumerate((0, 10, 20, 2000, 2010)):
            write(admin, [Record(b"%d" % number, b"key", began_ms + after_ms)], topic)
    spared, compacted = [*topics][:2], [*topics][2:]
    # Each node compacts in its own time, so a second read may find an older copy.
    expected = [[3, 4], [2, 3, 4]]
    shared[0].wait_for(lambda _: [read(admin, x) for x in compacted] == expected, WAIT_S)
    assert [read(admin, x) for x in spared] == [[0, 1, 2, 3, 4]] * 2
    assert admin.compact(f"{name}-young") == {0: 5}
    assert main(["dlog", "compact", f"{name}-active", "-c", shared[0].spec.name]) == 0
    assert capfd.readouterr().out == "partition 0 is compacted below offset 5\n"
    assert [read(admin, x) for x in spared] == [[4], [4]]
    admin.create(f"{name}-plain")
    with pytest.raises(LogError, match="is not compacted"):
        admin.compact(f"{name}-plain")


@pytest.mark.long(1)
def test_a_new_write_quorum_begins_a_new_epoch(shared, client, admin, name):
    assert create(client, name, 1, 3, config={"min.insync.replicas": "1"}) is None
    assert admin.log(name).replication.w == 2
    assert edit(client, name, "SET", "min.insync.replicas", "3") is None
    shared[0].wait_for(
        lambda _: admin.describe(name)[0].epochs[-1].placement.replication.w == 3, WAIT_S
    )


@pytest.mark.long(10)
@pytest.mark.parametrize("dead_brokers", ["listed", "omitted"])
def test_leaders_leave_a_broker_that_is_dead_frozen_or_cut_off(home, dead_brokers):
    settings = {"dlog_groups": 3, "kafka_dead_brokers": dead_brokers, "realistic": False}
    with launched(home, kafka=True, kafka_port=0, **settings) as (cluster, admin):
        admin.create("log", 3)
        servers = cluster.kafka_bootstrap()

        def look(node):
            answer = ask(servers, m.MetadataRequest, 12, node, topics=None)
            return {x.node_id for x in answer.brokers}, answer.topics[0].partitions

        def is_led_by(nodes):
            brokers, partitions = look(min(nodes))
            return brokers == nodes and all(
                x.leader_id in nodes and set(x.isr_nodes) == nodes for x in partitions
            )

        for strike in (cluster.node.pause, cluster.net.isolate, cluster.node.kill):
            cluster.wait_for(lambda _: is_led_by({1, 2, 3}), WAIT_S)
            before = admin.describe("log")[0].now
            leader = look(1)[1][0].leader_id
            others = {1, 2, 3} - {leader}
            strike(leader)
            cluster.wait_for(lambda _, others=others: is_led_by(others), WAIT_S)
            cluster.wait_for(
                lambda _, up=others, x=before.term: look(min(up))[1][0].leader_epoch > x, WAIT_S
            )
            living = servers.split(",")[min(others) - 1]
            with kafka.KafkaAdminClient(bootstrap_servers=living) as other:
                assert other.list_groups() == []
            client = ca.AdminClient({"bootstrap.servers": living, "log_level": 0})
            listed = set(client.list_topics(timeout=WAIT_S).brokers)
            assert listed == (others if dead_brokers == "omitted" else {1, 2, 3})
            cluster.node.heal()


@pytest.mark.long(3)
def test_a_topic_that_is_created_again_has_its_partitions_in_the_same_raft_groups(
    client, admin, name
):
    """Otherwise a leader epoch could fall, and librdkafka's producer would keep the old leader for ever."""
    groups, ids = set(), set()
    for turn in range(6):
        if turn % 2:
            admin.create(name, 2)
        else:
            create(client, name, 1)
            result(client.create_partitions([ca.NewPartitions(name, 2)]))
        first, second = (x.id for x in admin.log(name).partitions)
        groups.add((first % 3, second % 3))
        ids |= {first, second}
        admin.remove(name)
    assert (len(groups), len(ids)) == (1, 12)


@pytest.mark.long(10)
def test_a_producer_goes_on_after_its_topic_is_created_again_among_groups_of_different_terms(home):
    with launched(home, kafka=True, kafka_port=0, dlog_groups=6) as (cluster, admin):
        admin.create("log", 6)
        cluster.node.restart(2)
        cluster.wait_ready(WAIT_S)
        producer = confluent.Producer({"bootstrap.servers": cluster.kafka_bootstrap()})
        for _ in range(5):
            admin.remove("log")
            admin.create("log", 6)
            for number in range(6):
                producer.produce("log", b"value", partition=number)
            assert producer.flush(WAIT_S) == 0
            assert all(admin.offsets("log").values())


@pytest.mark.long(30)
def test_kafkas_clients_cannot_damage_a_view(shared, admin, client, name):
    from cluster.services.sql.views import create_sql_view  # Arrow is slow to import

    def produce(topic):
        errors, producer = (
            [],
            confluent.Producer({"bootstrap.servers": shared[0].kafka_bootstrap()}),
        )
        producer.produce(topic, b"mine", on_delivery=lambda error, _: errors.append(error))
        producer.flush(WAIT_S)
        return errors[0] and errors[0].name()

    view, state = f"{name}-view", f"{name}-view.state"
    for topic in (name, f"{name}.state"):
        create(client, topic, 1)
    create_sql_view(admin, view, f'SELECT count(*) FROM "{name}"')
    refusals = [
        edit(client, state, "SET", "retention.ms", "1000"),
        edit(client, state, "SET", "cleanup.policy", "compact", validate_only=True),
        edit(client, view, "SET", "cleanup.policy", "delete"),
        edit(client, name, "SET", "cleanup.policy", "compact"),
        result(client.delete_records([confluent.TopicPartition(state, 0, 0)])),
        result(client.create_partitions([ca.NewPartitions(state, 2)])),
    ]
    assert refusals == ["POLICY_VIOLATION"] * 6
    assert [result(client.delete_topics([x])) for x in (view, state)] == ["TOPIC_EXCEPTION"] * 2
    assert [produce(x) for x in (view, state)] == ["TOPIC_EXCEPTION"] * 2
    assert [produce(x) for x in (name, f"{name}.state")] == [None] * 2
    assert edit(client, f"{name}.state", "SET", "retention.ms", "1000") is None
