"""Stories in which node 3 fails. A failure is *pending* while the broker still has its session of 9 s."""

from kafka.record.memory_records import MemoryRecords

from tests.cluster.services.comparison.kafka import calls as c
from tests.cluster.services.comparison.kafka.client import (
    GROUP,
    NODES,
    TRANSACTION,
    field,
    has,
    succeeds,
)
from tests.cluster.services.comparison.kafka.coordinators import visible


def written(k, name, replicas, configs=None):
    k.wait(replicas[0], c.produce(k.topic(name, replicas, configs), b"before"))
    return name


def await_in_sync(k, topic, nodes):
    for node in nodes:
        k.wait(node, c.metadata(topic), lambda x: set(field(x, "isr_nodes") or ()) == set(nodes))


def _probe(k, label, topic, node=1, timeout_ms=c.WAIT_MS):
    k.compare(f"{label}, acks=1", c.produce(topic, b"one").but(acks=1), node)
    k.compare(f"{label}, acks=all", c.produce(topic, b"all").but(timeout_ms=timeout_ms), node)
    k.compare_all(label, c.fetch(topic).at(10), c.list_offsets(topic), c.metadata(topic), node=node)


def slow(k):
    """Replication takes longer than a client needs for its next request."""
    topic, holder = written(k, "slow", NODES), k.producer(k.name_at("slow", TRANSACTION))
    k.compare_all("open", c.add_partitions(holder, topic), c.produce(topic, by=holder, sequence=0))
    k.cluster.net.delay("all", by="100ms", seconds=600)
    k.compare_all("commit", c.end(holder), c.list_offsets(topic).but(isolation_level=1))
    k.compare("next transaction", c.add_partitions(holder, topic), until=bool)
    k.wait(1, c.list_offsets(topic), has(offset=3))
    k.compare("acks=1", c.produce(topic, b"a", b"b").but(acks=1))
    k.compare(
        "acknowledged offset",
        c.fetch(topic, 4).but(min_bytes=1, max_wait_ms=c.WAIT_MS),
        until=lambda x: not succeeds(x) or field(x, "records"),
    )
    k.cluster.net.heal("all")


def offline(k):
    """A leader and coordinator is killed during a transaction, and restarts."""
    alone, led = written(k, "alone", [3]), written(k, "led", [3, 1, 2])
    pair = written(k, "pair", [1, 3])
    demanding = written(k, "demanding", NODES, {"min.insync.replicas": "3"})
    group, name = k.name_at("offline", GROUP, 3), k.name_at("offline", TRANSACTION, 3)
    member, holder = k.join("before", c.Member(group), led, 3), k.producer(name, 3)
    write = c.produce(led, by=holder, sequence=0)
    k.compare_all(
        "before",
        c.sync(member),
        c.add_partitions(holder, led),
        write,
        c.add_offsets(holder, group),
        c.stage(holder, member, led, 1),
        node=3,
    )
    epoch = field(k.ask(3, c.metadata(led)), "leader_epoch")
    k.cluster.node.kill(3)
    k.compare_all(
        "pending", c.metadata(alone), c.produce(led).at(9), c.heartbeat(member), c.end(holder)
    )
    await_in_sync(k, led, (1, 2))
    k.wait(1, c.list_offsets(led))
    _probe(k, "no replica", alone)
    _probe(k, "too few in sync", demanding)
    k.compare("one of two replicas", c.produce(pair).but(timeout_ms=3_000))
    k.compare_all(
        "new leader",
        write,
        c.metadata(led),
        c.epoch_end(led, epoch),
        c.fetch(led, current_leader_epoch=epoch),
        c.call("DescribeCluster", 0, 1),
    )
    k.compare("three replicas", c.create("three", replication_factor=3))
    k.compare("only a dead replica", c.create("dead", [3]))
    of_group, of_name = (
        k.coordinator(group, GROUP, other_than=3),
        k.coordinator(name, TRANSACTION, other_than=3),
    )
    k.wait(of_group, c.committed(group))
    k.compare_all(
        "new coordinator",
        c.heartbeat(member),
        c.describe_group(group),
        visible(led, group)[-1],
        node=of_group,
    )
    k.compare("new coordinator", c.describe_transaction(name), of_name, succeeds)
    k.end("new coordinator", holder, node=of_name)
    k.compare("committed", c.committed(group), of_group)
    k.cluster.node.start(3)
    for topic in led, demanding:
        await_in_sync(k, topic, NODES)
    for topic, node in (alone, 3), (led, 1), (demanding, 1):
        k.wait(node, c.list_offsets(topic))
        _probe(k, f"restarted, {topic}", topic, node)
    k.compare_all("former roles", c.produce(led), c.heartbeat(member), c.end(holder), node=3)
    k.wait(1, c.create("late", [3, 1, 2]))
    k.compare("new topic", c.metadata("late"), until=succeeds)


def lagging(k):
    """A follower is frozen: first while it counts as in sync, and then beyond its session."""
    topic, group = written(k, "lagging", NODES), k.name_at("lagging", GROUP)
    k.cluster.node.pause(3, seconds=600)
    k.compare("at once", c.produce(topic).but(timeout_ms=1_500))
    _probe(k, "pending", topic, timeout_ms=1_000)
    k.compare("beyond the end", c.fetch(topic, 5))
    await_in_sync(k, topic, (1, 2))
    _probe(k, "fenced", topic)
    k.compare("fenced", c.commit(c.Member(group), topic, 1), until=succeeds)
    k.cluster.node.resume(3)
    await_in_sync(k, topic, NODES)
    _probe(k, "back", topic)


def short_cut(k):
    """Two producers write to a leader that is cut off, and that returns within its session."""
    topic, second = written(k, "short", [3, 1, 2]), k.producer()
    k.cluster.net.isolate(3, seconds=600)
    acknowledged = set()
    for step in range(2):
        k.compare(
            f"acks=all {step}",
            c.produce(topic, b"all", by=second, sequence=step).but(timeout_ms=1_000),
            3,
        )
        answer = k.compare(f"acks=1 {step}", c.produce(topic, b"%d" % step).but(acks=1), 3)
        acknowledged.add((field(answer, "base_offset"), b"%d" % step))
    k.compare("acknowledged offset", c.fetch(topic, field(answer, "base_offset")), 3)
    k.cluster.net.heal("all")
    for step in range(2):
        k.compare(f"retry {step}", c.produce(topic, b"all", by=second, sequence=step), 3)
    _probe(k, "healed", topic, 3)
    batches = MemoryRecords(bytes(field(k.ask(3, c.fetch(topic)), "records")))
    assert acknowledged <= {(x.offset, x.value) for batch in batches for x in batch}


def long_cut(k):
    """A leader is cut off beyond its session, and loses what it has acknowledged."""
    topic = written(k, "long", [3, 1, 2])
    k.cluster.net.isolate(3, seconds=600)
    _probe(k, "pending", topic, 3, 1_000)
    await_in_sync(k, topic, (1, 2))
    k.wait(1, c.list_offsets(topic))
    _probe(k, "deposed", topic, 3, 1_000)
    _probe(k, "successor", topic)
    k.cluster.net.heal("all")
    await_in_sync(k, topic, NODES)
    _probe(k, "former leader", topic, 3)
    _probe(k, "healed", topic)


def power_cut(k):
    """The only replica of a partition loses its power just after it has acknowledged a record."""
    topic = written(k, "unsynced", [3])
    k.compare("before", c.list_offsets(topic), 3)
    k.cluster.disk.powercut(3, seconds=1)
    k.compare("restarted", c.list_offsets(topic), 3, succeeds)
