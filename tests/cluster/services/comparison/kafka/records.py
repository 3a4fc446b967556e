"""Stories about topics and records in a healthy cluster."""

import struct
import time
import uuid

from cluster.services.kafka.configs import CONFIGS
from tests.cluster.services.comparison.kafka import calls as c
from tests.cluster.services.comparison.kafka.client import GROUP, TRANSACTION, field, has, succeeds
from tests.cluster.services.kafka.batches import plain
from wal.checksum import crc32c

NO_ID = uuid.UUID(int=77)
_OF_BROKER = (
    "auto.create.topics.enable auto.leader.rebalance.enable delete.topic.enable fetch.max.bytes log.cleaner.enable"
    " group.max.session.timeout.ms group.min.session.timeout.ms log.retention.check.interval.ms log.retention.hours"
    " log.retention.minutes log.roll.hours log.roll.jitter.hours offset.metadata.max.bytes socket.request.max.bytes"
    " transaction.max.timeout.ms"
)


def topics(k):
    k.coordinator("any", GROUP)  # Kafka creates its internal topic
    taken = k.topic("top.ics")
    for name in taken, "top_ics", "", ".", "a b", "x" * 250:
        k.compare_all(
            f"name {name[:9]!r}",
            c.create(name),
            c.metadata(name),
            c.grow(name, 1),
            c.describe_configs(name, "flush.ms"),
            c.edit(name, "flush.ms", "x"),
        )
    twice = c.create("twice")
    by_id = c.delete_topics().at(6)
    for label, call in {
        "no partitions": c.create("new", num_partitions=0),
        "no replicas": c.create("new", replication_factor=0),
        "too many replicas": c.create("new", replication_factor=4),
        "unknown broker": c.create("new", [1, 9]),
        "a broker twice": c.create("new", [1, 1]),
        "count and assignment": c.create("new", [1], num_partitions=1),
        "a gap": c.create("new", assignments=[{"partition_index": 1, "broker_ids": [1]}]),
        "created twice": twice.but(topics=twice.fields["topics"] * 2),
        "only validated": c.create("new").but(validate_only=True),
        "not created": c.metadata("new"),
        "unknown id": c.metadata(None, NO_ID).at(12),
        "too few assignments": c.grow(taken, 3, [1, 2, 3]),
        "too few replicas": c.grow(taken, 2, [1]),
        "grown": c.grow(taken, 2, [2, 3, 1]),
        "unknown name": c.delete_topics("new"),
        "deleted twice": c.delete_topics("new", "new"),
        "deleted by an unknown id": by_id.but(topics=[{"name": None, "topic_id": NO_ID}]),
        "name and id": by_id.but(topics=[{"name": taken, "topic_id": NO_ID}]),
        "neither name nor id": by_id.but(topics=[{"name": None, "topic_id": None}]),
        "brokers": c.call("DescribeCluster", 0, 1),
        "controllers": c.call("DescribeCluster", 1, 1, endpoint_type=2),
        "unknown endpoints": c.call("DescribeCluster", 1, 1, endpoint_type=9),
        "created on demand": c.metadata("on-demand").but(allow_auto_topic_creation=True),
        "metadata log": c.create("__cluster_metadata"),
        "metadata log on demand": c.metadata("__cluster_metadata").but(
            allow_auto_topic_creation=True
        ),
        "internal topic": c.produce("__consumer_offsets"),
    }.items():
        k.compare(label, call)
    k.compare("deleted", c.delete_topics(taken))
    k.compare("after deletion", c.metadata(taken), until=lambda x: not field(x, "partitions"))
    k.compare("after deletion", c.produce(taken), until=has(error_code=3))


