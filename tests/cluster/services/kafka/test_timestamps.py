"""What the times in records mean for retention and ListOffsets, and who sets them."""

import time
from contextlib import closing

import pytest
from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from raftdeck import Admin, LocalCluster, Record

from cluster.emulator.spec import load_spec
from cluster.services.backup.save import save
from cluster.services.kafka import configs
from cluster.services.sql.catalog import View
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view, create_view
from tests.cluster.services.backup.restored import ask, started
from tests.releases.history import unpack
from tests.support.dlog import WAIT_S, launched, read, write

pytestmark = [pytest.mark.process, pytest.mark.long(10, core=True)]


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, 1, kafka=True, kafka_port=0, realistic=False) as both:
        yield both


def now_ms():
    return time.time_ns() // 1_000_000


def create(servers, name, config):
    client = AdminClient({"bootstrap.servers": servers})
    client.create_topics([NewTopic(name, 1, config=config)])[name].result(WAIT_S)


def send(servers, name, time_ms):
    """Return the timestamp in the delivery report."""
    producer, reports = Producer({"bootstrap.servers": servers}), []
    producer.produce(name, b"2", timestamp=time_ms, on_delivery=lambda *x: reports.append(x))
    producer.flush(WAIT_S)
    ((error, message),) = reports
    assert error is None
    return message.timestamp()


def consumer_of(servers):
    return closing(Consumer({"bootstrap.servers": servers, "group.id": "reader"}))


def test_a_topic_counts_from_the_timestamps_and_a_log_from_the_arrival(shared, admin, servers):
    day_ms = 86_400_000
    admin.create("native", retain_s=99)
    for name, kept_ms in ("ahead", "1"), ("old", "99000"), ("last", "1"):
        create(servers, name, {"retention.ms": kept_ms})
    for name, shift_ms in ("native", -day_ms), ("ahead", 1_800_000), ("old", -day_ms), ("old", 0):
        send(servers, name, now_ms() + shift_ms)
    send(servers, "last", now_ms())
    shared[0].wait_for(lambda _: all(admin.offsets(x)[0].start for x in ("old", "last")), WAIT_S)
    found = [admin.offsets(x)[0] for x in ("native", "ahead", "old")]
    assert found == [range(1), range(1), range(1, 2)]


def test_dlog_alter_counts_from_the_arrival_even_with_the_same_time(admin, servers):
    create(servers, "altered", {})
    assert admin.alter("altered", retain_bytes=1 << 30).is_dated
    assert not admin.alter("altered", retain_s=604_800).is_dated


@pytest.mark.parametrize("reader", ["archive", "window", "query"])
def test_an_archive_or_a_view_clears_only_the_default_retention(admin, servers, reader):
    default, chosen, altered = names = [f"{reader}_{x}" for x in ("default", "chosen", "altered")]
    create(servers, default, {})
    create(servers, chosen, {"retention.ms": "604800000"})
    create(servers, altered, {})
    admin.alter(altered, retain_s=604_800)
    for name in names:
        if reader == "archive":
            archive(admin, name)
        elif reader == "window":
            create_view(admin, View(f"{name}_view", "tumble", (name,), 1_000))
        else:
            create_sql_view(admin, f"{name}_view", f"SELECT count(*) AS n FROM {name}")
    found = [(x.retain_s, x.is_dated) for x in map(admin.log, names)]
    assert found == [(0, False), (604_800, True), (604_800, False)]
    assert configs.value(admin.log(default), "retention.ms") == "-1"
    assert configs.configured(admin.log(default), {"flush.ms": "1"}).retain_s == 0


def test_a_restore_clears_only_the_default_retention(shared, servers, tmp_path):
    create(servers, "saved", {})
    create(servers, "limited", {"retention.ms": "604800000"})
    send(servers, "saved", now_ms())
    save(shared[0], tmp_path / "backup", WAIT_S)
    told = ask(
        "snapshot", "restore", tmp_path / "backup", "--data", tmp_path / "new", "--name", "restored"
    )
    named = [x.get("log") for x in told["not_kept"] if "default retention" in x["text"]]
    assert ("saved" in named, "limited" in named) == (True, False)
    with started(tmp_path / "new") as (_, admin):
        assert [admin.log(x).retain_s for x in ("saved", "limited")] == [0, 604_800]
        assert read(admin, "saved") == [2]


def test_the_records_and_configs_of_an_earlier_release_stay(tmp_path):
    spec = load_spec(unpack("965030e6-topics", tmp_path) / "topics")
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
        cluster.wait_ready(WAIT_S)
        kept = "forty-years", "default", "odd"
        admin.offsets("forty-years")  # its sequencer has begun
        cluster.wait_for(lambda _: admin.offsets("half-a-minute")[0] == range(1, 1), WAIT_S)
        assert admin.log("forty-years").is_dated
        for name in kept:
            own = configs.own(admin.log(name)) | {"flush.ms": "1"}
            changed = admin.update(name, lambda log, own=own: configs.configured(log, own))
            assert configs.own(changed) == own
        assert configs.value(admin.log("default"), "retention.ms") == "-1"
        admin.create("later", retain_s=1)
        write(admin, [Record(b"1")], "later")
        cluster.wait_for(lambda _: admin.offsets("later")[0].start, WAIT_S)
        assert [read(admin, name) for name in kept] == [[1]] * 3


def test_log_append_time_replaces_the_time_of_the_producer(servers):
    limit = {"message.timestamp.before.max.ms": "1000"}
    create(servers, "stamped", {"message.timestamp.type": "LogAppendTime"} | limit)
    began_ms = now_ms()
    kind, time_ms = send(servers, "stamped", 5)
    assert kind == TIMESTAMP_LOG_APPEND_TIME
    assert began_ms <= time_ms <= now_ms()
    with consumer_of(servers) as consumer:
        consumer.assign([TopicPartition("stamped", 0, 0)])
        assert consumer.poll(WAIT_S).timestamp() == (kind, time_ms)


def test_a_search_by_time_finds_a_commit_marker(servers):
    create(servers, "marked", {})
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "marker"})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    producer.produce("marked", b"1", timestamp=(old_ms := now_ms() - 60_000))
    producer.commit_transaction(WAIT_S)
    with consumer_of(servers) as consumer:

        def offset_at(time_ms):
            wanted = [TopicPartition("marked", 0, time_ms)]
            return consumer.offsets_for_times(wanted, WAIT_S)[0].offset

        assert [offset_at(x) for x in (old_ms, old_ms + 1, now_ms() + 1_000)] == [0, 1, -1]
