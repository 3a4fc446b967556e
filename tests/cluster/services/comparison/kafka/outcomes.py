"""Stories that provoke the errors which `explore` injects. Each such error must have its row in that table."""

from cluster.emulator.faults.kafka_codes import KAFKA_ERRORS
from cluster.services.kafka.audit import codes_in
from tests.cluster.services.comparison.kafka import calls as c
from tests.cluster.services.comparison.kafka.client import (
    GROUP,
    NODES,
    TRANSACTION,
    field,
    has,
)
from tests.cluster.services.comparison.kafka.faults import await_in_sync, written
from tests.cluster.services.comparison.rows import assert_explored

_NOT_LEADER, _TIMED_OUT = "NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT"
_UNAVAILABLE = "COORDINATOR_NOT_AVAILABLE"
_FORWARDING_S = 120
"""Kafka's broker looks for a controller for 60 s."""


def _begin(k, label, call, verb, error):
    """Send a call. Return a function that notes its answer, and requires the error from the real Kafka."""
    assert_explored("kafka", call.kind, verb, error)
    call = call.at(call.versions[-1])
    answered = k.begin(1, call, _FORWARDING_S)

    def finish():
        k.answers.append((label, call, answer := answered()))
        if k.cluster.spec.server:
            assert set(codes_in(answer)) == {KAFKA_ERRORS[error]}, (label, call.kind, answer)

    return finish


def _provoke(k, label, call, verb, error):
    _begin(k, label, call, verb, error)()


def _await(k, label, call, node, **fields):
    """Require these values in an answer. Without that, two sides that both lack them would agree."""
    answer = k.compare(label, call, node, has(**fields))
    assert has(**fields)(answer), (label, call.kind, answer)


def _changes_of_groups(k, topic):
    """Return three groups with the offset 1, and calls that commit 2, delete the offset and delete the group."""
    groups = [k.name_at(x, GROUP) for x in ("plain", "emptied", "deleted")]
    for group in groups:
        k.wait(1, c.commit(c.Member(group), topic, 1))
    plain, emptied, deleted = groups
    commit = c.commit(c.Member(plain), topic, 2)
    return groups, (commit, c.delete_offset(emptied, topic), c.delete_group(deleted))


def _joined(first, second, name):
    """Return one call for the topics of two."""
    return first.but(**{name: first.fields[name] + second.fields[name]})


def _are_all_in_sync(answer):
    return all(len(x["isr_nodes"]) == len(NODES) for x in field(answer, "partitions"))


def _prepare_move(k, topic):
    """Return a function that takes a topic and all groups from node 1. The gateway has faults for that."""

    def inject():
        k.cluster.client.move_leader(1, topic=topic, seconds=600)
        k.cluster.client.move_coordinator(1, seconds=600)

    if not k.cluster.spec.server:
        return inject
    moves = []
    for name in topic, "__consumer_offsets":
        found = field(k.wait(1, c.metadata(name), _are_all_in_sync), "partitions")
        numbers = [x["partition_index"] for x in found if x["leader_id"] == 1]
        k.wait(1, c.reassign(name, numbers, [2, 1, 3]))
        moves.append({"topic": name, "partitions": numbers})
    elect = c.call("ElectLeaders", 1, 1, topic_partitions=moves, timeout_ms=c.WAIT_MS)
    return lambda: k.ask(1, elect)


def evicted(k):
    """A member sends no heartbeat during its session, and then commits."""
    topic, group = k.topic("evicted"), k.name_at("evicted", GROUP)
    member = c.Member(group, k.ask(1, c.join(c.Member(group), topic))["member_id"])
    answer = k.wait(1, c.join(member, topic).but(session_timeout_ms=6_000))
    member = member._replace(generation_id=answer["generation_id"])
    k.wait(1, c.sync(member))
    commit = c.commit(member, topic, 1)
    partly = _joined(commit, c.commit(member, "none", 1), "topics")
    _provoke(k, "one of two partitions", partly, "fail-part", "UNKNOWN_TOPIC_OR_PARTITION")
    k.wait(1, c.describe_group(group), has(group_state="Empty"))
    unknown = KAFKA_ERRORS["UNKNOWN_MEMBER_ID"]
    _await(k, "expired", c.commit(member, topic, 2), 1, error_code=unknown)
    k.compare_all("expired", c.heartbeat(member), c.committed(group))


