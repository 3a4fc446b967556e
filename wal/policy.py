"""`SyncPolicy`: how a log uses its disk. Every optimisation is one field. Sizes are in bytes.

docs/explanation/wal.md explains each field, and `raftdeck bench wal` measures what it costs and saves. `PRESETS` names
sets of fields. `TUNING` is the table of parameters in the tuning guide of the BookKeeper workshop.
`policy_of_text` reads a policy that a person wrote (`low_latency,io=direct`). `with_fallbacks` replaces what
a file system cannot do.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, fields, replace
from functools import lru_cache
from typing import Final, Literal, get_args, override

import msgspec

from wal.arguments import as_count, wrong_type
from wal.common.quantities import read_whole, unit_in_name

Prepare = Literal["recycle", "zero_fill", "fallocate", "append"]
"""How the blocks ahead of the head are prepared.

recycle: released segments are renamed and overwritten, and new ones are filled with zeros ahead of the
head (for large writes or on a slow disk: reserved). zero_fill: always zeros, and no reuse. fallocate: blocks are reserved as unwritten extents, in the same
steps. append: no preparation.
"""

Commit = Literal["group", "record", "buffered"]
"""What one write and one sync contain, and when an append is complete.

group: everything that gathered (see `gather_us`; 0: while the disk was busy, natural batching). An
append is complete when it is durable. record: one record each, even if many wait (the naive log of the
BookKeeper workshop). buffered: as group, but without the sync. An append is complete when the operating
system has it, so it survives the end of the process but not a power cut. After a power cut a prefix
remains, and at least everything up to the last full segment, the last `Log.flush`, hard state or clean
stop, which do sync.
"""

RecoveryMode = Literal["default", "strict"]
"""What an open does about a torn tail. default: cuts it, and says so. strict: refuses the log and
changes nothing, so that you can look at the log first. Both refuse corruption;
what salvages more is a tool (`raftdeck wal repair`), never an open. docs/explanation/durability.md has the table."""
RECOVERY_MODES: Final[tuple[RecoveryMode, ...]] = get_args(RecoveryMode)

SyncCall = Literal["fdatasync", "fsync", "o_dsync"]
"""What makes a write durable. o_dsync: the write itself, by a flag of the open file."""

Io = Literal["cached", "direct"]
"""cached: through the page cache. direct: past it (O_DIRECT), in whole blocks from aligned memory. The
block with the tail is written again each time, padded with zeros."""

DriverName = Literal["thread", "inline", "pipeline"]
"""Which thread writes and syncs. thread: a thread of the log. inline: the caller of `append`. pipeline:
one thread writes while another syncs; a sync completes what was written before it began."""

PageCache = Literal["keep", "drop"]
"""drop: durable data is dropped from the page cache behind the head, one MiB at a time."""

Capability = Literal["fallocate", "o_direct", "o_dsync", "fadvise", "sync_file_range"]
"""What a policy may ask from a file system or an operating system that does not have it."""
CAPABILITIES: Final[tuple[Capability, ...]] = get_args(Capability)

_ALIGNMENT: Final = 4096
_FILL_STEP_BYTES: Final = 4 << 20
_SEGMENT_MAX: Final = 1 << 31
"""Offsets are 32 bits of a position, and one oversized record may follow the last normal one."""
_GATHER_US_MAX: Final = 10_000_000
"""Ten seconds, longer than any caller should wait for an acknowledgement."""
_COMMIT_DELAY_US_MAX: Final = 100_000
"""PostgreSQL's limit. It is well below the 250 ms after which a client repeats its write."""


