"""Kafka's episodes, and the differences that stay."""

from contextlib import closing

from cluster.emulator.faults.kafka_codes import ERRORS_OF, KAFKA_ERRORS
from cluster.services.kafka.audit import codes_in
from scripts._servers import KAFKA_VERSION
from tests.cluster.services.comparison.frame import Episode, Known, System
from tests.cluster.services.comparison.kafka import coordinators, faults, outcomes, records
from tests.cluster.services.comparison.kafka.answers import reduced
from tests.cluster.services.comparison.kafka.client import Client, field
from tests.support.pinned import kafka_home


def _episode(*stories, **settings):
    """The stories share a cluster. Each error of either side must be in the table of errors."""

    def play(cluster, draw):
        for story in stories:
            with closing(Client(cluster, draw.getrandbits(32))) as client:
                story(client)
            for label, call, answer in client.answers:
                listed = {0, *(KAFKA_ERRORS[x] for x in ERRORS_OF[call.kind])}
                assert listed >= set(codes_in(answer)), f"not in ERRORS_OF: {label}, {answer}"
                name = f"{story.__name__}: {label}: {call.kind} v{call.versions[0]}"
                yield name, reduced(answer, field(call.fields, "fetch_offset"))

    return Episode(play, **settings)


_FREQUENT_CHECKS = {"log.initial.task.delay.ms": 0, "log.retention.check.interval.ms": 500}
_SEQUENCER_AT_1 = {"preferred_leader": 1}
"""Otherwise the sequencer may run on the frozen node, and then a batch that times out is absent."""
EPISODES = {
    "healthy": _episode(
        records.topics,
        records.configs,
        records.bad_batches,
        records.reads,
        records.timestamps,
        records.random_records,
        coordinators.offsets,
        coordinators.tabs,
        coordinators.old_versions,
        coordinators.groups,
        coordinators.transactions,
        coordinators.random_transactions,
    ),
    "retention": _episode(records.retention, real_settings={"properties": _FREQUENT_CHECKS}),
    "offline": _episode(coordinators.late, coordinators.expired, faults.offline),
    "lagging": _episode(faults.slow, faults.lagging),
    "short-cut": _episode(faults.short_cut),
    "long-cut": _episode(faults.long_cut),
    "explored": _episode(
        outcomes.evicted, outcomes.shrinking, outcomes.replaced, port_settings=_SEQUENCER_AT_1
    ),
    "no-quorum": _episode(outcomes.no_quorum, port_settings=_SEQUENCER_AT_1),
    "power-cut": _episode(faults.power_cut, settings={"power_loss": True}),
}

_OK, _NOT_LEADER = "error_code': 0", "NOT_LEADER_OR_FOLLOWER"


def _other(*row):
    return Known(*row, passes_wrongly=False)


KNOWN = [
    Known(
        "A leader that is cut off answers Fetch and ListOffsets with a retriable error, so consumers soon find its"
        " successor. Kafka's leader serves its old records, and a consumer can wait there for minutes. In raftdeck, only"
        " a node with a majority behind it knows where a partition ends.",
        "(_cut: (pending|deposed|acknowledged offset)): (Fetch|ListOffsets)",
        "",
        _NOT_LEADER,
    ),
    Known(
        "A partition with one replica loses nothing in a power cut. Kafka loses the records that it has not synced."
        " raftdeck's log gives a record to consumers only after its sync, and cannot take an offset back.",
        "power_cut: restarted: ListOffsets",
        "'offset': 0",
        "'offset': 1",
    ),
    Known(
        "A batch that timed out during a fault may be absent afterwards. Kafka stores it if the leader stays, so a"
        " program that sends it again without idempotence gets a duplicate there. raftdeck's leader needs a majority to"
        " keep its partition, and the next leader keeps only the batches that it finds.",
        r"(short_cut: (acks=1|retry|healed)|long_cut: deposed|lagging: (pending|fenced|back))[^:]*: (Produce|Fetch|ListOffsets)",
        r"offset': \d",
        r"offset': \d",
    ),
    Known(
        "A group can commit or delete offsets while one follower is frozen. Kafka waits for that follower, and can"
        " answer COORDINATOR_NOT_AVAILABLE or NOT_COORDINATOR although the change is stored. raftdeck's coordinator"
        " needs only a majority. To test your program's reaction, inject these errors with `client fail-after`.",
        "(shrinking|replaced): waiting: (OffsetCommit|OffsetDelete)",
        "COORDINATOR",
        _OK,
    ),
    _other(
        "needs a majority of its replicas",
        "one of two replicas",
        _OK,
        "NOT_ENOUGH_REPLICAS|TIMED_OUT",
    ),
    _other(
        "gives a retriable error where Kafka would still serve a read or let `acks=all` time out",
        "(_cut|lagging): (pending: [FL]|acknowledged offset|at once|(pending, )?acks=all)",
        "",
        f"{_NOT_LEADER}|NOT_ENOUGH_REPLICAS",
    ),
    _other(
        "the values that raftdeck cannot honour",
        "unclean.leader.election.enable=true|max.decompressed.message.bytes=1000|brief tombstones",
        _OK,
        "INVALID_CONFIG",
    ),
    _other("Followers serve no Fetch", "from a follower", _OK, _NOT_LEADER),
    _other("the later commit wins", "overlapping transactions", "offset': 30", "offset': 20"),
    _other(
        "There are no internal topics",
        "internal topic|DescribeTransactions",
        "__consumer_offsets",
        "UNKNOWN_TOPIC|Ongoing",
    ),
    _other("A group needs a name", "no name: OffsetCommit", _OK, "INVALID_GROUP_ID"),
    _other("disappears with its last offset", "last offset deleted", "Empty", "Dead"),
    _other("keeps its generation when the last member leaves", "after empty", "_id': 4", "_id': 3"),
    _other(
        "A plain batch inside a transaction",
        "plain batch in",
        "INVALID_TXN_STATE",
        "INVALID_PRODUCER_EPOCH",
    ),
    _other(
        "another source for the default of `min.insync.replicas`",
        "min.insync.replicas: Describe",
        "source': 3",
        "source': 5",
    ),
]

SYSTEM = System("kafka", KAFKA_VERSION, kafka_home, EPISODES, KNOWN)