def configs(k):
    topic = k.topic("configs")
    for name in [*CONFIGS, "no.such"]:
        k.compare(name, c.describe_configs(topic, name))
        for value in "-1", "0", "1000", "true":
            k.compare(f"{name}={value}", c.edit(topic, name, value).but(validate_only=True))
    for label, name, value in (
        ("null", "flush.ms", None),
        ("unknown", "no.such", "1"),
        ("wrong", "cleanup.policy", "x"),
    ):
        k.compare_all(
            label,
            c.create("new", configs={name: value}),
            c.alter(topic, name, value),
            c.edit(topic, name, value),
        )
    k.compare("append to a number", c.edit(topic, "flush.ms", "1", 2))
    k.compare("append", c.edit(topic, "cleanup.policy", "compact", 2))
    k.compare("append", c.describe_configs(topic, "cleanup.policy"), until=has(config_source=1))
    k.compare_all(
        "unknown topic", c.alter("none", "flush.ms", "1"), c.edit("none", "flush.ms", "1")
    )
    for broker in "1", "2", "x":
        k.compare(f"broker {broker}", c.describe_configs(broker, "node.id", kind=c.BROKER))
    for name in _OF_BROKER.split():
        k.compare(name, c.describe_configs("1", name, kind=c.BROKER))
    k.wait(1, c.create("defaults", [1]))
    found = field(k.wait(1, c.describe_configs("defaults")), "configs")
    assert {x["name"]: x["value"] for x in found} == {x: y.default for x, y in CONFIGS.items()}
    brief = {"cleanup.policy": "compact", "delete.retention.ms": "1000"}
    k.compare("brief tombstones", c.create("brief", configs=brief))


def _patched(at, layout, value):
    """Return a batch with another value in its header, and a right checksum."""
    found = bytearray(c.batch(b"a", b"b"))
    struct.pack_into(layout, found, at, value)
    struct.pack_into(">I", found, 17, crc32c(bytes(found[21:])))
    return bytes(found)


def bad_batches(k):
    topic, good = k.topic("bad"), c.batch(b"v")
    for label, records in {
        "no bytes": b"",
        "half a batch": good[:-3],
        "two batches": good * 2,
        "wrong checksum": good[:-1] + b"?",
        "old format": plain(magic=1),
        "too large": c.batch(bytes(1 << 20)),
        "wrong last offset": _patched(23, ">i", 5),
        "wrong count": _patched(57, ">i", 3),
        "control batch": _patched(21, ">h", 0x20),
        "no sequence": c.batch(b"v", by=c.Producer(None, 5, 0)),
        "no transactional id": c.batch(b"v", by=c.Producer("x", 5, 0), sequence=0),
        "base offset": _patched(0, ">q", 5),
        "append time": _patched(21, ">h", 0x08),
    }.items():
        k.compare(label, c.produce_bytes(topic, records))
    k.compare("acks=2", c.produce(topic).but(acks=2))
    k.compare("zstd too early", c.produce(topic, bytes(500), codec=4).at(6))
    k.compare("unknown partition", c.produce_bytes(topic, good, 7))
    k.compare("time in microseconds", c.produce(topic, time_ms=c.TIME_MS * 1000))
    k.compare("version of Kafka 0.10", c.produce_bytes(topic, plain(magic=1)).at(2))
    compacted = k.topic("compacted", configs={"cleanup.policy": "compact"})
    k.compare_all("compacted", c.produce(compacted, key=None), c.delete_records(compacted, 0))
    recent = k.topic("recent", configs={"message.timestamp.before.max.ms": "1000"})
    k.compare("too old", c.produce(recent))
    k.compare(
        "more in sync than exist", c.produce(k.topic("few", [1], {"min.insync.replicas": "2"}))
    )