def shrinking(k):
    """Writes wait for a frozen follower until they time out. Then it is fenced, and too few replicas are in sync."""
    topic = written(k, "shrinking", NODES, {"min.insync.replicas": "3"})
    # DeleteGroups is left out: behind other writes that wait, it times out without an effect.
    (*groups, _), (*changes, _) = _changes_of_groups(k, topic)
    k.cluster.node.pause(3, seconds=600)
    waiting = [_begin(k, "waiting", x, "fail-after", _UNAVAILABLE) for x in changes]
    # The batch outlasts the session. Kafka 4 then holds the high watermark, so the error is
    # not NOT_ENOUGH_REPLICAS_AFTER_APPEND.
    batch = c.produce(topic).but(timeout_ms=20_000)
    waiting.append(_begin(k, "waiting", batch, "fail-after", _TIMED_OUT))
    await_in_sync(k, topic, (1, 2))
    for finish in waiting:
        finish()
    _provoke(k, "fenced", c.produce(topic), "fail", "NOT_ENOUGH_REPLICAS")
    k.cluster.node.resume(3)
    await_in_sync(k, topic, NODES)
    _await(k, "stored", c.list_offsets(topic), 1, offset=2)
    for group, offset in zip(groups, (2, -1), strict=True):
        _await(k, "stored", c.committed(group, topic), 1, committed_offset=offset)


def replaced(k):
    """Node 1 is replaced as leader and coordinator while a batch and a commit wait for a frozen follower.

    It must follow `shrinking`, after which node 3 is not the controller. A frozen controller would delay the move.
    """
    group = k.name_at("replaced", GROUP)
    moved, kept = written(k, "moved", NODES), written(k, "kept", [1, 2])
    epoch, move = field(k.ask(1, c.metadata(moved)), "leader_epoch"), _prepare_move(k, moved)
    k.cluster.node.pause(3, seconds=600)
    waiting = (
        _begin(k, "waiting", c.produce(moved), "fail-after", _NOT_LEADER),
        _begin(k, "waiting", c.commit(c.Member(group), moved, 1), "fail-after", "NOT_COORDINATOR"),
    )
    # When this batch has timed out, node 2 has the other two writes.
    _provoke(k, "behind it", c.produce(moved).but(timeout_ms=1_000), "fail-after", _TIMED_OUT)
    move()
    for finish in waiting:
        finish()
    k.cluster.node.resume(3)
    _await(k, "stored", c.list_offsets(moved), 2, offset=3)
    successor = k.coordinator(group, GROUP, other_than=1)
    _await(k, "stored", c.committed(group, moved), successor, committed_offset=1)
    k.compare_all("former coordinator", c.committed(group), c.describe_group(group))
    k.compare("former leader", c.describe_producers(moved))  # every replica answers this
    for call in (
        c.produce(moved),
        c.fetch(moved).at(10),
        c.list_offsets(moved),
        c.epoch_end(moved, epoch),
        c.delete_records(moved, 0),
    ):
        _provoke(k, "former leader", call, "fail", _NOT_LEADER)
    for call in (
        _joined(c.produce(moved), c.produce(kept), "topic_data"),
        _joined(c.fetch(moved), c.fetch(kept), "topics").at(10),
        _joined(c.list_offsets(moved), c.list_offsets(kept), "topics"),
    ):
        _provoke(k, "one of two partitions", call, "fail-part", _NOT_LEADER)


def no_quorum(k):
    """Both followers are frozen. No controller can fence them, so all writes of node 1 time out."""
    topic = written(k, "stuck", NODES)
    (group, *_), changes = _changes_of_groups(k, topic)
    stager = k.producer(k.name_at("stager", TRANSACTION))
    k.wait(1, c.add_offsets(stager, group))
    # Kafka's coordinator waits for its replicas as long as the transaction may last.
    brief = {"transaction_timeout_ms": 20_000}
    names = [k.name_at(f"stuck{n}", TRANSACTION) for n in range(4)]
    ender, adder, joiner, renewer = (k.producer(x, **brief) for x in names)
    k.wait(1, c.add_partitions(ender, topic))
    k.cluster.node.pause(2, seconds=600)
    k.cluster.node.pause(3, seconds=600)
    of_coordinator = (
        *changes,
        c.stage(stager, c.Member(group), topic, 2),
        c.end(ender),
        c.add_partitions(adder, topic),
        c.add_offsets(joiner, group),
        c.init(renewer).but(**brief),
    )
    waiting = [_begin(k, "frozen", x, "fail", _UNAVAILABLE) for x in of_coordinator]
    waiting += [
        _begin(k, "frozen", c.delete_records(topic, 1), "fail-after", _TIMED_OUT),
        _begin(k, "frozen", c.create("new", [1]), "fail", _TIMED_OUT),
    ]
    for finish in waiting:
        finish()
    k.cluster.node.resume(2)
    k.cluster.node.resume(3)
