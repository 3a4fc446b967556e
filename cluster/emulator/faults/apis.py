"""The requests and errors of etcd's and Kafka's API that a fault can name, spelt as their users know them.

The supervisor and the command line check a fault without the libraries of these APIs. So the names are listed here,
and tests compare them with the gateways.

A *verb* is a fault's command, such as `client fail`. `requests` is always a comma-separated list of kinds of requests,
such as "Put,Txn", and `given` holds the options that the user gave to the verb.
"""

from collections.abc import Mapping
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.faults.kafka_codes import ERRORS_OF, KAFKA_ERRORS

REQUESTS: Final[Mapping[str, tuple[str, ...]]] = {
    "etcd": (
        "Range", "Put", "DeleteRange", "Txn", "Compact", "Watch", "LeaseGrant", "LeaseRevoke", "LeaseKeepAlive",
        "LeaseTimeToLive", "LeaseLeases", "Lock", "Unlock", "Campaign", "Proclaim", "Leader", "Observe", "Resign",
        "MemberList", "MemberAdd", "MemberRemove", "Status", "Alarm", "Hash", "HashKV", "Snapshot", "MoveLeader",
        "Defragment", "AuthStatus", "Authenticate", "AuthEnable", "AuthDisable", "UserAdd", "UserGet", "UserList",
        "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole", "RoleAdd", "RoleGet", "RoleList",
        "RoleDelete", "RoleGrantPermission", "RoleRevokePermission", "WatchEvent",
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
        "Resign", "WatchEvent",
    ),
    "topic": (
        "Produce", "Fetch", "ListOffsets", "Metadata", "OffsetCommit", "OffsetFetch", "AddPartitionsToTxn",
        "TxnOffsetCommit", "CreateTopics", "DeleteTopics", "DeleteRecords", "OffsetDelete", "DescribeProducers",
        "OffsetForLeaderEpoch", "CreatePartitions", "DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs",
    ),
}  # fmt: skip
"""The requests that `--key` and `--topic` can select."""

PROPOSALS: Final = (
    "Put",
    "DeleteRange",
    "Txn",
    "Compact",
    "LeaseGrant",
    "LeaseRevoke",
    "Unlock",
    "Proclaim",
    "Resign",
)
"""The writes of etcd's data that are one entry of its log."""
KAFKA_WRITES: Final = (
    "Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn", "CreateTopics", "DeleteTopics", "CreatePartitions",
    "DeleteRecords", "DeleteGroups", "OffsetDelete", "AlterConfigs", "IncrementalAlterConfigs",
)  # fmt: skip
"""The requests that change what a program has stored."""
POLLS: Final = "LeaseKeepAlive", "Heartbeat", "Fetch"
"""A library repeats them while its program waits. A Fetch that gets records is no poll."""
HOUSEKEEPING: Final = "ApiVersions", "Metadata", "LeaveGroup"
"""A library sends them on its own, and its program never learns their outcome."""
LATE_ERRORS: Final = {"Produce": "REQUEST_TIMED_OUT", "OffsetCommit": "COORDINATOR_NOT_AVAILABLE"}
"""How Kafka answers a write that still waits for a replica, and that readers cannot see yet."""
BY_PARTITION: Final = "Produce", "Fetch", "ListOffsets", "OffsetCommit"
"""The requests of Kafka whose partitions can fail separately."""
_REQUESTS_OF_VERB: Final[Mapping[str, tuple[str, ...]]] = {
    "apply-late": (*PROPOSALS, *LATE_ERRORS),
    "fail-part": BY_PARTITION,
    "stale-read": ("Range",),
}
"""The verbs that work only with some kinds of requests, and those kinds."""
OF_SERVICES: Final = "crash", "stop", "race"
"""The verbs that hit only the copies of a user's service. With Kafka, so does `pause`."""
_OF_EVENTS: Final = {
    "lease": ("--lease", ("expire-lease",)),
    "quiet_ms": ("--quiet", ("expire-lease",)),
    "brief": ("--brief", ("kill", "isolate")),
}
"""The options of `client before` that only some events use: the flag of each, and those events."""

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
    "ErrAuthOldRevision": ("INVALID_ARGUMENT", "etcdserver: revision of auth store is old"),
    "ErrCorrupt": ("DATA_LOSS", "etcdserver: corrupt cluster"),
    **{code: (code, "raftdeck: injected by client fail") for code in _GRPC_CODES},
}  # fmt: skip
"""The status of gRPC and the text: by the names of etcd's package `rpctypes`, and by the status alone."""

