"""The configs of a topic: Kafka's names, defaults and limits, and what they change in a log."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final, NamedTuple

from kafka import errors
from msgspec.structs import replace

from cluster.gateways.kafka.wire import CodeError
from node.dlog.catalog import LogSpec, Segments

_INT_MAX: Final = (1 << 31) - 1
_LONG_MAX: Final = (1 << 63) - 1
_WEEK_MS: Final = 604_800_000
_CODECS: Final = ("uncompressed", "gzip", "snappy", "lz4", "zstd")
"""By their numbers in a batch."""
_REPLICAS: Final = re.compile(r"\*|([0-9]+:[0-9]+(,[0-9]+:[0-9]+)*)?")


class Kind(IntEnum):
    """The type of a config, with its number in DescribeConfigs."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    LONG = 5
    DOUBLE = 6
    LIST = 7


class Config(NamedTuple):
    """One config of topics."""

    kind: Kind
    default: str
    of_broker: str = ""
    """The broker's config that gives the default."""
    low: float = -_LONG_MAX - 1
    high: float = _LONG_MAX
    choices: tuple[str, ...] = ()


def _int(default: int, of_broker: str, low: int, high: int = _INT_MAX) -> Config:
    return Config(Kind.INT, str(default), of_broker, low, high)


def _long(default: int, of_broker: str, low: int = 0) -> Config:
    return Config(Kind.LONG, str(default), of_broker, low)


