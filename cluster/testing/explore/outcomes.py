"""What can happen at a request: one table for etcd, one for Kafka, and one for the user's service. Pure.

A row is a transient outcome that a client must handle differently from the others. It is a command of the fault table,
so an ordinary test can inject it too. Its source is the code of etcd 3.6 or Kafka 4.3 that produces it. Errors that need
an overload, a quota or a wrong request are left out, and so are those that differ only in their words.

Within each `Cost`, the rows are tried in their order.
"""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from cluster.common.files.requests import UNANSWERED, WATCH_EVENT, WITH_RECORDS, Request
from cluster.emulator.faults.apis import (
    HOUSEKEEPING,
    KAFKA_WRITES,
    LATE_ERRORS,
    PROPOSALS,
    REQUESTS,
)
from cluster.emulator.faults.options import Options
from cluster.testing.explore.usage import Usage

SILENCE_MS: Final = 65_000
"""A client that still waits so long for a lost reply gets a reset. librdkafka's default timeout is 60 s."""


class Cost(IntEnum):
    """How long a run with a fault takes. That decides at how many repetitions of a request it is tried."""

    QUICK = 0
    SLOW = 1
    """Seconds: somebody waits for a failover, a rebalance or a lock."""
    TIMEOUT = 2
    """The client's own timeout."""


class Situation(NamedTuple):
    """A request in a run without a fault."""

    request: Request
    usage: Usage
    """Just before the request."""
    nodes: int
    copies: int = 0
    """Of the user's service; 0 without one."""


type Condition = Callable[[Situation], bool]


@dataclass(frozen=True, slots=True)
class Outcome:
    """One row."""

    names: tuple[str, ...]
    """Each of them leaves the row out, in `without`. The first is its own."""
    requests: tuple[str, ...]
    verb: str
    """Of the group `client`."""
    options: Options
    _: KW_ONLY
    source: str
    when: tuple[Condition, ...] = ()
    cost: Cost = Cost.QUICK
    is_for_each_lease: bool = False

    def fits(self, situation: Situation) -> bool:
        """Tell whether the real server can do this to a request."""
        if situation.request.method not in self.requests:
            return False
        return all(holds(situation) for holds in self.when)


# --- conditions -------------------------------------------------------------------------


def _is_answered(x: Situation) -> bool:
    """Only a successful reply can be lost or replaced."""
    return x.request.is_ok and x.request.outcome != UNANSWERED


def _is_replicated_write(x: Situation) -> bool:
    """Every write of etcd is one. A Produce is one with `acks=all`."""
    return x.request.access == "write"


def _is_acknowledged_early(x: Situation) -> bool:
    return x.request.access == "early write"


def _is_linearizable_read(x: Situation) -> bool:
    return x.request.access == "read"


def _is_serializable_read(x: Situation) -> bool:
    """One that names a revision has the same result at every member."""
    return x.request.access == "local" and "revision" not in x.request.traits


def _has_peers(x: Situation) -> bool:
    return x.nodes > 1


def _is_service(x: Situation) -> bool:
    return x.copies > 0


def _is_no_service(x: Situation) -> bool:
    return not x.copies


def _has_rivals(x: Situation) -> bool:
    return x.copies > 1


def _is_write(x: Situation) -> bool:
    return "write" in x.request.access


def _is_read(x: Situation) -> bool:
    return not _is_write(x)


def _has_effect(x: Situation) -> bool:
    """It stores something, or brings the program records."""
    return _is_write(x) or x.request.outcome == WITH_RECORDS


def _has_no_effect(x: Situation) -> bool:
    return not _has_effect(x)


def _has_no_session(x: Situation) -> bool:
    return not (x.usage.leases or x.usage.group_members)


def _has_lease(x: Situation) -> bool:
    return x.usage.leases > 0


def _has_several_leases(x: Situation) -> bool:
    return x.usage.leases > 1


def _has_token(x: Situation) -> bool:
    return x.usage.has_token


def _has_watch(x: Situation) -> bool:
    return x.usage.has_watch


