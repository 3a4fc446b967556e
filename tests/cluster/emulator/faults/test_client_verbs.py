"""The names of requests and errors that the faults of clients take."""

from unittest.mock import MagicMock

import pytest
from aetcd.rpc import rpc_pb2
from grpc import StatusCode
from kafka import errors
from kafka.protocol.consumer import OffsetFetchRequest

from cluster.common.exits import CommandError
from cluster.emulator.faults.apis import ETCD_ERRORS, KAFKA_ERRORS, REQUESTS, WITH_SUBJECT
from cluster.services.kafka.faults import failed, kind_of
from cluster.services.kafka.requests import Connection
from cluster.services.kafka.wire import built
from cluster.testing.chaos.scenario.commands import parse_fault

TOPIC = {"name": "t", "partitions": [{"partition_index": 3}]}
INDEXES = {"topics": [{"name": "t", "partition_indexes": [3]}]}
ASKED = {
    "Produce": {"acks": -1, "topic_data": [{"name": "t", "partition_data": [{"index": 3}]}]},
    "Fetch": {"topics": [{"topic": "t", "partitions": [{"partition": 3}]}]},
    "OffsetFetch": {**INDEXES, "groups": [{"group_id": "g", **INDEXES}]},
    "AddPartitionsToTxn": {"v3_and_below_topics": [{"name": "t", "partitions": [3]}]},
    "CreateTopics": {"topics": [{"name": "t"}]},
    "Metadata": {"topics": [{"name": "t"}]},
    "DeleteTopics": {"topic_names": ["t"], "topics": [{"name": "t"}]},
    "FindCoordinator": {"coordinator_keys": ["g"]},
    "CreatePartitions": {"topics": [{"name": "t"}]},
    **{
        kind: {"resources": [{"resource_type": 2, "resource_name": "t"}]}
        for kind in ("DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs")
    },
    "DescribeGroups": {"groups": ["g"]},
    "DescribeTransactions": {"transactional_ids": ["x"]},
    "DescribeProducers": {"topics": [{"name": "t", "partition_indexes": [3]}]},
    "OffsetForLeaderEpoch": {"topics": [{"topic": "t", "partitions": [{"partition": 3}]}]},
    "DeleteGroups": {"groups_names": ["g"]},
    **{
        kind: {"topics": [TOPIC]}
        for kind in (
            "ListOffsets",
            "DeleteRecords",
            "OffsetCommit",
            "TxnOffsetCommit",
            "OffsetDelete",
        )
    },
}


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("fail all Putt", "'Putt' is not valid .did you mean 'Put'.*Produce"),
        ("fail all Put,Txm", "'Txm' is not valid .did you mean 'Txn'"),
        ("fail all", "needs KIND"),
        ("fail all Put,Produce", "mixes requests of etcd and Kafka"),
        ("fail all Put --error no-leader", "did you mean 'ErrNoLeader'.*UNAUTHENTICATED$"),
        ("fail all Put --error NOT_COORDINATOR", "not an error of etcd"),
        ("fail all EndTxn --error PRODUCER_FENCE", "kafka .did you mean 'PRODUCER_FENCED'"),
        ("lose-reply all Put --error ErrTimeout", "has no option --error"),
        ("fail all Put,LeaseGrant --key a", "LeaseGrant does not specify a key"),
        ("fail-after all Put --topic a", "Put does not specify a topic.*Produce"),
        ("fail-after all Range,Watch --error ErrCompacted", "Watch.*use: client fail"),
        ("fail-after all LeaseKeepAlive --error ErrLeaseNotFound", "use: client fail"),
        ("apply-late all Lock", "cannot hit Lock.*Put"),
        ("fail-part all JoinGroup", "cannot hit JoinGroup.*Produce"),
        ("before all Put kill --lease 2", "--lease is only for expire-lease"),
        ("fail all WatchEvent", "can only be lost"),
        ("end-watch all --key", "needs a value"),
        ("end-watch all --key ''", "not a string of 1 to"),
    ],
)
def test_a_wrong_word_is_refused_with_the_right_one(line, words):
    with pytest.raises(CommandError, match=words):
        parse_fault(f"client {line}")


def test_the_names_are_those_of_the_apis():
    services = rpc_pb2.DESCRIPTOR.services_by_name
    methods = {one.name for name in ("KV", "Watch", "Lease") for one in services[name].methods}
    assert methods < set(REQUESTS["etcd"])
    assert {status for status, _ in ETCD_ERRORS.values()} < set(StatusCode.__members__)
    older = {-1: "UNKNOWN", 6: "NOT_LEADER_FOR_PARTITION", 10: "MESSAGE_SIZE_TOO_LARGE"}
    older[39] = "INVALID_REPLICATION_ASSIGNMENT"
    for name, code in KAFKA_ERRORS.items():
        assert errors.for_code(code).message == older.get(
            code, name.removesuffix("_EXCEPTION" * (code == 17))
        )


@pytest.mark.parametrize(
    ("error", "topics"), [("NOT_COORDINATOR", 0), ("UNSTABLE_OFFSET_COMMIT", 1)]
)
def test_an_error_of_offsets_belongs_to_the_group_or_to_each_partition(error, topics):
    request = built(OffsetFetchRequest, ASKED["OffsetFetch"])
    request.API_VERSION = 7
    fields = failed("OffsetFetch", request, KAFKA_ERRORS[error], pytest.fail)
    assert (len(fields["topics"]), "error_code" in fields) == (topics, not topics)


@pytest.mark.long(3)
def test_every_version_of_every_kafka_request_can_fail():
    broker = MagicMock()
    broker.metadata.answer.return_value = {"brokers": [], "topics": [{"name": "t"}]}
    broker.topics.name_of.return_value = "t"
    connection = Connection(broker, MagicMock())
    apis = connection._apis.values()
    assert {kind_of(api.request) for api in apis} == set(REQUESTS["kafka"])
    for api in apis:
        for version in range(api.oldest, api.newest + 1):
            request = built(api.request, ASKED.get(kind_of(api.request), {}))
            request.API_VERSION = version
            request.with_header(7)
            frame = bytes(request.encode(header=True))
            found = connection.describe(frame)
            assert (found.kind, found.has_reply) == (kind_of(api.request), True)
            if kind_of(api.request) in WITH_SUBJECT["topic"]:
                assert set(found.topics) == {"t"}, request
            kind = request.header.get_response_class()[None]
            response = connection.answer(frame, 56)[1][4:]
            if kind_of(api.request) == "ApiVersions":  # the decoder takes any error for version 0
                assert int.from_bytes(response[4:6]) == 56
            else:
                assert "error_code=56" in repr(kind.decode(response, version=version, header=True))