@dataclass(frozen=True, slots=True)
class SyncPolicy:
    """The settings of a log."""

    segment_bytes: int = 64 << 20
    """A segment ends near this size. A larger single record gets its own segment."""
    fill_step_bytes: int = _FILL_STEP_BYTES
    """Zeros are written, or blocks reserved, ahead of the head in steps of this size. The default shrinks to fit a segment."""
    prepare: Prepare = "recycle"
    spare_segments_max: int = 64
    """Released files that are kept for reuse. A snapshot of 1.5 GB releases this many at once. Without them, the
    next log would be written twice: first zeros, then records. A log never has more files than it once needed
    at the same time, and it gives spares back when the disk has no room."""
    reserve_bytes: int = 2 << 20
    """Zeros that are always on the disk ahead of the head (at most a quarter of a segment), so that a full
    disk still takes terms, votes and deletes: some thousands of them. Only with "recycle". 0: none."""
    job_bytes_max: int = 16 << 20
    """Maximum size of one write. A larger record is written alone. It holds all that a leader sends ahead."""
    job_records_max: int = 256
    """Records per write. With three buffers each, they stay below IOV_MAX (1,024)."""
    queue_bytes_max: int = 256 << 20
    """Bytes that may wait for the disk before `append` refuses more: seconds of any disk's bandwidth."""
    commit: Commit = "group"
    gather_us: int = 0
    """Maximum time that a group gathers, counted from when the disk is free. 0: it does not wait. Then a
    group contains everything that arrived while the disk wrote the previous one."""
    gather_records: int = 0
    """The batch size: the most writes in a group (`wal.gathering`). A full group does not wait. 0: no limit."""
    gather_bytes: int = 0
    """A group that gathers is written when it has this many bytes. 0: no such limit."""
    sync: SyncCall = "fdatasync"
    io: Io = "cached"
    driver: DriverName = "thread"
    page_cache: PageCache = "keep"
    writeback_bytes: int = 0
    """A buffered log starts the writeback (sync_file_range, without waiting and without a promise) each
    time it has this many dirty bytes. So the sync at the end of a segment is short. 0: never."""
    commit_delay_us: int = field(default=20_000, kw_only=True)
    """In a cluster, the longest time that a leader holds a batch for writers that it has just answered, and that
    have always come back at once. 0: never. A log without Raft ignores it."""
    commit_siblings: int = field(default=16, kw_only=True)
    """The commit delay applies only to at least so many writers."""

    def __post_init__(self) -> None:
        """Refuse sizes and choices that contradict each other."""
        for name, choices in _CHOICES.items():
            if (value := getattr(self, name)) not in choices:
                raise ValueError(f"{name}: {value!r} is not one of {', '.join(choices)}")
        self._check_numbers()
        # A segment has at least four blocks of 4 KiB, and at most 2 GiB, so that its offsets fit into 32 bits.
        if not _ALIGNMENT * 4 <= self.segment_bytes <= _SEGMENT_MAX:
            raise ValueError(
                f"segment_bytes: {self.segment_bytes} is out of range (16 KiB to 2 GiB)"
            )
        # If the step has its default value and that exceeds a segment, shrink it instead of refusing it.
        if self.fill_step_bytes == _FILL_STEP_BYTES > self.segment_bytes:
            object.__setattr__(self, "fill_step_bytes", self.segment_bytes)
        if self.segment_bytes % _ALIGNMENT or self.fill_step_bytes % _ALIGNMENT:
            raise ValueError("segment_bytes and fill_step_bytes must be multiples of 4096")
        if not 0 < self.fill_step_bytes <= self.segment_bytes:
            raise ValueError("fill_step_bytes must be between 4096 and segment_bytes")
        if self.job_records_max < 2 or self.job_bytes_max < _ALIGNMENT:
            raise ValueError("job_records_max must be at least 2, and job_bytes_max at least 4096")
        if self.queue_bytes_max < 1:
            raise ValueError("queue_bytes_max must be positive")
        if min(self.spare_segments_max, self.writeback_bytes, self.reserve_bytes) < 0:
            raise ValueError(
                "spare_segments_max, writeback_bytes and reserve_bytes must not be negative"
            )
        if self.commit == "buffered" and self.sync == "o_dsync":
            raise ValueError(
                "commit 'buffered' does not sync its writes, so it cannot use 'o_dsync', which"
                " syncs each write"
            )
        self._check_gathering()
        if not 0 <= self.commit_delay_us <= _COMMIT_DELAY_US_MAX:
            raise ValueError(f"commit_delay_us must be between 0 and {_COMMIT_DELAY_US_MAX}")
        if self.commit_siblings < 2:
            raise ValueError("commit_siblings must be at least 2; a lone writer never waits")

    def _check_numbers(self) -> None:
        """Convert every numeric field to an integer. A float such as 1e6 would otherwise fail on the log's thread."""
        for name in (setting.name for setting in fields(SyncPolicy)):
            # The fields in `_CHOICES` are words, and all others are numbers. The class is frozen, hence `object`.
            if name not in _CHOICES:
                object.__setattr__(self, name, as_count(name, getattr(self, name)))

    def _check_gathering(self) -> None:
        """Check the `gather_` fields, which let a write wait for more records to share its sync.

        Raises ValueError if one is out of range, or if the rest of the policy makes such waiting impossible.
        """
        if min(self.gather_records, self.gather_bytes) < 0:
            raise ValueError("gather_records and gather_bytes must not be negative")
        if not 0 <= self.gather_us <= _GATHER_US_MAX:
            raise ValueError(f"gather_us must be between 0 and {_GATHER_US_MAX}")
        if self.gather_bytes and not self.gather_us:
            raise ValueError(
                "gather_bytes needs gather_us, because a group may never reach that size"
            )
        if self.gather_us and self.commit == "record":
            raise ValueError("commit 'record' does not group writes: gather_us must be 0")
        if self.gather_us and self.driver == "inline":
            raise ValueError(
                "driver 'inline' writes before append returns: gather_us must be 0; append many"
                " records at once instead"
            )

    @property
    def reserve(self) -> int:
        """`reserve_bytes`, within its limit, in whole blocks."""
        return min(self.reserve_bytes, self.segment_bytes // 4) & -_ALIGNMENT

    @property
    def writes_per_sync(self) -> int:
        """The most writes of the user that share a sync; 0: no limit."""
        return 1 if self.commit == "record" else self.gather_records

    @property
    def records_per_job(self) -> int:
        """Maximum number of records in one write."""
        return self.writes_per_sync or self.job_records_max

    @property
    def bytes_per_job(self) -> int:
        """Maximum size of one write, except for a single larger record."""
        return min(self.gather_bytes, self.job_bytes_max) or self.job_bytes_max


_CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    "prepare": get_args(Prepare),
    "commit": get_args(Commit),
    "sync": get_args(SyncCall),
    "io": get_args(Io),
    "driver": get_args(DriverName),
    "page_cache": get_args(PageCache),
}