def reads(k):
    topic = k.topic("reads", [1, 2])
    k.compare_all("empty", c.fetch(topic), c.list_offsets(topic), c.describe_producers(topic))
    k.compare("first", c.produce(topic, b"a", None, b""))
    for label, name, node in (
        ("follower", topic, 2),
        ("no replica", topic, 3),
        ("unknown", "none", 1),
        ("invalid", "a b", 1),
    ):
        k.compare_all(
            label,
            c.produce(name),
            c.fetch(name).at(10),
            c.list_offsets(name),
            c.epoch_end(name, 0),
            c.delete_records(name, 0),
            c.describe_producers(name),
            node=node,
        )
    found = k.ask(1, c.metadata(topic))
    epoch = field(found, "leader_epoch")
    for label, given in ("this epoch", epoch), ("later epoch", epoch + 50):
        part = {"current_leader_epoch": given}
        k.compare_all(
            label,
            c.fetch(topic, **part),
            c.list_offsets(topic, **part),
            c.epoch_end(topic, epoch, **part),
        )
    k.compare("unknown epoch", c.epoch_end(topic, epoch + 50))
    k.compare("by id", c.fetch(topic, topic_id=field(found, "topic_id")))
    k.compare("unknown id", c.fetch(topic, topic_id=NO_ID))
    k.compare("unknown session", c.fetch(topic).but(session_id=5, session_epoch=1))
    k.compare("small limit", c.fetch(topic, partition_max_bytes=1))
    k.compare(
        "from a follower",
        c.fetch(topic).at(11),
        2,
        lambda x: not succeeds(x) or field(x, "records"),
    )
    for time_ms in range(-6, 1):
        k.compare(f"time {time_ms}", c.list_offsets(topic, time_ms))
    for offset in -2, 3, 4:
        k.compare_all(f"offset {offset}", c.fetch(topic, offset), c.delete_records(topic, offset))
    k.compare_all(
        "trimmed", c.fetch(topic, 2), c.list_offsets(topic, -2), c.delete_records(topic, 1)
    )


def timestamps(k):
    limited = {"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "1000"}
    topic = k.topic("stamped", configs=limited)
    for codec in 0, 1:
        k.compare("LogAppendTime", c.produce(topic, b"a", b"b", codec=codec))
    k.compare_all("stamped", c.fetch(topic), c.list_offsets(topic, c.TIME_MS + 5_000))
    topic, holder = k.topic("marked"), k.producer(k.name_at("marked", TRANSACTION))
    for sequence, outcome in enumerate(("commit", "abort")):
        k.wait(1, c.add_partitions(holder, topic))
        k.wait(1, c.produce(topic, by=holder, sequence=sequence))
        k.end(outcome, holder, outcome)
        k.wait(1, c.list_offsets(topic), has(offset=2 * sequence + 2))
        for time_ms in c.TIME_MS, c.TIME_MS + 1, -3, 2 * c.TIME_MS:
            k.compare(f"{outcome} marker, time {time_ms}", c.list_offsets(topic, time_ms))


def retention(k):
    """When `old` has lost its record, the one in `ahead` has been stored for longer than its retention."""
    ahead = k.topic("ahead", configs={"retention.ms": "1"})
    k.wait(1, c.produce(ahead, time_ms=time.time_ns() // 1_000_000 + 1_800_000))
    old = k.topic("old", configs={"retention.ms": "1000000"})
    k.wait(1, c.produce(old))
    k.ask(1, c.list_offsets(old, -2), has(offset=1))
    for topic in old, ahead:
        k.compare(topic, c.list_offsets(topic, -2))


def random_records(k):
    """Idempotent producers repeat and skip batches, and change their epochs."""
    topic, draw = k.topic("random"), k.draw
    k.compare(
        "unknown producer in an empty log",
        c.produce(k.topic("unused"), by=k.producer(), sequence=4),
    )
    k.compare("first", c.produce(topic))
    writers = [(k.producer().shifted(1), 0) for _ in range(3)]
    for step in range(60):
        writer, sequence = writers[index := draw.randrange(3)]
        epochs, skip = draw.choice(
            [(0, 0)] * 6 + [(0, -2), (0, -12), (0, 2), (-1, 0), (1, 2), (1, -999)]
        )
        writer = writer._replace(producer_epoch=max(0, writer.producer_epoch + epochs))
        sequence = max(0, sequence + skip)
        call = c.produce(
            topic,
            b"%d" % step * 99,
            b"",
            by=writer,
            sequence=sequence,
            codec=draw.randrange(5),
            time_ms=c.TIME_MS + draw.randrange(99),
        )
        if succeeds(k.compare(f"step {step}", call)):
            writers[index] = max(writers[index], (writer, sequence + 2))
        read = draw.choice(
            [
                c.fetch(topic, draw.randrange(2 * step + 2)),
                c.list_offsets(topic, c.TIME_MS + draw.randrange(110)),
                c.list_offsets(topic, -3),
            ]
        )
        k.compare(f"step {step}", read)
