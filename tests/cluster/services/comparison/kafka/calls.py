"""Kafka's requests as values. Most name one partition, so that an answer has one outcome."""

from typing import NamedTuple

from kafka.record.default_records import DefaultRecordBatchBuilder

TIME_MS = 1_700_000_000_000
WAIT_MS = 30_000
TOPIC, BROKER = 2, 4


class Call(NamedTuple):
    kind: str
    versions: range
    """The seed chooses one of them."""
    fields: dict

    def at(self, version):
        return self._replace(versions=range(version, version + 1))

    def but(self, **fields):
        return self._replace(fields=self.fields | fields)


class Producer(NamedTuple):
    transactional_id: str | None = None
    producer_id: int = -1
    producer_epoch: int = -1

    def shifted(self, epochs):
        return self._replace(producer_epoch=self.producer_epoch + epochs)


class Member(NamedTuple):
    group_id: str
    member_id: str = ""
    generation_id: int = -1
    group_instance_id: str | None = None


ANYONE = Producer()


def call(kind, oldest, newest, **fields):
    return Call(kind, range(oldest, newest + 1), fields)


# ---- records ------------------------------------------------------------------------------


def batch(*values, by=ANYONE, sequence=-1, key=b"k", codec=0, time_ms=TIME_MS):
    builder = DefaultRecordBatchBuilder(
        2, codec, bool(by.transactional_id), *by[1:], sequence, 1 << 30
    )
    for offset, value in enumerate(values):
        builder.append(offset, time_ms + offset, key, value, [("h", b"1")])
    return bytes(builder.build())


def produce_bytes(topic, records, partition=0):
    topics = [{"name": topic, "partition_data": [{"index": partition, "records": records}]}]
    return call(
        "Produce", 7, 11, transactional_id=None, acks=-1, timeout_ms=WAIT_MS, topic_data=topics
    )


def produce(topic, *values, by=ANYONE, **how):
    records = batch(*values or [b"v"], by=by, **how)
    return produce_bytes(topic, records).but(transactional_id=by.transactional_id)


def fetch(topic, offset=0, topic_id=None, **part):
    parts = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20} | part]
    topics = [{"topic": topic, "topic_id": topic_id, "partitions": parts}]
    return call(
        "Fetch", *(13, 17) if topic_id else (10, 12), topics=topics, forgotten_topics_data=[]
    )


def list_offsets(topic, timestamp=-1, **part):
    parts = [{"partition_index": 0, "timestamp": timestamp} | part]
    return call("ListOffsets", 7, 9, replica_id=-1, topics=[{"name": topic, "partitions": parts}])


def epoch_end(topic, epoch, **part):
    parts = [{"partition": 0, "leader_epoch": epoch} | part]
    return call(
        "OffsetForLeaderEpoch", 3, 4, replica_id=-1, topics=[{"topic": topic, "partitions": parts}]
    )


def delete_records(topic, offset):
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
    return call("DeleteRecords", 0, 2, topics=topics, timeout_ms=WAIT_MS)


def describe_producers(topic):
    return call("DescribeProducers", 0, 0, topics=[{"name": topic, "partition_indexes": [0]}])


# ---- topics -------------------------------------------------------------------------------


def metadata(topic, topic_id=None):
    topics = [{"name": topic, "topic_id": topic_id}]
    return call("Metadata", 10, 12, topics=topics, allow_auto_topic_creation=False)


def create(name, replicas=None, configs=None, **fields):
    topic = {
        "name": name,
        "num_partitions": -1,
        "replication_factor": -1,
        "assignments": [{"partition_index": 0, "broker_ids": replicas}] if replicas else [],
        "configs": [{"name": x, "value": y} for x, y in (configs or {}).items()],
    }
    return call("CreateTopics", 4, 4, topics=[topic | fields], timeout_ms=WAIT_MS)


def grow(name, count, *replicas):
    topic = {
        "name": name,
        "count": count,
        "assignments": [{"broker_ids": x} for x in replicas] or None,
    }
    return call("CreatePartitions", 0, 3, topics=[topic], timeout_ms=WAIT_MS)