IN_THE_REPLY: Final[Mapping[str, tuple[str, ...]]] = {
    "Watch": ("ErrCompacted", "ErrInvalidAuthToken", "ErrPermissionDenied"),
    "LeaseKeepAlive": ("ErrLeaseNotFound",),
    "LeaseTimeToLive": ("ErrLeaseNotFound",),
}
"""The errors that etcd reports inside a reply, so that a stream stays open."""

ERRORS: Final[Mapping[str, tuple[str, ...]]] = {
    "etcd": tuple(ETCD_ERRORS),
    "kafka": tuple(KAFKA_ERRORS),
}
"""The first one is the default."""


def api_of(requests: str) -> str:
    """Return the API that requests such as "Put,Txn" belong to: "etcd" or "kafka".

    The names must be valid. Raises `UsageError` if they come from both APIs.
    """
    apis = [api for api, kinds in REQUESTS.items() if set(requests.split(",")) & set(kinds)]
    if len(apis) > 1:
        raise UsageError(
            f"{requests} mixes requests of etcd and Kafka; give each API its own fault"
        )
    return apis[0]


def apis_for(given: Mapping[str, object], of_verb: str) -> list[str]:
    """Return the APIs that a client fault affects.

    The first of these decides: the requests that the fault names, its option `--api`, and `of_verb`, which is the only
    API that has the verb, or empty. If none of them does, the fault affects all APIs.
    """
    api = api_of(str(given["requests"])) if "requests" in given else given.get("api", of_verb)
    return [str(api)] if api else list(REQUESTS)


def check_verb(word: str, requests: str) -> None:
    """Raise `UsageError` if the verb `client WORD` does not work with one of these kinds of requests."""
    for kind in requests.split(","):
        if kind == "WatchEvent" and word != "lose-reply":
            raise UsageError(
                "WatchEvent is not a request, so it can only be lost; use: client lose-reply"
            )
        possible = _REQUESTS_OF_VERB.get(word)
        if possible is not None and kind not in possible:
            raise UsageError(f"client {word} cannot hit {kind}; choose from: {', '.join(possible)}")


def check_event(given: Mapping[str, object]) -> None:
    """Raise `UsageError` for an option of `client before` that the chosen event, such as kill, would ignore."""
    for name, (flag, events) in _OF_EVENTS.items():
        if name in given and given["event"] not in events:
            raise UsageError(f"{flag} is only for {' and '.join(events)}; leave it out")


def check_subjects(requests: str, given: Mapping[str, object]) -> None:
    """Raise `UsageError` if `--key` or `--topic` is given for a kind of request that has no key or topic."""
    for option, kinds in WITH_SUBJECT.items():
        wrong = [kind for kind in requests.split(",") if kind not in kinds]
        if option in given and wrong:
            raise UsageError(
                f"--{option}: {wrong[0]} does not specify a {option}; leave the option out, or choose from: {', '.join(kinds)}"
            )


def check_error(requests: str, error: object, *, is_applied: bool = False) -> None:
    """Raise `UsageError` unless `error` is an error of the API that these requests belong to.

    `is_applied` says that the fault first applies the request and then fails it. That rules out the errors in
    `IN_THE_REPLY`, because etcd reports those only for a request that it has not applied.
    """
    api = api_of(requests)
    if error not in ERRORS[api]:
        name = str(error)[:60]
        raise UsageError(f"--error: {name!r} is not an error of {api}{choices(name, ERRORS[api])}")
    for kind in requests.split(","):
        if is_applied and error in IN_THE_REPLY.get(kind, ()):
            raise UsageError(
                f"--error: etcd never applies a {kind} that gets {error}; use: client fail"
            )


def fitting_error(requests: str, error: object = None) -> str:
    """Return the error with which a fault answers these Kafka requests: `error`, or else a default.

    Raises `UsageError` if real Kafka never answers one of the requests with `error`.
    """
    first, *others = (ERRORS_OF[kind] for kind in requests.split(","))
    possible = [name for name in first if all(name in errors for errors in others)]
    if error is not None and error not in possible:
        raise UsageError(
            f"--error: Kafka never answers {requests} with {error};"
            f" choose from: {', '.join(possible)}"
        )
    # `ERRORS_OF` lists an error that clients retry first, which makes it the default.
    return str(error or possible[0])
