"""The requests and errors of etcd's and Kafka's API that a fault can name, spelt as their users know them.

The supervisor and the command line check a fault without the libraries of these APIs. So the names stand here,
and tests compare them with the ports.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cluster.system.exits import UsageError
from cluster.system.suggestions import choices

REQUESTS: Final[Mapping[str, tuple[str, ...]]] = {
    "etcd": (
        "Range", "Put", "DeleteRange", "Txn", "Compact", "Watch", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive",
        "LeaseTimeToLive", "LeaseLeases", "Lock", "Unlock", "Campaign", "Proclaim", "Leader", "Observe", "Resign",
        "MemberList", "MemberAdd", "MemberRemove", "Status", "Alarm", "Hash", "HashKV", "Snapshot", "MoveLeader",
        "Defragment", "AuthStatus", "Authenticate",
    ),
    "kafka": (
        "Produce", "Fetch", "ListOffsets", "Metadata", "ApiVersions", "FindCoordinator", "JoinGroup", "SyncGroup",
        "Heartbeat", "LeaveGroup", "OffsetCommit", "OffsetFetch", "InitProducerId", "AddPartitionsToTxn",
        "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn", "CreateTopics", "DeleteTopics", "DeleteRecords",
        "ListGroups", "DescribeGroups", "DeleteGroups", "OffsetDelete",
        "ListTransactions", "DescribeTransactions", "DescribeProducers", "OffsetForLeaderEpoch",
        "DescribeCluster", "CreatePartitions", "DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs",
    ),
}  # fmt: skip

WITH_SUBJECT: Final[Mapping[str, tuple[str, ...]]] = {
    "key": (
        "Range", "Put", "DeleteRange", "Txn", "Watch", "Lock", "Unlock", "Campaign", "Proclaim", "Leader", "Observe",
        "Resign",
    ),
    "topic": (
        "Produce", "Fetch", "ListOffsets", "Metadata", "OffsetCommit", "OffsetFetch", "AddPartitionsToTxn",
        "TxnOffsetCommit", "CreateTopics", "DeleteTopics", "DeleteRecords", "OffsetDelete", "DescribeProducers",
        "OffsetForLeaderEpoch", "CreatePartitions", "DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs",
    ),
}  # fmt: skip
"""The requests that `--key` and `--topic` can select."""

_GRPC_CODES: Final = (
    "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL",
    "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED",
)  # fmt: skip

ETCD_ERRORS: Final[Mapping[str, tuple[str, str]]] = {
    "ErrTimeout": ("UNAVAILABLE", "etcdserver: request timed out"),
    "ErrTimeoutDueToLeaderFail": ("UNAVAILABLE", "etcdserver: request timed out, possibly due to previous leader failure"),
    "ErrTimeoutDueToConnectionLost": ("UNAVAILABLE", "etcdserver: request timed out, possibly due to connection lost"),
    "ErrNoLeader": ("UNAVAILABLE", "etcdserver: no leader"),
    "ErrLeaderChanged": ("UNAVAILABLE", "etcdserver: leader changed"),
    "ErrStopped": ("UNAVAILABLE", "etcdserver: server stopped"),
    "ErrUnhealthy": ("UNAVAILABLE", "etcdserver: unhealthy cluster"),
    "ErrNotLeader": ("FAILED_PRECONDITION", "etcdserver: not leader"),
    "ErrTooManyRequests": ("RESOURCE_EXHAUSTED", "etcdserver: too many requests"),
    "ErrNoSpace": ("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded"),
    "ErrCompacted": ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted"),
    "ErrFutureRev": ("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision"),
    "ErrLeaseNotFound": ("NOT_FOUND", "etcdserver: requested lease not found"),
    "ErrRequestTooLarge": ("INVALID_ARGUMENT", "etcdserver: request is too large"),
    "ErrTooManyOps": ("INVALID_ARGUMENT", "etcdserver: too many operations in txn request"),
    "ErrPermissionDenied": ("PERMISSION_DENIED", "etcdserver: permission denied"),
    "ErrInvalidAuthToken": ("UNAUTHENTICATED", "etcdserver: invalid auth token"),
    "ErrCorrupt": ("DATA_LOSS", "etcdserver: corrupt cluster"),
    **{code: (code, "raftdeck: injected by client fail") for code in _GRPC_CODES},
}  # fmt: skip
"""The status of gRPC and the text: by the names of etcd's package `rpctypes`, and by the status alone."""