def _is_in_group(x: Situation) -> bool:
    return x.usage.group_members > 0


def _is_in_transaction(x: Situation) -> bool:
    return x.usage.is_in_transaction


def _commits_in_transactions(x: Situation) -> bool:
    return x.usage.commits_in_transactions


def _has_new_topic(x: Situation) -> bool:
    return any(name not in x.usage.topics for name, _ in x.request.ranges)


def _has(trait: str) -> Condition:
    return lambda x: trait in x.request.traits


def _since(version: int) -> Condition:
    """For an error that a broker translates for older clients."""
    return lambda x: x.request.version >= version


# --- etcd -------------------------------------------------------------------------------

_OF_ETCD: Final = tuple(x for x in REQUESTS["etcd"] if x != WATCH_EVENT)
_STREAMS: Final = "Watch", "Observe", "LeaseKeepAlive"
_CALLS: Final = tuple(x for x in _OF_ETCD if x not in _STREAMS)
_ASKING_THE_LEADER: Final = "LeaseKeepAlive", "LeaseTimeToLive"
_READS: Final = "Range", "Txn", "Leader"
_OF_LOCK_HOLDERS: Final = (
    "Range", "Put", "DeleteRange", "Txn", "Lock", "Campaign", "Proclaim", "Leader", *_ASKING_THE_LEADER,
)  # fmt: skip
"""Their replies can tell a program that it holds a lock or leads."""
_PROPOSAL: Final = "etcdserver.processInternalRaftRequestOnce"
_TCP: Final = "any connection can break"
_IDLE: Final = "a proxy or a load balancer restarts, and breaks the idle connections too"
_LESSOR: Final = "lease.Lessor: runLoop revokes each lease when it is due"

ETCD: Final = (
    Outcome(("fail",), _CALLS, "fail", {"error": "ErrTimeout"}, when=(_is_replicated_write,),
            source=f"{_PROPOSAL}: the proposal is dropped"),
    Outcome(("fail",), _READS, "fail", {"error": "ErrLeaderChanged"}, when=(_is_linearizable_read,),
            source="etcdserver.requestCurrentIndex"),
    Outcome(("fail",), _ASKING_THE_LEADER, "fail", {"error": "ErrNoLeader"},
            source="etcdserver.waitLeader"),
    Outcome(("fail",), ("LeaseKeepAlive",), "fail", {"error": "ErrTimeout"},
            source="etcdserver.LeaseRenew: the leader is silent"),
    Outcome(("fail-after",), _CALLS, "fail-after", {"error": "ErrTimeout"}, when=(_is_replicated_write, _is_answered),
            source=f"{_PROPOSAL}: the leader commits it, and this member lags"),
    Outcome(("reset",), _OF_ETCD, "lose-reply", {"reset_ms": 0}, when=(_is_answered,),
            source=_TCP),
    Outcome(("disconnect", "reset"), _OF_ETCD, "before", {"event": "reset"},
            source=_IDLE),
    Outcome(("lose-event", "reset"), (WATCH_EVENT,), "lose-reply", {"reset_ms": 0},
            source=_TCP),
    Outcome(("apply-late", "fail-after"), PROPOSALS, "apply-late", {}, when=(_is_replicated_write, _is_answered),
            source=f"{_PROPOSAL}: a timeout does not take the proposal back"),
    Outcome(("stale-read",), ("Range",), "stale-read", {}, when=(_is_serializable_read, _has_peers),
            source="etcdserver.Range serves it from the member's own state, however far that lags"),
    Outcome(("twice", "fail-after"), _CALLS, "fail-after", {"error": "ErrTimeout", "times": 2},
            when=(_is_replicated_write, _is_answered),
            source=f"{_PROPOSAL}: the member still lags"),
    Outcome(("twice", "fail"), _CALLS, "fail", {"error": "ErrTimeout", "times": 2}, when=(_is_replicated_write,),
            source=f"{_PROPOSAL}: the leader is still unreachable"),
    Outcome(("twice", "fail"), _READS, "fail", {"error": "ErrLeaderChanged", "times": 2}, when=(_is_linearizable_read,),
            source="etcdserver.requestCurrentIndex: a second election"),
    Outcome(("expire-token",), _OF_ETCD, "before", {"event": "expire-token"}, when=(_has_token,),
            source="auth.simpleTokenTTLKeeper"),
    Outcome(("compact",), ("Watch",), "before", {"event": "compact"},
            source="mvcc.watcherGroup.chooseAll cancels a watch that is behind a compaction"),
    Outcome(("compact",), PROPOSALS, "before", {"event": "compact"}, when=(_has_watch, _is_replicated_write),
            source="mvcc.watcherGroup.chooseAll cancels a watch that is behind a compaction"),
    Outcome(("expire-lease",), _OF_ETCD, "before", {"event": "expire-lease"}, when=(_has_lease,), cost=Cost.SLOW,
            source=_LESSOR),
    Outcome(("expire-lease",), _OF_ETCD, "before", {"event": "expire-lease"}, when=(_has_several_leases,),
            cost=Cost.SLOW, is_for_each_lease=True,
            source=_LESSOR),
    Outcome(("pause", "expire-lease"), _OF_LOCK_HOLDERS, "pause", {}, when=(_has_lease, _is_answered, _is_no_service),
            cost=Cost.SLOW, is_for_each_lease=True,
            source=f"{_LESSOR}, also while its holder stands still"),
    Outcome(("kill",), _OF_ETCD, "before", {"event": "kill"}, when=(_is_no_service,), cost=Cost.SLOW,
            source="any process can die"),
    Outcome(("lose-reply",), _CALLS, "lose-reply", {"reset_ms": SILENCE_MS}, when=(_is_answered,), cost=Cost.TIMEOUT,
            source="any connection can fall silent"),
)  # fmt: skip

