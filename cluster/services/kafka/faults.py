"""The response to a Kafka request that `client fail` has hit: the error stands wherever a broker puts it."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final

from cluster.client.types import ClientError
from cluster.common.files.requests import Trait
from cluster.emulator.faults.apis import BY_PARTITION
from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.services.kafka.config_requests import named
from cluster.services.kafka.topic_requests import doomed
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.wire import Fields, by_partition

_NO_OFFSETS: Final = {"high_watermark": -1, "last_stable_offset": -1, "log_start_offset": -1}
_OF_ONE_OFFSET: Final = {
    KAFKA_ERRORS[name]
    for name in (
        "UNKNOWN_TOPIC_OR_PARTITION",
        "TOPIC_AUTHORIZATION_FAILED",
        "UNSTABLE_OFFSET_COMMIT",
    )
}
"""Since version 2, every other error of OffsetFetch stands once, for the whole group."""
_BESIDE_THE_CODE: Final[dict[str, Fields]] = {
    "FindCoordinator": {"node_id": -1, "host": "", "port": -1},
    "JoinGroup": {"generation_id": -1, "protocol_name": "", "leader": "", "members": []},
    "SyncGroup": {"assignment": b""},
    "InitProducerId": {"producer_id": -1, "producer_epoch": -1},
    "DescribeCluster": {"cluster_id": "", "brokers": []},
    "ListGroups": {"groups": []},
    "LeaveGroup": {"members": []},
    "OffsetDelete": {"topics": []},
    "ListTransactions": {"unknown_state_filters": [], "transaction_states": []},
}


def kind_of(request_type: Any) -> str:
    """Return the name of a request in Kafka's protocol guide."""
    return str(request_type.__name__).removesuffix("Request")


def topics_in(request: Any, topics: Topics) -> Iterator[str]:
    """Yield the topics of a request that `--topic` can select, whether it has their names or their ids."""
    yield from getattr(request, "topic_names", None) or ()
    yield from (x.resource_name for x in getattr(request, "resources", ()))
    for group in getattr(request, "groups", None) or ():
        yield from topics_in(group, topics)
    for field in ("topics", "topic_data", "v3_and_below_topics"):
        for x in getattr(request, field, None) or ():
            with contextlib.suppress(ClientError):  # an unknown id
                name = getattr(x, "name", None) or getattr(x, "topic", None)
                yield name or topics.name_of(getattr(x, "topic_id", None))


def traits_of(kind: str, request: Any) -> Iterator[Trait]:
    """Yield what decides which errors a request can get."""
    if kind == "Produce":
        parts = [x for topic in request.topic_data for x in topic.partition_data]
    elif kind in BY_PARTITION:
        parts = [x for topic in request.topics for x in topic.partitions]
    else:
        parts = []
    if len(parts) > 1:
        yield "several partitions"
    if parts and all(getattr(x, "current_leader_epoch", -1) >= 0 for x in parts):
        yield "leader epoch"
    if getattr(request, "transactional_id", None):
        yield "transactional id"
    if getattr(request, "require_stable", False):
        yield "stable offsets"


def failed_in_part(kind: str, request: Any, code: int, answer: Callable[[Any], Fields]) -> Fields:
    """Apply a request without its last partition, which gets the error `code`. Not for Produce."""
    field = "responses" if kind == "Fetch" else "topics"
    last = max(place for place, topic in enumerate(request.topics) if topic.partitions)
    refused = _of_partitions(kind, request, code)[field][last]["partitions"][-1]
    request.topics[last].partitions.pop()
    if kind == "Fetch":
        request.max_wait_ms = 0  # a broker reports an error at once
    fields = answer(request)
    for topic in fields[field][last : last + 1]:  # an error of the whole request leaves none
        topic["partitions"].append(refused)
    return fields


