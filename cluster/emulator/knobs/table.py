"""The table of knobs. `raftdeck tune`, scenario steps, `LocalCluster.tune`, the dashboard and the manual come from it.

The supervisor applies them (`cluster.emulator.supervisor.tuning`), and every frame has their values (`cluster.emulator.status.knobs`).
"""

import re
import reprlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.knobs.hardware import merged, read_setting
from cluster.emulator.knobs.load import read_load_regions
from cluster.emulator.knobs.presets import PRESETS
from cluster.emulator.knobs.records import COPIES
from cluster.emulator.status.knobs import Knobs
from node.config import ENGINES, NODES_MAX, TIMER_MS_MAX
from node.dlog.copysets import RULES
from node.hardware.notation import NONE, read_disk, texts_of
from node.limits import MIB, VALUE_BYTES_MAX
from node.raft.types import HOLD_BYTES_MAX
from wal.common.quantities import read_quantity, read_whole
from wal.compression import CODECS
from wal.policy import policy_of_text

Value = bool | int | float | str
Changes = Mapping[str, Value]
"""New values by the names of knobs."""

NOT_DURABLE: Final = "without syncs, a power cut loses acknowledged writes"
READ_KNOBS: Final = ("read_percent", "read_mode")
_SWITCH: Final = {"on": True, "true": True, "off": False, "false": False}
_UNSET: Final = {"wal": "", "round_trips": "known", "client_region": "(first)"}