KAFKA_ERRORS: Final[Mapping[str, int]] = {
    "REQUEST_TIMED_OUT": 7, "UNKNOWN_SERVER_ERROR": -1, "OFFSET_OUT_OF_RANGE": 1, "CORRUPT_MESSAGE": 2,
    "UNKNOWN_TOPIC_OR_PARTITION": 3, "LEADER_NOT_AVAILABLE": 5, "NOT_LEADER_OR_FOLLOWER": 6,
    "BROKER_NOT_AVAILABLE": 8, "REPLICA_NOT_AVAILABLE": 9, "MESSAGE_TOO_LARGE": 10, "OFFSET_METADATA_TOO_LARGE": 12,
    "NETWORK_EXCEPTION": 13, "COORDINATOR_LOAD_IN_PROGRESS": 14, "COORDINATOR_NOT_AVAILABLE": 15,
    "NOT_COORDINATOR": 16, "INVALID_TOPIC_EXCEPTION": 17, "RECORD_LIST_TOO_LARGE": 18, "NOT_ENOUGH_REPLICAS": 19,
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND": 20, "ILLEGAL_GENERATION": 22, "UNKNOWN_MEMBER_ID": 25,
    "REBALANCE_IN_PROGRESS": 27, "TOPIC_AUTHORIZATION_FAILED": 29, "GROUP_AUTHORIZATION_FAILED": 30,
    "CLUSTER_AUTHORIZATION_FAILED": 31, "INVALID_TIMESTAMP": 32, "TOPIC_ALREADY_EXISTS": 36, "NOT_CONTROLLER": 41,
    "INVALID_REQUEST": 42, "POLICY_VIOLATION": 44, "OUT_OF_ORDER_SEQUENCE_NUMBER": 45,
    "DUPLICATE_SEQUENCE_NUMBER": 46, "INVALID_PRODUCER_EPOCH": 47, "INVALID_TXN_STATE": 48,
    "INVALID_PRODUCER_ID_MAPPING": 49, "CONCURRENT_TRANSACTIONS": 51, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": 53,
    "KAFKA_STORAGE_ERROR": 56, "UNKNOWN_PRODUCER_ID": 59, "NON_EMPTY_GROUP": 68, "GROUP_ID_NOT_FOUND": 69,
    "FENCED_LEADER_EPOCH": 74, "UNKNOWN_LEADER_EPOCH": 75, "OFFSET_NOT_AVAILABLE": 78, "FENCED_INSTANCE_ID": 82,
    "INVALID_RECORD": 87, "UNSTABLE_OFFSET_COMMIT": 88, "THROTTLING_QUOTA_EXCEEDED": 89, "PRODUCER_FENCED": 90,
}  # fmt: skip
"""The codes, by the names in Kafka's protocol guide."""

ERRORS: Final[Mapping[str, tuple[str, ...]]] = {
    "etcd": tuple(ETCD_ERRORS),
    "kafka": tuple(KAFKA_ERRORS),
}
"""The first one is the default."""


def api_of(requests: str) -> str:
    """Return the API of valid kinds of requests, with commas between them. Raises `UsageError`."""
    found = [api for api, kinds in REQUESTS.items() if set(requests.split(",")) & set(kinds)]
    if len(found) > 1:
        raise UsageError(
            f"{requests} mixes requests of etcd and Kafka; give each API its own fault"
        )
    return found[0]


def apis_for(given: Mapping[str, object], of_verb: str) -> list[str]:
    """Return the APIs that a fault of clients can hit, by its options and its verb's `api`."""
    api = api_of(str(given["requests"])) if "requests" in given else given.get("api", of_verb)
    return [str(api)] if api else list(REQUESTS)


def check_subjects(requests: str, given: Mapping[str, object]) -> None:
    """Raise `UsageError` if `--key` or `--topic` could never select one of the requests."""
    for option, kinds in WITH_SUBJECT.items():
        if option in given and (wrong := [x for x in requests.split(",") if x not in kinds]):
            raise UsageError(
                f"--{option}: {wrong[0]} names no {option}; leave the option out, or choose from: {', '.join(kinds)}"
            )


def check_error(requests: str, error: object) -> None:
    """Raise `UsageError` unless the API of the requests has this error."""
    api = api_of(requests)
    if error not in ERRORS[api]:
        name = str(error)[:60]
        raise UsageError(f"--error: {name!r} is no error of {api}{choices(name, ERRORS[api])}")