# --- Kafka ------------------------------------------------------------------------------

_OF_KAFKA: Final = tuple(x for x in REQUESTS["kafka"] if x not in HOUSEKEEPING)
_TO_LEADER: Final = "Produce", "Fetch", "ListOffsets", "OffsetForLeaderEpoch", "DeleteRecords"
_COMMITS: Final = "OffsetCommit", "TxnOffsetCommit"
_OF_TRANSACTION: Final = "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"
_COORDINATOR_WRITES: Final = *_COMMITS, *_OF_TRANSACTION, "OffsetDelete", "DeleteGroups"
_NEED_LOADED_STATE: Final = (
    *_COORDINATOR_WRITES,
    "JoinGroup",
    "OffsetFetch",
    "DescribeGroups",
    "DescribeTransactions",
)
_TO_COORDINATOR: Final = *_NEED_LOADED_STATE, "SyncGroup", "Heartbeat"
_TO_EVERY_BROKER: Final = "ListGroups", "ListTransactions"
_TO_CONTROLLER: Final = (
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "AlterConfigs",
    "IncrementalAlterConfigs",
)
_WRITES_AND_FETCH: Final = *KAFKA_WRITES, "Fetch"
_NOT_LEADER: Final = "NOT_LEADER_OR_FOLLOWER"
_UNAVAILABLE: Final = "COORDINATOR_NOT_AVAILABLE"
_TIMED_OUT: Final = "REQUEST_TIMED_OUT"
_PARTITION: Final = "ReplicaManager.getPartitionOrError"
_REPLICAS: Final = "Partition.checkEnoughReplicasReachOffset"
_APPEND: Final = (
    "CoordinatorOperationExceptionHelper and TransactionStateManager.appendTransactionToLog"
)
_FORWARDING: Final = "ForwardingManager"
_IS_TRANSACTIONAL: Final = _has("transactional id")