def failed(kind: str, request: Any, code: int, answer: Callable[[Any], Fields]) -> Fields:
    """Return the response with the error `code`. `answer` is called only for requests that change nothing."""
    error: Fields = {"error_code": code}
    match kind:
        case "ApiVersions":
            return answer(request) | error
        case "Metadata":
            request.allow_auto_topic_creation = False
            found = answer(request)
            return found | {"topics": [x | error | {"partitions": []} for x in found["topics"]]}
        case "CreateTopics":
            return {"topics": [{"name": topic.name} | error for topic in request.topics]}
        case "DeleteTopics":
            return {"responses": [topic | error for topic in doomed(request)]}
        case "CreatePartitions":
            return {"results": [{"name": topic.name} | error for topic in request.topics]}
        case "DescribeConfigs":
            return {"results": [named(x) | error | {"configs": []} for x in request.resources]}
        case "AlterConfigs" | "IncrementalAlterConfigs":
            return {"responses": [named(x) | error for x in request.resources]}
        case "FindCoordinator" if request.version >= 4:
            nobody = _BESIDE_THE_CODE[kind] | error
            return {"coordinators": [{"key": x} | nobody for x in request.coordinator_keys]}
        case "OffsetFetch" if request.API_VERSION >= 8:
            groups = request.groups
            return {"groups": [{"group_id": x.group_id} | _of_offsets(x, code) for x in groups]}
        case "OffsetFetch":
            return _of_offsets(request, code, is_old=request.API_VERSION < 2)
        case "DescribeGroups":
            return {"groups": [{"group_id": x, "members": []} | error for x in request.groups]}
        case "DeleteGroups":
            return {"results": [{"group_id": name} | error for name in request.groups_names]}
        case "DescribeTransactions":
            states = [{"transactional_id": x, "topics": []} for x in request.transactional_ids]
            return {"transaction_states": [state | error for state in states]}
        case "JoinGroup":
            error["member_id"] = request.member_id
    return _of_partitions(kind, request, code) or _BESIDE_THE_CODE.get(kind, {}) | error


def _of_offsets(group: Any, code: int, *, is_old: bool = False) -> Fields:
    """Return the part of OffsetFetch for one group."""
    if not is_old and code not in _OF_ONE_OFFSET:
        return {"topics": [], "error_code": code}
    part = {"error_code": code, "committed_offset": -1}
    return {
        "topics": [
            {
                "name": topic.name,
                "partitions": [{"partition_index": x} | part for x in topic.partition_indexes],
            }
            for topic in group.topics or ()
        ]
    }


def _failed_produce(request: Any, error: Fields) -> Fields:
    failure = error | {"base_offset": -1}
    responses = []
    for topic in request.topic_data:
        partitions = [{"index": partition.index} | failure for partition in topic.partition_data]
        responses.append({"name": topic.name, "partition_responses": partitions})
    return {"responses": responses}


def _failed_fetch(request: Any, error: Fields) -> Fields:
    failure = error | _NO_OFFSETS | {"aborted_transactions": [], "records": b""}
    responses = []
    for topic in request.topics:
        partitions = [{"partition_index": asked.partition} | failure for asked in topic.partitions]
        responses.append(
            {"topic": topic.topic, "topic_id": topic.topic_id, "partitions": partitions}
        )
    return {"responses": responses}


def _of_partitions(kind: str, request: Any, code: int) -> Fields:
    """Return the response of a request that has an error for each partition; empty for any other."""
    error = {"error_code": code}
    match kind:
        case "Produce":
            return _failed_produce(request, error)
        case "Fetch":
            return _failed_fetch(request, error)
        case "AddPartitionsToTxn":
            part = {"partition_error_code": code}
            return {
                "results_by_topic_v3_and_below": [
                    {
                        "name": topic.name,
                        "results_by_partition": [
                            {"partition_index": x} | part for x in topic.partitions
                        ],
                    }
                    for topic in request.v3_and_below_topics
                ]
            }
        case "DescribeProducers":
            nobody: Fields = {"error_code": code, "active_producers": []}
            return {
                "topics": [
                    {
                        "name": topic.name,
                        "partitions": [
                            {"partition_index": x} | nobody for x in topic.partition_indexes
                        ],
                    }
                    for topic in request.topics
                ]
            }
        case "OffsetForLeaderEpoch":
            part = error | {"leader_epoch": -1, "end_offset": -1}
            return {
                "topics": [
                    {
                        "topic": topic.topic,
                        "partitions": [{"partition": x.partition} | part for x in topic.partitions],
                    }
                    for topic in request.topics
                ]
            }
        case "ListOffsets":
            return {"topics": by_partition(request.topics, lambda *_: error | {"offset": -1})}
        case "DeleteRecords":
            return {
                "topics": by_partition(request.topics, lambda *_: error | {"low_watermark": -1})
            }
        case "OffsetCommit" | "TxnOffsetCommit":
            return {"topics": by_partition(request.topics, lambda *_: error)}
    return {}