def reassign(name, numbers, replicas):
    parts = [{"partition_index": x, "replicas": replicas} for x in numbers]
    topics = [{"name": name, "partitions": parts}]
    return call("AlterPartitionReassignments", 0, 0, topics=topics, timeout_ms=WAIT_MS)


def delete_topics(*names):
    return call("DeleteTopics", 1, 5, topic_names=list(names), timeout_ms=WAIT_MS)


def describe_configs(name, *keys, kind=TOPIC):
    resource = {
        "resource_type": kind,
        "resource_name": name,
        "configuration_keys": list(keys) or None,
    }
    return call("DescribeConfigs", 1, 4, resources=[resource])


def alter(name, key, value):
    configs = [{"name": key, "value": value}]
    return call(
        "AlterConfigs",
        0,
        2,
        resources=[{"resource_type": TOPIC, "resource_name": name, "configs": configs}],
    )


def edit(name, key, value, operation=0):
    configs = [{"name": key, "value": value, "config_operation": operation}]
    resource = {"resource_type": TOPIC, "resource_name": name, "configs": configs}
    return call("IncrementalAlterConfigs", 0, 1, resources=[resource])


# ---- groups -------------------------------------------------------------------------------


def join(member, topic="t", protocol="range"):
    subscription = b"\0\0\0\0\0\1%b%b\0\0\0\0" % (len(topic).to_bytes(2), topic.encode())
    return call(
        "JoinGroup",
        5,
        9,
        group_id=member.group_id,
        member_id=member.member_id,
        group_instance_id=member.group_instance_id,
        session_timeout_ms=600_000,
        rebalance_timeout_ms=60_000,
        protocol_type="consumer",
        protocols=[{"name": protocol, "metadata": subscription}],
    )


def sync(member):
    assignments = [{"member_id": member.member_id, "assignment": b"all"}]
    kind = {"protocol_type": "consumer", "protocol_name": "range"}
    return call("SyncGroup", 3, 5, assignments=assignments, **member._asdict(), **kind)


def heartbeat(member):
    return call("Heartbeat", 3, 4, **member._asdict())


def leave(member):
    members = [{"member_id": member.member_id, "group_instance_id": member.group_instance_id}]
    return call("LeaveGroup", 3, 5, group_id=member.group_id, members=members)


def _offsets(topic, offset, note=""):
    parts = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": note}]
    return [{"name": topic, "partitions": parts}]


def commit(member, topic, offset, note=""):
    fields = member._asdict()
    fields["generation_id_or_member_epoch"] = fields.pop("generation_id")
    return call("OffsetCommit", 7, 9, topics=_offsets(topic, offset, note), **fields)


def committed(group, topic=None):
    topics = topic and [{"name": topic, "partition_indexes": [0]}]
    groups = [{"group_id": group, "topics": topics}]
    return call("OffsetFetch", 7, 9, group_id=group, topics=topics, groups=groups)


def delete_offset(group, topic):
    topics = [{"name": topic, "partitions": [{"partition_index": 0}]}]
    return call("OffsetDelete", 0, 0, group_id=group, topics=topics)


def describe_group(group):
    return call("DescribeGroups", 0, 5, groups=[group])


def delete_group(group):
    return call("DeleteGroups", 0, 2, groups_names=[group])


# ---- transactions -------------------------------------------------------------------------


def init(producer):
    return call("InitProducerId", 3, 5, transaction_timeout_ms=600_000, **producer._asdict())


def add_partitions(producer, *topics):
    fields = producer._asdict() | {"topics": [{"name": x, "partitions": [0]} for x in topics]}
    return call("AddPartitionsToTxn", 0, 3, **{f"v3_and_below_{x}": y for x, y in fields.items()})


def add_offsets(producer, group):
    return call("AddOffsetsToTxn", 0, 4, group_id=group, **producer._asdict())


def stage(producer, member, topic, offset):
    return call(
        "TxnOffsetCommit",
        3,
        4,
        topics=_offsets(topic, offset),
        **producer._asdict(),
        **member._asdict(),
    )


def end(producer, outcome="commit"):
    return call("EndTxn", 0, 4, committed=outcome == "commit", **producer._asdict())


def describe_transaction(name):
    return call("DescribeTransactions", 0, 0, transactional_ids=[name])