@dataclass(frozen=True, slots=True)
class Knob:
    """One setting of a running cluster. `name` is its field in `Knobs` and its keyword in Python."""

    name: str
    label: str
    part: Literal["load", "records", "log", "members", "pace", "timers", "leader", "hardware"]
    kind: Literal["SWITCH", "WORD", "N", "RATE", "BYTES", "MS", "PERCENT", "POLICY", "TEXT"]
    help: str
    steps: tuple[Value, ...]
    """The values that the dashboard turns through. A WORD has no others."""
    limits: tuple[float, float] = (0, 0)
    may_be_unlimited: bool = False
    """Whether 0 stands for "unlimited"."""
    synonyms: Mapping[str, str] = field(default_factory=dict)
    needs_restart: bool = False
    """Whether a change may need a rolling restart."""
    swept: tuple[Value, ...] = ()
    """The values of a sweep that names none. Empty: all `steps`."""

    @property
    def is_sweepable(self) -> bool:
        """Whether a sweep, which measures the load at several values of one knob, can use this knob."""
        return self.name != "load" and self.part not in ("pace", "leader")

    @property
    def takes_long(self) -> bool:
        """Whether a change takes seconds, and needs healthy nodes."""
        return self.needs_restart or self.part == "members"

    @property
    def flag(self) -> str:
        """Its option of `raftdeck tune`."""
        return f"--{self.name.replace('_', '-')}"

    @property
    def is_simulated(self) -> bool:
        """Whether `raftdeck test --simulated` can change it.

        The simulator has its own clients and disks, so it lacks the knobs of the load and most of those of the log.
        """
        if self.part in ("pace", "timers", "leader", "hardware"):
            return True
        return self.name in ("sync", "batch", "wait_ms", "commit_delay_ms", "nodes")

    @property
    def values(self) -> str:
        """The valid values in words."""
        if self.kind in ("SWITCH", "WORD"):
            return ", ".join(map(self.show, self.steps))
        if self.kind == "POLICY":
            return "as for `up --wal`"
        if self.kind == "TEXT":
            return " | ".join(str(step) or NONE for step in self.steps) + ", or your own"
        span = " to ".join(map(self.show, self.limits))
        return f"{span}, or unlimited" if self.may_be_unlimited else span

    def of(self, knobs: Knobs) -> Value:
        """Return this knob's value."""
        value: Value = getattr(knobs, self.name)
        return value

    def read(self, given: object) -> Value:
        """Parse and validate a value, given as text or as a Python value. Raises `UsageError`."""
        if self.name == "load_regions":
            return read_load_regions(given)
        if self.kind == "TEXT":
            # `show` prints an unset value as a placeholder, such as "(first)". Accept that as "none".
            return read_setting(self.name, NONE if given == self.show("") else given)
        try:
            if self.kind == "POLICY":
                policy_of_text(str(given))  # only to validate it
                return str(given)
            if self.kind in ("SWITCH", "WORD"):
                return self._word(str(given).strip().lower())
            return self._number(given)
        except ValueError as error:
            raise UsageError(f"{self.label}: {error}") from None

    def show(self, value: Value) -> str:
        """Return a value as people write it. `read` accepts the result."""
        if isinstance(value, str):
            return value or _UNSET.get(self.name, NONE)
        if self.kind == "SWITCH":
            return "on" if value else "off"
        if self.may_be_unlimited and not value:
            return "unlimited"
        if self.kind == "BYTES":
            # Use the largest unit that divides the value exactly.
            for unit, size in (("MiB", MIB), ("MB", 10**6), ("KiB", 1024), ("kB", 1000)):
                if value and not value % size:
                    return f"{value // size} {unit}"
        digits = f"{value:.10g}"
        if re.fullmatch(r"[1-9]\d{0,2}\.\d{3}", digits):
            digits += "0"  # where a dot separates thousands, "1.234" could be read as 1234
        suffixes = {"BYTES": " B", "MS": " ms", "RATE": "/s", "PERCENT": " %"}
        return digits + suffixes.get(self.kind, "")

    def turned(self, value: Value, direction: int) -> Value:
        """Return the next of `steps` above (`direction` 1) or below (-1) a value; the value itself if there is none."""
        if self.kind == "TEXT" and value not in self.steps:
            return self._turned_rate(str(value), direction)
        # Going down, the steps are reversed, and multiplying by -1 reverses the comparison too.
        steps = self.steps[::direction]
        rank = self._rank(value)
        return next(
            (step for step in steps if self._rank(step) * direction > rank * direction), value
        )

    def _turned_rate(self, text: str, direction: int) -> str:
        """Move the rate that begins a disk or NIC text to the next step up (1) or down (-1), and keep the rest.

        One step up, "1MB/s,5ms" becomes "2MB/s,5ms". Other texts have no order, and stay as they are.
        """
        if self.name not in ("disk", "nic"):
            return text
        rate_text = re.split("[,;]", text)[0]
        try:
            rate = read_disk(rate_text).bytes_per_s  # a NIC's rate is written like a disk's
        except ValueError:  # the text begins with a selector or a direction, not with a rate
            return text
        if rate:
            for step in map(str, self.steps[::direction]):
                # Skip the step "", which means no emulation and has no rate.
                if step and (read_disk(step).bytes_per_s - rate) * direction > 0:
                    return step + text.removeprefix(rate_text)
        return text

    def warning(self, value: Value) -> str:
        """Return a warning if this value switches syncs off, which the user must confirm; otherwise ""."""
        is_buffered = self.kind == "POLICY" and policy_of_text(str(value)).commit == "buffered"
        return NOT_DURABLE if is_buffered or (self.name, value) == ("sync", "off") else ""

    def refusal(self, kind: NodeKind) -> str:
        """Say why the knob does not work with this kind of node; empty if it does."""
        if self.name in kind.knobs:
            return ""
        reasons = kind.refused_knobs
        # A kind gives its reasons by knob or by part. These three parts share the reason of another part.
        part = {"records": "load", "timers": "log", "leader": "log"}.get(self.part, self.part)
        return reasons.get(self.name) or reasons.get(part) or kind.not_offered

    def lacks_effect(self, knobs: Knobs) -> str:
        """Say which other setting this knob needs before it has any effect; empty if it has one already."""
        if self.name in (*READ_KNOBS, "client_batching", "load_regions") and knobs.writes_records:
            return "it applies only with --load-type keys"
        if self.name == "writers" and knobs.is_poisson:
            return "it applies only with --arrivals even"
        if self.name == "arrivals" and not knobs.rate:
            return "it applies only with a rate, as with --rate 200"
        if self.name == "read_mode" and not knobs.read_percent:
            return "it applies only with reads, as with --read-percent 50"
        if self.name in ("round_trips", "client_region", "load_regions") and not knobs.regions:
            return "it applies only with --regions"
        is_only_for_records = self.part == "records" and self.name != "load_type"
        return (
            "it applies only with --load-type records"
            if is_only_for_records and not knobs.writes_records
            else ""
        )

    def _rank(self, value: Value) -> float:
        """Return a number that orders the knob's values: a word's position among `steps`, or the number itself.

        An unknown word comes before all steps, and 0 comes last if it means unlimited.
        """
        if isinstance(value, str):
            return self.steps.index(value) if value in self.steps else -1
        return float("inf") if self.may_be_unlimited and not value else value

    def _word(self, word: str) -> Value:
        """Return the value that a lower-case word means for a SWITCH or WORD knob. Raises `ValueError`."""
        value = _SWITCH.get(word) if self.kind == "SWITCH" else self.synonyms.get(word, word)
        if value is None or value not in self.steps:
            valid = choices(word, map(self.show, self.steps))
            raise ValueError(f"{reprlib.repr(word)} is not valid{valid}")
        return value

    def _number(self, given: object) -> float:
        """Return a number within the knob's limits, from a number or a text with a unit. Raises `ValueError`."""
        number = given
        is_integer = self.kind in ("N", "BYTES", "PERCENT")
        if isinstance(given, str):
            if self.may_be_unlimited and given.strip().lower() in ("unlimited", "max"):
                return 0
            if given.startswith("-"):
                number = -1  # below every limit, so it is refused with the valid range
            elif self.kind == "PERCENT":
                number = read_whole(given.strip().removesuffix("%").strip(), "count")
            elif is_integer:
                number = read_whole(given, "count" if self.kind == "N" else "bytes")
            else:
                number = float(read_quantity(given, "ms" if self.kind == "MS" else "count/s"))
        low, high = self.limits
        # Timers are whole milliseconds, but a time was parsed as a float.
        if self.part == "timers" and type(number) is float and low <= number <= high:
            if not number.is_integer():
                raise ValueError(f"{reprlib.repr(given)} is not valid; give whole milliseconds")
            number = int(number)
        # `type`, unlike `isinstance`, refuses True and False.
        if type(number) is int or (type(number) is float and not is_integer):  # noqa: SIM102
            if low <= number <= high or (self.may_be_unlimited and not number):
                return number
        raise ValueError(f"{reprlib.repr(given)} is not valid; choose from {self.values}")


