"""The configs of a topic: Kafka's names, defaults and limits, and what they change in a log."""

import math
import re
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final, NamedTuple

from kafka import errors
from msgspec.structs import replace

from cluster.services.kafka.wire import CodeError
from node.dlog.catalog import LogSpec, Segments, retention_s
from node.dlog.records import PAYLOAD_BYTES_MAX

_INT_MAX: Final = (1 << 31) - 1
_LONG_MAX: Final = (1 << 63) - 1
_DAY_MS: Final = 86_400_000
_WEEK_MS: Final = 7 * _DAY_MS
_BATCH_BYTES_MIN: Final = 68
_CODECS: Final = ("uncompressed", "gzip", "snappy", "lz4", "zstd")
"""By their numbers in a batch."""
_USE_KAFKA: Final = "; leave it out, or test with: raftdeck run --server kafka"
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
    "delete.retention.ms": _long(_DAY_MS, "log.cleaner.delete.retention.ms"),
    "file.delete.delay.ms": _long(60_000, "log.segment.delete.delay.ms"),
    "flush.messages": _long(_LONG_MAX, "log.flush.interval.messages", 1),
    "flush.ms": _long(_LONG_MAX, "log.flush.interval.ms"),
    "follower.replication.throttled.replicas": Config(Kind.LIST, ""),
    "index.interval.bytes": _int(4_096, "log.index.interval.bytes", 0),
    "leader.replication.throttled.replicas": Config(Kind.LIST, ""),
    "local.retention.bytes": _long(-2, "log.local.retention.bytes", -2),
    "local.retention.ms": _long(-2, "log.local.retention.ms", -2),
    "max.compaction.lag.ms": _long(_LONG_MAX, "log.cleaner.max.compaction.lag.ms", 1),
    "max.decompressed.message.bytes": _int(_INT_MAX - 8, "max.decompressed.message.bytes", 1, _INT_MAX - 8),
    "max.message.bytes": _int(1_048_588, "message.max.bytes", 0),
    "message.timestamp.after.max.ms": _long(3_600_000, "log.message.timestamp.after.max.ms"),
    "message.timestamp.before.max.ms": _long(_LONG_MAX, "log.message.timestamp.before.max.ms"),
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
    "retention.ms": _long(_WEEK_MS, "log.retention.ms", -1),
    "segment.bytes": _int(1 << 30, "log.segment.bytes", 1 << 20),
    "segment.index.bytes": _int(10_485_760, "log.index.size.max.bytes", 4),
    "segment.jitter.ms": _long(0, "log.roll.jitter.ms"),
    "segment.ms": _long(_WEEK_MS, "log.roll.ms", 1),
    "unclean.leader.election.enable": Config(Kind.BOOLEAN, "false", "unclean.leader.election.enable"),
}  # fmt: skip
"""Those of Kafka 4.3."""
_DEFAULTS: Final = {name: x.default for name, x in CONFIGS.items()}
_REFUSED: Final = {
    ("compression.gzip.level", "0"): "it must be from 1 to 9, or -1",
    ("remote.storage.enable", "true"): "the brokers have no tiered storage",
    ("unclean.leader.election.enable", "true"): "raftdeck never elects a replica that lacks records" + _USE_KAFKA,
}  # fmt: skip
_OF_COMPACTION: Final = (
    "cleanup.policy", "segment.bytes", "segment.ms", "min.compaction.lag.ms", "max.compaction.lag.ms",
    "min.cleanable.dirty.ratio", "segment.index.bytes", "index.interval.bytes",
)  # fmt: skip


def items(text: str) -> list[str]:
    """Return the elements of a list."""
    return [each.strip() for each in text.split(",")] if text.strip() else []


def new_log(name: str, **settings: Any) -> LogSpec:
    """Return the log of a new topic. Any other log keeps its records unless it has a `retention.ms`."""
    return LogSpec(
        name,
        retain_s=retention_s(_WEEK_MS),
        default_retention_ms=_WEEK_MS,
        is_dated=True,
        **settings,
    )


def defaults(log: LogSpec) -> dict[str, str]:
    """Return the values of the configs that are not set."""
    return _DEFAULTS | {"retention.ms": str(log.default_retention_ms)}


