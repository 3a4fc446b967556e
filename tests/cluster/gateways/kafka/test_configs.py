"""The configs of Kafka's topics, and the settings of a log that follow from them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cluster.dlog import changes
from cluster.dlog.errors import LogError
from cluster.gateways.kafka import configs
from cluster.gateways.kafka.wire import CodeError
from node.dlog.catalog import HASHES, Catalog, LogSpec, Segments
from node.dlog.quorums import Replication


def configured(log, given):
    return configs.configured(log, given, strict=False)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("retention.ms", "-2"),
        ("retention.ms", "1.5"),
        ("retention.ms", "1_000"),
        ("retention.ms", ""),
        ("retention.ms", str(1 << 63)),
        ("segment.bytes", str(1 << 31)),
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
    log = configured(LogSpec("log"), defaults)
    assert configs.own(log) == defaults
    assert replace(log, configs=(), segments=None) == LogSpec("log")


def test_only_strict_refuses_an_unknown_config():
    assert configs.own(configured(LogSpec("log"), {"mine": "1"})) == {"mine": "1"}
    with pytest.raises(CodeError, match="Unknown topic config name: mine"):
        configs.configured(LogSpec("log"), {"mine": "1"}, strict=True)


@pytest.mark.parametrize(
    "given", [{"remote.storage.enable": "true"}, {"compression.gzip.level": "0"}]
)
def test_only_strict_refuses_tiered_storage_and_gzip_without_compression(given):
    assert configs.own(configured(LogSpec("log"), given)) == given
    with pytest.raises(CodeError, match=f"for configuration {next(iter(given))}"):
        configs.configured(LogSpec("log"), given, strict=True)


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
    assert replace(configured(log, shown | {"flush.ms": "1"}), configs=()) == log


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
