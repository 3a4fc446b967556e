"""The configs of Kafka's topics, and the settings of a log that follow from them."""

import pytest
from msgspec.structs import replace

from cluster.client.dlog import changes
from cluster.client.dlog.errors import LogError
from cluster.services.kafka import configs
from cluster.services.kafka.configs import configured
from cluster.services.kafka.wire import CodeError
from node.dlog.catalog import HASHES, Catalog, LogSpec, Segments
from node.dlog.quorums import Replication


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("retention.ms", "-2"),
        ("retention.ms", "1.5"),
        ("retention.ms", "1_000"),
        ("retention.ms", ""),
        ("retention.ms", str(1 << 63)),
        ("segment.bytes", str(1 << 31)),
        ("segment.bytes", "1048575"),
        ("remote.storage.enable", "true"),
        ("compression.gzip.level", "0"),
        ("unclean.leader.election.enable", "TRUE"),
        ("max.decompressed.message.bytes", "1000"),
        ("min.insync.replicas", "0"),
        ("min.cleanable.dirty.ratio", "nan"),
        ("min.cleanable.dirty.ratio", "1.1"),
        ("cleanup.policy", "compact,keep"),
        ("compression.type", "brotli"),
        ("preallocate", "yes"),
        ("leader.replication.throttled.replicas", "1"),
    ],
)
def test_a_bad_value_is_refused(name, text):
    with pytest.raises(CodeError, match=f"for configuration {name}"):
        configured(LogSpec("log"), {name: text})


def test_every_default_is_a_valid_value_and_changes_nothing():
    defaults = {name: config.default for name, config in configs.CONFIGS.items()}
    log = configured(configs.new_log("log"), defaults)
    assert configs.own(log) == defaults
    assert replace(log, configs=(), segments=None) == configs.new_log("log")


@pytest.mark.parametrize("name", ["mine", "message.format.version"])
def test_an_unknown_config_is_refused(name):
    with pytest.raises(CodeError, match=f"Unknown topic config name: {name}"):
        configured(LogSpec("log"), {name: "1"})


def test_tombstones_cannot_have_a_short_life():
    brief = {"delete.retention.ms": "100"}
    for log in LogSpec("log", compact=True), configured(LogSpec("log"), brief):
        with pytest.raises(CodeError, match="never removes tombstones"):
            configured(log, brief | {"cleanup.policy": "compact"})


@pytest.mark.parametrize(
    "given",
    [
        {"cleanup.policy": "delete", "segment.bytes": "52428800", "retention.ms": "-1"},
        {"cleanup.policy": "compact", "message.timestamp.type": "CreateTime"},
        {"cleanup.policy": "compact,delete", "retention.ms": "86460000"},
        {"cleanup.policy": "compact", "min.compaction.lag.ms": "86460000"},
        {"cleanup.policy": "compact", "unclean.leader.election.enable": "false"},
    ],
)
def test_the_internal_topics_of_streams_and_connect_are_accepted(given):
    assert configs.own(configured(configs.new_log("log"), given)) == given


def test_only_a_retention_from_kafka_counts_from_the_times_of_records():
    topic = configs.new_log("log")
    assert (topic.retain_s, topic.is_dated) == (604_800, True)
    assert configured(LogSpec("log", retain_s=5), {"retention.ms": "0"}).is_dated
    native = replace(topic, is_dated=False)
    assert not configured(native, {"flush.ms": "1"}).is_dated
    assert configured(native, {"retention.ms": "604800000"}).is_dated
    assert configured(configured(topic, {"cleanup.policy": "compact"}), {}).is_dated
    chosen = replace(configured(topic, {"retention.ms": "5000"}), is_dated=False)
    assert Catalog.decode(Catalog((topic, chosen)).encode()).logs == (topic, chosen)
    assert not LogSpec("log", retain_s=604_800).is_dated


def test_only_a_new_topic_has_the_default_retention_of_a_week():
    for log, retain_s in (configs.new_log("log"), 604_800), (LogSpec("log"), 0):
        assert configured(configured(log, {"retention.ms": "1"}), {}).retain_s == retain_s


def test_a_full_index_ends_a_segment():
    assert configured(LogSpec("log"), {"segment.index.bytes": "80"}).segments.size == 40_960


def test_retention_applies_only_if_the_policy_deletes():
    limits = {"retention.ms": "2000", "retention.bytes": "9"}
    for policy, expected in ("compact", (0, 0)), ("compact,delete", (2, 9)):
        log = configured(LogSpec("log"), limits | {"cleanup.policy": policy})
        assert (log.retain_s, log.retain_bytes) == expected


def test_the_maximum_compaction_lag_ends_segments_and_bounds_the_minimum():
    given = {"cleanup.policy": "compact", "max.compaction.lag.ms": "9"}
    assert configured(LogSpec("log"), given).segments == Segments(1 << 30, 9, 0, 0.0)
    with pytest.raises(CodeError, match="it exceeds max"):
        configured(LogSpec("log"), given | {"min.compaction.lag.ms": "10"})


def test_a_native_log_shows_its_settings_and_keeps_them_when_another_config_changes():
    log = LogSpec("log", replication=Replication(3, 1), retain_s=5, compact=True)
    shown = configs.own(log)
    assert shown == {"cleanup.policy": "compact,delete", "retention.ms": "5000"}
    changed = configured(log, shown | {"flush.ms": "1"})
    assert (replace(changed, configs=()), changed.is_dated) == (log, False)
    assert configs.own(changed) == shown | {"flush.ms": "1"}


def test_a_config_follows_what_dlog_alter_has_changed():
    log = configured(LogSpec("log"), {"retention.ms": "1500", "retention.bytes": "9"})
    assert configs.own(replace(log, retain_s=7)) == {"retention.ms": "7000", "retention.bytes": "9"}
    assert configs.value(replace(log, retain_s=0), "retention.ms") == "-1"


def test_a_catalog_without_configs_opens_and_compacts_as_before():
    old = b'{"logs": [{"name": "log", "partitions": [], "retain_s": 3, "compact": true}]}'
    (log,) = Catalog.decode(old).logs
    assert log == LogSpec("log", retain_s=3, compact=True)
    new = configured(log, {"cleanup.policy": "compact", "min.compaction.lag.ms": "9"})
    assert (log.segments, new.segments) == (None, Segments(1 << 30, 604_800_000, 9, 0.5))
    assert Catalog.decode(Catalog((new,)).encode()).logs == (new,)


def test_added_partitions_share_the_keys_and_the_old_ones_keep_their_ids():
    log = changes.grown(changes.divided(LogSpec("log"), 2, 10), 4, 50)
    assert [x.id for x in log.partitions] == [10, 11, 52, 53]
    assert [(x.low, x.high) for x in log.partitions] == [
        (n * HASHES // 4, (n + 1) * HASHES // 4) for n in range(4)
    ]
    with pytest.raises(LogError, match="was split or merged"):
        changes.grown(changes.split(log, 0), 9, 90)