LIVE_FIELDS: Final = (
    "commit",
    "commit_delay_us",
    "commit_siblings",
    "gather_us",
    "gather_records",
    "gather_bytes",
    "job_bytes_max",
    "job_records_max",
    "queue_bytes_max",
    "fill_step_bytes",
)
"""What a running log can change. The other fields choose its files, threads and system calls when it opens."""


def fixed_changes(old: SyncPolicy, new: SyncPolicy) -> list[str]:
    """Name the fields that differ, and that a running log cannot change."""
    fixed = (setting.name for setting in fields(old) if setting.name not in LIVE_FIELDS)
    return [name for name in fixed if getattr(old, name) != getattr(new, name)]


# ---- named policies --------------------------------------------------------------------------

TUNING: Final[Mapping[str, Mapping[str, int]]] = {
    "balanced": {
        "gather_bytes": 64 << 10,
        "gather_records": 100,
        "gather_us": 10_000,
        "fill_step_bytes": 16 << 20,
    },
    "low_latency": {
        "gather_bytes": 16 << 10,
        "gather_records": 10,
        "gather_us": 1_000,
        "fill_step_bytes": 4 << 20,
    },
    "high_throughput": {
        "gather_bytes": 256 << 10,
        "gather_records": 1_000,
        "gather_us": 100_000,
        "fill_step_bytes": 64 << 20,
    },
}
"""From the BookKeeper workshop's tuning guide: its default, low latency, high throughput. The guide sets
write buffer, batch size, longest wait and step of the preparation. This log has no write buffer of its
own, so that size starts the write of a group here."""

PRESETS: Final[Mapping[str, Mapping[str, int | str]]] = {
    "natural": {},
    "naive": {"commit": "record", "sync": "fsync", "prepare": "append", "driver": "inline"},
    "buffered": {"commit": "buffered"},
    **TUNING,
}
"""Names for sets of fields, on top of the defaults. natural: the default. naive: the one of the
BookKeeper workshop."""