_ROWS: Final = (
    Knob("load", "load", "load", "SWITCH", "The cluster's own load: it overwrites a fixed set of keys, or calls --client.", (False, True)),
    Knob("rate", "rate", "load", "RATE", "Writes and reads per second of the load: a ceiling, or the mean of Poisson arrivals.", (1, 10, 100, 1_000, 10_000, 0), (0.1, 1_000_000), may_be_unlimited=True, swept=(100, 1_000, 0)),
    Knob("arrivals", "arrivals", "load", "WORD", "even: the rate is a ceiling. poisson: random arrivals, which queue up in an overload.", ("even", "poisson"), synonyms={"random": "poisson"}),
    Knob("writers", "writers", "load", "N", "Concurrent writers. Each waits for its answer before it writes again.", (1, 4, 16, 64, 256, 1_000), (1, 10_000), swept=(1, 16, 256)),
    Knob("value_bytes", "value size", "load", "BYTES", "Size of each value of the load.", (16, 128, 1 << 10, 16 << 10, 128 << 10, MIB), (8, VALUE_BYTES_MAX), swept=(128, 16 << 10, MIB)),
    Knob("read_percent", "reads", "load", "PERCENT", "The share of the load's operations that read a key.", (0, 10, 50, 90, 99, 100), (0, 100), swept=(10, 50, 90)),
    Knob("read_mode", "read mode", "load", "WORD", "How the load reads. stale: from a follower, and up to 5 s old.", ("linearizable", "lease", "follower", "stale")),
    Knob("client_batching", "client batching", "load", "SWITCH", "on: the client joins the writers' writes into one request. off: one request each.", (False, True)),
    Knob("load_regions", "load regions", "load", "TEXT", "Regions that share the load, as in us,asia, or all. none: the client region.", ("", "all")),
    Knob("load_type", "load type", "records", "WORD", "keys: puts that go through Raft. records: appends to a distributed log.", ("keys", "records")),
    Knob("partitions", "partitions", "records", "N", "Partitions of the load's log. Each has a sequencer, which orders its records.", (1, 2, 4, 8, 16), (1, 64), swept=(1, 4, 16)),
    Knob("write_quorum", "write quorum", "records", "N", f"How many of a record's {COPIES} copies are on disk before the answer.", (1, 2, 3), (1, COPIES)),
    Knob("copysets", "copysets", "records", "WORD", "Whether all records of a partition go to the same nodes, or each to other ones.", RULES),
    Knob("coordinator", "coordinator", "records", "SWITCH", "The sequencer only orders the records, and stores none. It needs 4 nodes.", (False, True)),
    Knob(
        "sync", "sync policy", "log", "WORD", "naive: one fsync per write. group: one per batch. off: none (not durable).",
        ("naive", "group", "off"), synonyms={"record": "naive", "natural": "group", "buffered": "off"},
    ),
    Knob("batch", "batch size", "log", "N", "Maximum number of writes that share one fsync in a group commit.", (1, 10, 100, 1_000, 0), (1, 1_000_000), may_be_unlimited=True, swept=(1, 10, 100)),
    Knob("wait_ms", "batch wait", "log", "MS", "How long a group commit waits for its batch to fill.", (0, 1, 2, 5, 10, 50, 100), (0, 10_000), swept=(0, 2, 10)),
    Knob("commit_delay_ms", "commit delay", "log", "MS", "How long a leader may wait for 16 or more writers that it has just answered, so that they share an fsync. 0: never. Emulated hardware, naive syncs, and a batch size, batch wait or sync time switch it off.", (0, 2, 5, 10, 20, 50), (0, 100), swept=(0, 20)),
    Knob("sync_ms", "sync time", "log", "MS", "Time added to every sync of the logs, as on a slower disk.", (0, 1, 2, 4, 10, 20, 50), (0, 1_000), swept=(0, 4, 20)),
    Knob("compression", "compression", "log", "WORD", "Compression of new batches.", tuple(CODECS), synonyms={"off": "none"}),
    Knob("kept_bytes", "log kept", "log", "BYTES", "Log that is kept for an absent node, for all groups of a node together. If the absent node misses more, it needs a snapshot.", (64 << 10, MIB, 16 * MIB, HOLD_BYTES_MAX), (4 << 10, HOLD_BYTES_MAX), swept=(MIB, 16 * MIB, HOLD_BYTES_MAX)),
    Knob("nodes", "nodes", "members", "N", "Number of nodes. They join and leave while the cluster serves.", (1, 3, 5, 7, 9), (1, NODES_MAX), swept=(3, 5, 7)),
    Knob("engine", "engine", "log", "WORD", "Where the nodes keep the keys. A change restarts them one by one.", ENGINES, needs_restart=True, swept=("memory", "lmdb", "rocksdb")),
    Knob("power_loss", "power-loss mode", "log", "SWITCH", "Keep unsynced data in memory, so that a power cut loses it.", (False, True), needs_restart=True),
    Knob(
        "wal", "log options", "log", "POLICY", "Presets and other fields of the log's policy, such as io=direct.",
        ("natural", "prepare=append", "prepare=fallocate", "io=direct", "driver=pipeline"), needs_restart=True,
        swept=("natural", "prepare=append"),
    ),
    Knob("slow", "slow motion", "pace", "SWITCH", "A pace that people can follow, as with `up --slow`. A change causes no election.", (False, True)),
    Knob("heartbeat_ms", "heartbeat", "timers", "MS", "Time between two heartbeats of a leader.", (1, 3, 10, 25, 50, 100), (1, TIMER_MS_MAX), swept=(10, 50, 140)),
    Knob("election_ms_min", "timeout from", "timers", "MS", "Shortest election timeout. The longest timeout and the heartbeat scale with it.", (3, 5, 10, 30, 75, 150, 300, 1_000, 3_000), (2, TIMER_MS_MAX), swept=(3, 10, 30, 150, 500)),
    Knob("election_ms_max", "timeout up to", "timers", "MS", "Longest election timeout. A narrow range causes split votes.", (10, 20, 60, 150, 200, 300, 600, 2_000, 6_000), (2, TIMER_MS_MAX), swept=(150, 300, 1_000)),
    Knob("stretch", "stretching", "timers", "SWITCH", "A node that lacks CPU makes its election timeouts longer, up to 2 s.", (False, True)),
    Knob("leader_region", "leader region", "leader", "TEXT", "The preferred region or node, such as n2, for the leader. It leads whenever it is ready.", ("", "us", "eu", "asia")),
    Knob("hardware", "hardware", "hardware", "TEXT", "A preset or a TOML file, which sets disks, NICs and regions at once.", tuple(PRESETS), swept=("classroom", "slow", "global")),
    Knob("disk", "disk", "hardware", "TEXT", "Each node's emulated disk, as in 10MB/s,500iops,2ms. For one node: n3=1MB/s.", ("500kB/s", "1MB/s", "2MB/s", "10MB/s", ""), swept=("500kB/s", "1MB/s", "2MB/s")),
    Knob("nic", "NIC", "hardware", "TEXT", "Each node's emulated NIC, which its links and clients share.", ("500kB/s", "1MB/s", "2MB/s", "100Mbit/s", ""), swept=("500kB/s", "1MB/s", "2MB/s")),
    Knob("regions", "regions", "hardware", "TEXT", "Where the nodes are, as in us:2,eu:2,asia:1. To move one: n3=eu.", ("", "us", "us,eu", "us,eu,asia"), swept=("us", "us,eu", "us,eu,asia")),
    Knob("round_trips", "round trips", "hardware", "TEXT", "Between all regions, or as in us:eu=80ms. none: the known distances.", ("", "10ms", "50ms", "100ms", "200ms"), swept=("10ms", "50ms", "200ms")),
    Knob("client_region", "client region", "hardware", "TEXT", "Where the load and other clients are. none: in the first region.", ("", "us", "eu", "asia"), swept=("us", "eu", "asia")),
)  # fmt: skip
KNOBS: Final[Mapping[str, Knob]] = {knob.name: knob for knob in _ROWS}