KAFKA: Final = (
    Outcome(("fail",), (*_TO_LEADER, "DescribeProducers"), "fail", {"error": _NOT_LEADER},
            source=f"{_PARTITION}: the broker does not know yet that it has the partition"),
    Outcome(("fail",), (*_NEED_LOADED_STATE, *_TO_EVERY_BROKER, "InitProducerId"), "fail", {"error": "COORDINATOR_LOAD_IN_PROGRESS"},
            source="CoordinatorRuntime.withActiveContextOrThrow, TransactionStateManager and RPCProducerIdManager"),
    Outcome(("fail",), (*_TO_COORDINATOR, "FindCoordinator"), "fail", {"error": _UNAVAILABLE},
            source="KafkaApis.getCoordinator, and a coordinator that is not active"),
    Outcome(("fail",), ("InitProducerId",), "fail", {"error": _UNAVAILABLE}, when=(_IS_TRANSACTIONAL,),
            source=_APPEND),
    Outcome(("fail",), _TO_CONTROLLER, "fail", {"error": _TIMED_OUT},
            source=f"{_FORWARDING}: no controller answers"),
    Outcome(("fail-after",), ("Produce", "DeleteRecords"), "fail-after", {"error": _TIMED_OUT},
            when=(_is_replicated_write, _is_answered),
            source="DelayedProduce and DelayedDeleteRecords expire"),
    Outcome(("fail-after",), ("Produce",), "fail-after", {"error": _NOT_LEADER}, when=(_is_replicated_write, _is_answered),
            source=f"{_REPLICAS}: the leader changes while the batch waits for a replica"),
    Outcome(("fail-after",), ("Produce",), "fail-after", {"error": "NOT_ENOUGH_REPLICAS_AFTER_APPEND"},
            when=(_is_replicated_write, _is_answered),
            source=f"{_REPLICAS}: a replica falls out of sync just after the high watermark has passed the batch"),
    Outcome(("fail-after",), _COORDINATOR_WRITES, "fail-after", {"error": _UNAVAILABLE}, when=(_is_answered,),
            source=f"{_APPEND} translate a timeout after the append"),
    Outcome(("fail-after",), (*_COMMITS, "EndTxn"), "fail-after", {"error": "NOT_COORDINATOR"}, when=(_is_answered,),
            source=f"{_APPEND} translate a change of leader after the append"),
    Outcome(("fail-after",), _TO_CONTROLLER, "fail-after", {"error": _TIMED_OUT}, when=(_is_answered,),
            source=f"{_FORWARDING}: the controller's answer is lost"),
    Outcome(("reset",), _OF_KAFKA, "lose-reply", {"reset_ms": 0}, when=(_is_answered,),
            source=_TCP),
    Outcome(("disconnect", "reset"), _WRITES_AND_FETCH, "before", {"event": "reset"},
            source=_IDLE),
    Outcome(("apply-late", "fail-after"), (*LATE_ERRORS,), "apply-late", {}, when=(_is_replicated_write, _is_answered),
            source="DelayedProduce expires, and the high watermark passes the write when a slow replica is fenced"),
    Outcome(("fail",), ("Produce",), "fail", {"error": "NOT_ENOUGH_REPLICAS"}, when=(_is_replicated_write,),
            source="Partition.appendRecordsToLeader"),
    Outcome(("fail",), ("Produce",), "fail", {"error": "KAFKA_STORAGE_ERROR"}, when=(_since(4),),
            source=f"{_PARTITION}: a log directory is offline"),
    Outcome(("fail",), ("Fetch",), "fail", {"error": "KAFKA_STORAGE_ERROR"}, when=(_since(6),),
            source=f"{_PARTITION}: a log directory is offline"),
    Outcome(("fail",), ("ListOffsets",), "fail", {"error": "KAFKA_STORAGE_ERROR"},
            source=f"{_PARTITION}: a log directory is offline"),
    Outcome(("fail",), ("Produce", "Fetch"), "fail", {"error": "UNKNOWN_TOPIC_OR_PARTITION"}, when=(_has_new_topic,),
            source=f"{_PARTITION}: the broker has not heard of a new topic yet"),
    Outcome(("fail",), ("Fetch", "ListOffsets"), "fail", {"error": "UNKNOWN_LEADER_EPOCH"}, when=(_has("leader epoch"),),
            source="Partition.checkCurrentLeaderEpoch: the client has newer metadata than the broker"),
    Outcome(("fail",), ("Fetch", "ListOffsets"), "fail", {"error": "FENCED_LEADER_EPOCH"}, when=(_has("leader epoch"),),
            source="Partition.checkCurrentLeaderEpoch: the broker has newer metadata than the client"),
    Outcome(("fail",), ("ListOffsets",), "fail", {"error": "OFFSET_NOT_AVAILABLE"}, when=(_since(5),),
            source="Partition.fetchOffsetForTimestamp: a new leader's high watermark lags"),
    Outcome(("fail",), _OF_TRANSACTION, "fail", {"error": "CONCURRENT_TRANSACTIONS"},
            source="TransactionCoordinator: an earlier change of the transaction is pending"),
    Outcome(("fail",), ("InitProducerId",), "fail", {"error": "CONCURRENT_TRANSACTIONS"}, when=(_IS_TRANSACTIONAL,),
            source="TransactionCoordinator: it first aborts the transaction of the last producer"),
    Outcome(("fail",), ("OffsetFetch",), "fail", {"error": "UNSTABLE_OFFSET_COMMIT"},
            when=(_has("stable offsets"), _commits_in_transactions),
            source="OffsetMetadataManager.fetchOffsets: a transaction has committed, and its marker is on its way"),
    Outcome(("fail-part", "fail"), ("Produce", "Fetch", "ListOffsets"), "fail-part", {"error": _NOT_LEADER},
            when=(_has("several partitions"),),
            source=f"{_PARTITION} runs for each partition"),
    Outcome(("fail-part", "fail"), ("OffsetCommit",), "fail-part",
            {"error": "UNKNOWN_TOPIC_OR_PARTITION"}, when=(_has("several partitions"),),
            source="KafkaApis.handleOffsetCommitRequest: the coordinator has not heard of a new partition yet"),
    Outcome(("move-leader",), _TO_LEADER, "before", {"event": "move-leader"}, when=(_has_peers,),
            source="an election of the preferred leader, or a clean stop of a broker"),
    Outcome(("move-coordinator",), _TO_COORDINATOR, "before", {"event": "move-coordinator"}, when=(_has_peers,),
            source="the same, for __consumer_offsets or __transaction_state"),
    Outcome(("move-coordinator",), ("InitProducerId",), "before", {"event": "move-coordinator"},
            when=(_has_peers, _IS_TRANSACTIONAL),
            source="the same, for __transaction_state"),
    Outcome(("twice", "fail-after"), ("Produce", *_TO_CONTROLLER), "fail-after", {"error": _TIMED_OUT, "times": 2},
            when=(_is_replicated_write, _is_answered),
            source="the replica or the controller is still slow"),
    Outcome(("twice", "fail-after"), (*_COMMITS, "EndTxn"), "fail-after", {"error": _UNAVAILABLE, "times": 2},
            when=(_is_answered,),
            source="the coordinator's replica is still slow"),
    Outcome(("twice", "fail"), _TO_LEADER, "fail", {"error": _NOT_LEADER, "times": 2},
            source="the client's metadata is still out of date"),
    Outcome(("expire-transaction",), _WRITES_AND_FETCH, "before", {"event": "expire-transaction"}, when=(_is_in_transaction,),
            source="TransactionCoordinator.abortTimedOutTransactions"),
    Outcome(("rebalance",), _WRITES_AND_FETCH, "before", {"event": "rebalance"}, when=(_is_in_group,), cost=Cost.SLOW,
            source="GroupMetadataManager.prepareRebalance: another member joins"),
    Outcome(("evict", "rebalance"), _WRITES_AND_FETCH, "before", {"event": "evict"}, when=(_is_in_group,), cost=Cost.SLOW,
            source="GroupMetadataManager.expireClassicGroupMemberHeartbeat"),
    Outcome(("kill",), _WRITES_AND_FETCH, "before", {"event": "kill"}, when=(_is_no_service,), cost=Cost.SLOW,
            source="any process can die"),
    Outcome(("isolate",), ("Produce",), "before", {"event": "isolate"}, when=(_is_acknowledged_early,), cost=Cost.SLOW,
            source="a leader serves acks=0 and acks=1 until it learns that it is fenced"),
    Outcome(("lose-reply",), KAFKA_WRITES, "lose-reply", {"reset_ms": SILENCE_MS}, when=(_is_answered,), cost=Cost.TIMEOUT,
            source="any connection can fall silent"),
)  # fmt: skip