def policy_of_text(text: str, base: SyncPolicy | None = None) -> SyncPolicy:
    """Read a policy: names of presets and `field=value`, separated by commas. Later ones win.

    ValueError names what is wrong and what is possible.

    Fields that the text does not set come from `base`, or else have their defaults.
    """
    if not isinstance(text, str):
        raise wrong_type("text", "a str", text)
    base = base or SyncPolicy()
    changes: dict[str, int | str] = {}
    # Whether the text has its own `fill_step_bytes=…`, and not only a preset's.
    has_step = False
    for word in filter(None, (part.strip() for part in text.split(","))):
        name, is_field, value = (part.strip() for part in word.partition("="))
        if is_field:
            changes[name] = _value_of(base, name, value)
            has_step |= name == "fill_step_bytes"
        elif name.lower() in PRESETS:
            changes |= PRESETS[name.lower()]
        else:
            raise ValueError(
                f"unknown log policy {name!r}; use one of {', '.join(PRESETS)}, or FIELD=VALUE"
            )
    # Unless the text sets `fill_step_bytes` itself, shrink that field so that it does not exceed a segment.
    if not has_step:
        step_bytes = int(changes.get("fill_step_bytes", base.fill_step_bytes))
        segment_bytes = int(changes.get("segment_bytes", base.segment_bytes))
        changes["fill_step_bytes"] = min(step_bytes, segment_bytes)
    return replace(base, **changes)  # type: ignore[arg-type]  # _value_of gives each field its type


@lru_cache(maxsize=8)  # every status of a node has it
def text_of_policy(policy: SyncPolicy) -> str:
    """Return a policy as text that `policy_of_text` can read.

    The text lists the fields that differ from their defaults. If none does, it is "natural", the default preset.
    """
    differences = []
    for setting in fields(policy):
        value = getattr(policy, setting.name)
        if value != setting.default:
            differences.append(f"{setting.name}={value}")
    return ",".join(differences) or "natural"


def _value_of(base: SyncPolicy, name: str, text: str) -> int | str:
    """Parse `text` as the value of the policy field `name`. Raises ValueError.

    The field's value in `base` tells whether it is a word or a number. A number may have a unit that fits the
    field's name.
    """
    known = {setting.name: getattr(base, setting.name) for setting in fields(base)}
    if name not in known:
        raise ValueError(f"a log policy has no field {name!r}; it has {', '.join(known)}")
    if isinstance(known[name], str):
        return text.lower()
    try:
        return read_whole(text, unit_in_name(name))
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None


# ---- what a file system can do ---------------------------------------------------------------


class Missing(msgspec.Struct, frozen=True):
    """Something that a policy asked for and the system cannot do, and what is used instead."""

    capability: Capability
    instead: str

    @override
    def __str__(self) -> str:
        """Return one readable line."""
        return f"{self.capability} is not available here: {self.instead}"


_FALLBACKS: Final[Mapping[Capability, tuple[str, str | int, str | int, str]]] = {
    "fallocate": ("prepare", "fallocate", "append", "blocks are allocated as they are written"),
    "o_direct": ("io", "direct", "cached", "writes go through the page cache"),
    "o_dsync": ("sync", "o_dsync", "fdatasync", "every write is followed by fdatasync"),
    "fadvise": ("page_cache", "drop", "keep", "what was written stays in the page cache"),
    "sync_file_range": (
        "writeback_bytes", 1, 0, "all data is written back by the sync at the end of a segment",
    ),
}  # fmt: skip
"""Capability → field, value that needs it (1: any), replacement, and what that means. No replacement
weakens a promise."""


def needs(policy: SyncPolicy) -> tuple[Capability, ...]:
    """Return the optional features of a file system, such as O_DIRECT, that a policy uses."""
    return tuple(
        capability
        for capability, (name, value, _, _) in _FALLBACKS.items()
        # In `_FALLBACKS`, the value 1 stands for any setting other than 0.
        if getattr(policy, name) == value or (value == 1 and getattr(policy, name))
    )


def with_fallbacks(
    policy: SyncPolicy, present: Collection[Capability]
) -> tuple[SyncPolicy, tuple[Missing, ...]]:
    """Adapt a policy to a file system that has only the `present` capabilities.

    Each setting that needs another capability is replaced by its fallback. Return the adapted policy, and a
    description of each replacement.
    """
    missing = []
    for capability in needs(policy):
        if capability not in present:
            name, _, stand_in, instead = _FALLBACKS[capability]
            policy = replace(policy, **{name: stand_in})  # type: ignore[arg-type]  # the table's types
            missing.append(Missing(capability, instead))
    return policy, tuple(missing)