CONFIGS: Final = {
    "cleanup.policy": Config(Kind.LIST, "delete", "log.cleanup.policy", choices=("compact", "delete")),
    "compression.gzip.level": _int(-1, "compression.gzip.level", -1, 9),
    "compression.lz4.level": _int(9, "compression.lz4.level", 1, 17),
    "compression.type": Config(
        Kind.STRING, "producer", "compression.type",
        choices=("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
    ),
    "compression.zstd.level": _int(3, "compression.zstd.level", -131_072, 22),
    "delete.retention.ms": _long(86_400_000, "log.cleaner.delete.retention.ms"),
    "file.delete.delay.ms": _long(60_000, "log.segment.delete.delay.ms"),
    "flush.messages": _long(_LONG_MAX, "log.flush.interval.messages", 1),
    "flush.ms": _long(_LONG_MAX, "log.flush.interval.ms"),
    "follower.replication.throttled.replicas": Config(Kind.LIST, ""),
    "index.interval.bytes": _int(4_096, "log.index.interval.bytes", 0),
    "leader.replication.throttled.replicas": Config(Kind.LIST, ""),
    "local.retention.bytes": _long(-2, "log.local.retention.bytes", -2),
    "local.retention.ms": _long(-2, "log.local.retention.ms", -2),
    "max.compaction.lag.ms": _long(_LONG_MAX, "log.cleaner.max.compaction.lag.ms", 1),
    "max.message.bytes": _int(1_048_588, "message.max.bytes", 0),
    "message.downconversion.enable": Config(Kind.BOOLEAN, "true", "log.message.downconversion.enable"),
    "message.format.version": Config(Kind.STRING, "3.0-IV1", "log.message.format.version"),
    "message.timestamp.after.max.ms": _long(_LONG_MAX, "log.message.timestamp.after.max.ms"),
    "message.timestamp.before.max.ms": _long(_LONG_MAX, "log.message.timestamp.before.max.ms"),
    "message.timestamp.difference.max.ms": _long(_LONG_MAX, "log.message.timestamp.difference.max.ms"),
    "message.timestamp.type": Config(
        Kind.STRING, "CreateTime", "log.message.timestamp.type", choices=("CreateTime", "LogAppendTime")
    ),
    "min.cleanable.dirty.ratio": Config(Kind.DOUBLE, "0.5", "log.cleaner.min.cleanable.ratio", 0, 1),
    "min.compaction.lag.ms": _long(0, "log.cleaner.min.compaction.lag.ms"),
    "min.insync.replicas": _int(1, "min.insync.replicas", 1),
    "preallocate": Config(Kind.BOOLEAN, "false", "log.preallocate"),
    "remote.log.copy.disable": Config(Kind.BOOLEAN, "false"),
    "remote.log.delete.on.disable": Config(Kind.BOOLEAN, "false"),
    "remote.storage.enable": Config(Kind.BOOLEAN, "false"),
    "retention.bytes": Config(Kind.LONG, "-1", "log.retention.bytes"),
    "retention.ms": _long(-1, "log.retention.ms", -1),
    "segment.bytes": _int(1 << 30, "log.segment.bytes", 14),
    "segment.index.bytes": _int(10_485_760, "log.index.size.max.bytes", 4),
    "segment.jitter.ms": _long(0, "log.roll.jitter.ms"),
    "segment.ms": _long(_WEEK_MS, "log.roll.ms", 1),
    "unclean.leader.election.enable": Config(Kind.BOOLEAN, "false", "unclean.leader.election.enable"),
}  # fmt: skip
"""Those of Kafka 3.9. Only the default of `retention.ms` differs: records stay for ever."""
_REMOVED_IN_4: Final = (
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
)
CONFIGS_OF_4: Final = {name: x for name, x in CONFIGS.items() if name not in _REMOVED_IN_4} | {
    "message.timestamp.after.max.ms": _long(3_600_000, "log.message.timestamp.after.max.ms"),
    "segment.bytes": _int(1 << 30, "log.segment.bytes", 1 << 20),
}
"""Those of Kafka 4, for a realistic cluster."""
DEFAULTS_OF_4: Final = {name: x.default for name, x in CONFIGS_OF_4.items()}
_ONLY_WITHOUT_STRICT: Final = {
    ("compression.gzip.level", "0"): "it must be from 1 to 9, or -1",
    ("remote.storage.enable", "true"): "the brokers have no tiered storage",
}
_OF_COMPACTION: Final = (
    "cleanup.policy", "segment.bytes", "segment.ms", "min.compaction.lag.ms", "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio",
)  # fmt: skip


def items(text: str) -> list[str]:
    """Return the elements of a list."""
    return [each.strip() for each in text.split(",")] if text.strip() else []


def own(log: LogSpec) -> dict[str, str]:
    """Return the configs that are set for a topic, including what `raftdeck dlog` has set."""
    found = dict(log.configs)
    stored = _retention(found)
    if (log.compact, log.retain_s, log.retain_bytes) != stored:
        deletes = log.retain_s or log.retain_bytes or not log.compact
        if log.compact or stored[0]:
            found["cleanup.policy"] = ",".join(
                ["compact"] * log.compact + ["delete"] * bool(deletes)
            )
        _, retain_s, retain_bytes = _retention(found)
        if log.retain_s != retain_s:
            found["retention.ms"] = str(min(1000 * log.retain_s, _LONG_MAX) or -1)
        if log.retain_bytes != retain_bytes:
            found["retention.bytes"] = str(log.retain_bytes or -1)
    if log.replication.w > log.replication.n // 2 + 1:
        found.setdefault("min.insync.replicas", str(log.replication.w))
    return found


def value(log: LogSpec, name: str) -> str:
    """Return a config of a topic, or its default."""
    return _text(own(log), name)


def number(log: LogSpec, name: str) -> int:
    """As `value`, for a whole number."""
    return int(value(log, name))


def codec(log: LogSpec, of_producer: int) -> int:
    """Return the codec in which Kafka would store a batch."""
    name = value(log, "compression.type")
    return _CODECS.index(name) if name in _CODECS else of_producer


def configured(
    log: LogSpec, given: Mapping[str, str], *, strict: bool, table: Mapping[str, Config] = CONFIGS
) -> LogSpec:
    """Return a log that has exactly these configs. Raises `CodeError`.

    A setting of the log changes only with its config, so a log of `raftdeck dlog` keeps its own.
    Only new values must fit `table`, so a topic from another mode or release can still be changed.
    """
    old = own(log)
    new = {
        name: _checked(name, text, CONFIGS if old.get(name) == text else table, strict=strict)
        for name, text in given.items()
    }
    for name, text in new.items():
        if strict and (why := _ONLY_WITHOUT_STRICT.get((name, text))):
            raise _invalid(name, text, why)
    lag_ms, most_ms = (int(_text(new, f"{x}.compaction.lag.ms")) for x in ("min", "max"))
    if lag_ms > most_ms:
        raise _invalid("min.compaction.lag.ms", lag_ms, "it exceeds max.compaction.lag.ms")
    changes: dict[str, Any] = {"configs": tuple(sorted(new.items()))}
    changes["compact"], changes["retain_s"], changes["retain_bytes"] = _retention(new)
    if old.get("min.insync.replicas") != new.get("min.insync.replicas"):
        # With less than a majority, no new leader could take over from a dead one.
        copies, least = log.replication.n, int(_text(new, "min.insync.replicas"))
        quorum = min(copies, max(least, copies // 2 + 1))
        changes["replication"] = replace(log.replication, w=quorum)
    if any(old.get(name) != new.get(name) for name in _OF_COMPACTION):
        changes["segments"] = Segments(
            int(_text(new, "segment.bytes")),
            min(int(_text(new, "segment.ms")), most_ms),
            lag_ms,
            float(_text(new, "min.cleanable.dirty.ratio")) if most_ms == _LONG_MAX else 0.0,
        )
    return replace(log, **changes)


def _text(configs: Mapping[str, str], name: str) -> str:
    return configs.get(name, CONFIGS[name].default)


def _retention(configs: Mapping[str, str]) -> tuple[bool, int, int]:
    """Return `compact`, `retain_s` and `retain_bytes` of a log."""
    policy = items(_text(configs, "cleanup.policy"))
    time_ms, size = int(_text(configs, "retention.ms")), int(_text(configs, "retention.bytes"))
    if "delete" not in policy:
        time_ms = size = -1
    retain_s = 0 if time_ms < 0 else max(1, -(-time_ms // 1000))
    return "compact" in policy, retain_s, 0 if size < 0 else max(1, size)


def _checked(name: str, given: str, table: Mapping[str, Config], *, strict: bool) -> str:
    """Return a value as DescribeConfigs shows it."""
    config, text = table.get(name), given.strip()
    if config is None:
        if strict:
            raise CodeError(errors.InvalidConfigurationError, f"Unknown topic config name: {name}")
        return given
    if config.kind is Kind.BOOLEAN:
        if text.lower() not in ("true", "false"):
            raise _invalid(name, given, "it must be true or false")
        return text.lower()
    if config.kind in (Kind.STRING, Kind.LIST):
        words = items(text) if config.kind is Kind.LIST else [text]
        if config.choices and not set(words) <= set(config.choices):
            raise _invalid(name, given, f"the choices are {', '.join(config.choices)}")
        if name.endswith(".throttled.replicas") and not _REPLICAS.fullmatch(",".join(words)):
            raise _invalid(name, given, "it must be * or a list of PARTITION:BROKER")
        return ",".join(words)
    is_whole, found = config.kind is not Kind.DOUBLE, math.nan
    if re.fullmatch(r"[-+]?[0-9]{1,30}", text):
        found = int(text) if is_whole else float(text)
    elif not is_whole and re.fullmatch(r"[-+]?([0-9]+\.?|[0-9]*\.[0-9]+)([eE][-+]?[0-9]+)?", text):
        found = float(text)
    if not config.low <= found <= config.high:
        what = "an integer" if is_whole else "a number"
        raise _invalid(name, given, f"it must be {what} from {config.low} to {config.high}")
    return str(found)


def _invalid(name: str, given: object, why: str) -> CodeError:
    text = f"Invalid value {given!s:.100} for configuration {name}: {why}"
    return CodeError(errors.InvalidConfigurationError, text)