def read_changes(given: Mapping[str, object], kind: NodeKind = DEFAULT_KIND) -> dict[str, Value]:
    """Check the names and values of a change. Raises `UsageError`."""
    check_knobs(given, kind)
    return {name: KNOBS[name].read(value) for name, value in given.items()}


def check_knobs(names: Iterable[str], kind: NodeKind) -> None:
    """Raise `UsageError` unless a kind of node has all these knobs."""
    for name in names:
        if name not in KNOBS:
            raise UsageError(f"there is no knob {reprlib.repr(name)}{choices(name, KNOBS)}")
        if why := KNOBS[name].refusal(kind):
            raise UnsupportedFaultError(f"{KNOBS[name].label}: {why}")


def with_watching(changes: Changes, knobs: Knobs, kind: NodeKind) -> dict[str, Value]:
    """Return the changes plus those that they imply for nodes whose disk is emulated by tracing (a real server).

    The tracer runs only in power-loss mode. So an emulated disk or a sync time switches that mode on, and switching it
    off resets the sync time. Raises `UsageError` if the mode is switched off while one of the two needs it.
    """
    if not kind.needs_watcher:
        return dict(changes)
    # The disk after the change: the given one, or else that of a given preset, or else the current one.
    hardware_texts = merged(texts_of(knobs), {"hardware": changes.get("hardware")})
    disk = changes.get("disk", hardware_texts["disk"])
    if changes.get("power_loss") is False:
        if disk:
            raise UsageError(f"disk: with {kind.flag}, it needs power-loss mode; add --disk none")
        if changes.get("sync_ms"):
            raise UsageError(f"sync time: with {kind.flag}, it needs power-loss mode")
        return {**changes, "sync_ms": 0}
    needs_mode = (changes.get("sync_ms") or disk) and not knobs.power_loss
    return {**changes, "power_loss": True} if needs_mode else dict(changes)


def describe_change(before: Knobs, after: Knobs) -> str:
    """Return "sync policy: naive → group; writers: 64 → 1"; empty if nothing differs."""
    return "; ".join(
        f"{knob.label}: {knob.show(knob.of(before))} → {knob.show(knob.of(after))}"
        # Hardware comes first, because it may be the cause of changed timers.
        for knob in sorted(_ROWS, key=lambda knob: knob.part != "hardware")
        if knob.of(before) != knob.of(after)
        # Name the preset only if there is one; "custom" adds nothing to the single settings.
        and (knob.name != "hardware" or after.hardware in PRESETS)
    )