def own(log: LogSpec) -> dict[str, str]:
    """Return the configs that are set for a topic, including what `raftdeck dlog` has set."""
    found = dict(log.configs)
    stored = _retention(defaults(log) | found)
    if (log.compact, log.retain_s, log.retain_bytes) != stored:
        deletes = log.retain_s or log.retain_bytes or not log.compact
        if log.compact or stored[0]:
            found["cleanup.policy"] = ",".join(
                (["compact"] if log.compact else []) + (["delete"] if deletes else [])
            )
        _, retain_s, retain_bytes = _retention(defaults(log) | found)
        if log.retain_s != retain_s:
            found["retention.ms"] = str(min(1000 * log.retain_s, _LONG_MAX) or -1)
        if log.retain_bytes != retain_bytes:
            found["retention.bytes"] = str(log.retain_bytes or -1)
    if log.replication.w > log.replication.n // 2 + 1:
        found.setdefault("min.insync.replicas", str(log.replication.w))
    return found


def value(log: LogSpec, name: str) -> str:
    """Return a config of a topic, or its default."""
    return (defaults(log) | own(log))[name]


def number(log: LogSpec, name: str) -> int:
    """As `value`, for a whole number."""
    return int(value(log, name))


def codec(log: LogSpec, of_producer: int) -> int:
    """Return the codec in which Kafka would store a batch."""
    name = value(log, "compression.type")
    return _CODECS.index(name) if name in _CODECS else of_producer


def configured(log: LogSpec, given: Mapping[str, str]) -> LogSpec:
    """Return a log that has exactly these configs. Raises `CodeError`.

    A setting of the log changes only with its config, so a log of `raftdeck dlog` keeps its own.
    Only new values are checked, so a topic from an earlier release can still be changed.
    """
    old = own(log)
    new = {name: x if old.get(name) == x else _checked(name, x) for name, x in given.items()}
    changed = {name for name in old | new if old.get(name) != new.get(name)}
    values = defaults(log) | new
    for name in sorted(changed):
        if why := _REFUSED.get((name, new.get(name, ""))):
            raise _invalid(name, new[name], why)
    lag_ms, most_ms = (int(values[f"{x}.compaction.lag.ms"]) for x in ("min", "max"))
    if lag_ms > most_ms:
        raise _invalid("min.compaction.lag.ms", lag_ms, "it exceeds max.compaction.lag.ms")
    compact, retain_s, retain_bytes = _retention(values)
    for name, least, why in (
        ("delete.retention.ms", _DAY_MS * compact, "raftdeck never removes tombstones"),
        ("max.decompressed.message.bytes", PAYLOAD_BYTES_MAX, "raftdeck limits only whole batches"),
    ):
        if (name in changed or compact > log.compact) and int(values[name]) < least:
            raise _invalid(name, values[name], f"{why}, so the minimum is {least}{_USE_KAFKA}")
    if "retention.ms" in changed or retain_s != log.retain_s:
        log = replace(log, is_dated=retain_s > 0)
    if "min.insync.replicas" in changed:
        # With less than a majority, no new leader could take over from a dead one.
        copies, least = log.replication.n, int(values["min.insync.replicas"])
        quorum = min(copies, max(least, copies // 2 + 1))
        log = replace(log, replication=replace(log.replication, w=quorum))
    if changed.intersection(_OF_COMPACTION):
        # A full index ends a segment too. An entry has 8 bytes, and stands for at least one batch.
        entries, step = int(values["segment.index.bytes"]) // 8, int(values["index.interval.bytes"])
        segments = Segments(
            min(int(values["segment.bytes"]), entries * max(step, _BATCH_BYTES_MIN)),
            min(int(values["segment.ms"]), most_ms),
            lag_ms,
            float(values["min.cleanable.dirty.ratio"]) if most_ms == _LONG_MAX else 0.0,
        )
        log = replace(log, segments=segments)
    log = replace(log, compact=compact, retain_s=retain_s, retain_bytes=retain_bytes)
    return replace(log, configs=tuple(sorted(new.items())))


def _retention(values: Mapping[str, str]) -> tuple[bool, int, int]:
    """Return `compact`, `retain_s` and `retain_bytes` of a log."""
    policy = items(values["cleanup.policy"])
    time_ms, size = int(values["retention.ms"]), int(values["retention.bytes"])
    if "delete" not in policy:
        time_ms = size = -1
    return "compact" in policy, retention_s(time_ms), 0 if size < 0 else max(1, size)


def _checked(name: str, given: str) -> str:
    """Return a value as DescribeConfigs shows it."""
    config, text = CONFIGS.get(name), given.strip()
    if config is None:
        raise CodeError(errors.InvalidConfigurationError, f"Unknown topic config name: {name}")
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