# --- the user's service -----------------------------------------------------------------

_ALL: Final = *_OF_ETCD, *_OF_KAFKA
_ON_DATA: Final = (
    *(x for x in _OF_ETCD if x != "LeaseKeepAlive"),
    *_WRITES_AND_FETCH,
    "OffsetFetch",
    "ListOffsets",
)
"""The program itself makes them, or acts on their replies. The others only keep a session going."""
_WITH_EFFECTS: Final = *_OF_ETCD, *_WRITES_AND_FETCH
_CHANGING_COORDINATORS: Final = (
    "JoinGroup",
    "SyncGroup",
    "InitProducerId",
    "AddPartitionsToTxn",
    "AddOffsetsToTxn",
)
_KILLED: Final = "the kernel runs out of memory, or the machine fails"
_SLOW: Final = "any request can be slow"
_DEPLOYED: Final = "a deployment replaces the process"
_FROZEN: Final = "a garbage collection, swapping, or a virtual machine that migrates"

SERVICE: Final = (
    # It comes first, because after a restart the copies may race by chance, and that failure would not repeat.
    Outcome(("race",), _ON_DATA, "race", {}, when=(_has_rivals, _is_write),
            source=_SLOW),
    Outcome(("crash",), _WITH_EFFECTS, "crash", {}, when=(_is_service, _has_effect),
            source=_KILLED),
    Outcome(("crash",), _WITH_EFFECTS, "crash", {"applied": 1}, when=(_is_service, _is_write, _is_answered),
            source=_KILLED),
    Outcome(("stop",), _WITH_EFFECTS, "stop", {}, when=(_is_service, _has_effect),
            source=_DEPLOYED),
    Outcome(("stop",), _WITH_EFFECTS, "stop", {"applied": 1}, when=(_is_service, _has_effect, _is_answered),
            source=_DEPLOYED),
    # Whether such a request is applied makes no difference.
    Outcome(("crash",), _ALL, "crash", {}, when=(_is_service, _has_no_effect),
            source=_KILLED),
    Outcome(("stop",), _ALL, "stop", {}, when=(_is_service, _has_no_effect),
            source=_DEPLOYED),
    Outcome(("crash",), _CHANGING_COORDINATORS, "crash", {"applied": 1}, when=(_is_service, _is_answered),
            source=_KILLED),
    Outcome(("race",), _ON_DATA, "race", {}, when=(_has_rivals, _is_read), cost=Cost.SLOW,
            source=_SLOW),
    Outcome(("pause", "expire-lease"), _OF_ETCD, "pause", {}, when=(_is_service, _has_lease, _is_answered), cost=Cost.SLOW,
            source=_FROZEN),
    Outcome(("pause", "evict", "rebalance"), _WRITES_AND_FETCH, "pause", {}, when=(_is_service, _is_in_group, _is_answered),
            cost=Cost.SLOW,
            source=_FROZEN),
    Outcome(("pause",), _ON_DATA, "pause", {}, when=(_has_rivals, _has_no_session, _is_answered), cost=Cost.SLOW,
            source=_FROZEN),
    Outcome(("outage", "kill"), _WITH_EFFECTS, "before", {"event": "cut"}, when=(_is_service,), cost=Cost.TIMEOUT,
            source="a failover. A node that really died would also fail the requests of the test"),
)  # fmt: skip

OUTCOMES: Final[Mapping[str, tuple[Outcome, ...]]] = {"etcd": ETCD, "kafka": KAFKA}
"""Those of the servers."""
ROWS: Final = *SERVICE, *ETCD, *KAFKA
FAULTS: Final = tuple(dict.fromkeys(row.names[0] for row in ROWS))
"""The names for `without`."""
