"""What a frame says about the knobs (`cluster.emulator.knobs.table`) and about the cluster's own load."""

from dataclasses import dataclass
from typing import Final

TUNED: Final = "tuned"
"""The kind of the event for a change of knobs."""
AUDITED: Final = "audited"
"""The kind of the event that reports whether acknowledged writes of the load were lost."""
STRETCHED: Final = "stretched"
"""The kind of the event for an election timeout that a busy node has made longer."""
LOAD_WINDOW_S: Final = 2.0
"""The time that the rates and latencies of `LoadFigures` cover. On emulated devices, it is at least two latencies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Knobs:
    """The value of each knob. docs/reference/knobs.md explains them."""

    load: bool = False
    rate: float = 0
    """0: unlimited."""
    arrivals: str = "even"
    writers: int = 64
    value_bytes: int = 1024
    read_percent: int = 0
    read_mode: str = "linearizable"
    client_batching: bool = False
    load_regions: str = ""
    load_type: str = "keys"
    partitions: int = 1
    write_quorum: int = 2
    copysets: str = "partition"
    coordinator: bool = False
    sync: str = "group"
    batch: int = 0
    """0: unlimited."""
    wait_ms: float = 0
    commit_delay_ms: float = 20
    sync_ms: float = 0
    compression: str = "none"
    kept_bytes: int = 256 << 20
    nodes: int = 3
    """The wanted number. The members may still be changing."""
    engine: str = "memory"
    power_loss: bool = False
    wal: str = "natural"
    """The fields of the log's policy that no other knob shows, if they differ from the default."""
    slow: bool = False
    heartbeat_ms: int = 50
    election_ms_min: int = 150
    election_ms_max: int = 300
    """Slow motion multiplies these three."""
    stretch: bool = True
    leader_region: str = ""
    hardware: str = "none"
    """The preset that has the next five values, or "custom"."""
    disk: str = ""
    nic: str = ""
    regions: str = ""
    round_trips: str = ""
    client_region: str = ""
    """These five are written as the options of `raftdeck tune` are."""

    @property
    def is_durable(self) -> bool:
        """Whether an acknowledged write survives a power cut."""
        return self.sync != "off"

    @property
    def is_poisson(self) -> bool:
        """Whether the load is an open loop with random arrivals."""
        return self.arrivals == "poisson" and self.rate > 0

    @property
    def writes_records(self) -> bool:
        """Whether the load appends to a distributed log."""
        return self.load_type == "records"

    @property
    def has_reads(self) -> bool:
        """Whether the load reads while it is on."""
        return self.read_percent > 0 and not self.writes_records

    @property
    def policy(self) -> str:
        """The sync policy in words: "group commit, batch 10, wait 5 ms"."""
        if self.sync == "naive":
            return "naive, one fsync per write"
        words = ["group commit" if self.is_durable else "no fsync"]
        if self.batch:
            words.append(f"batch {self.batch:,}")
        if self.wait_ms:
            words.append(f"wait {self.wait_ms:g} ms")
        return ", ".join(words)


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionLoad:
    """What the load measures in one of its regions."""

    region: str
    writes_per_s: float = 0
    p50_ms: float | None = None
    p99_ms: float | None = None
    read_p50_ms: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadFigures:
    """What the cluster's own load measures as a client. Rates and latencies cover the last two seconds."""

    writes_per_s: float = 0
    bytes_per_s: float | None = 0
    """Acknowledged keys and values. None if a user's client carries the load."""
    p50_ms: float | None = None
    p99_ms: float | None = None
    writers: int = 0
    """Writes that may be under way. With large values this is less than the knob says."""
    acked: int = 0
    """This and the next two count from the cluster's start."""
    lost: int = 0
    """Acknowledged writes that the cluster no longer has."""
    audits: int = 0
    """How often the load has read its keys back, to count `lost`."""
    is_auditing: bool = False
    """A node has ended or a leader has changed, and `lost` does not cover that yet."""
    problem: str = ""
    """Why the load has switched itself off, or why its writes fail."""
    unchecked: int = 0
    """Acknowledged writes to keys that vanished while syncs were on. A delete and a loss look the same."""
    reads_per_s: float = 0
    read_p50_ms: float | None = None
    read_p99_ms: float | None = None
    stale_per_s: float = 0
    reads: int = 0
    """Answered reads. This and `stale` count from the last change of the read mode."""
    stale: int = 0
    """Answers that lacked a write which was acknowledged before the read began."""
    queued: int = 0
    """With Poisson arrivals: operations that are due, and wait to be sent."""
    unsent: int = 0
    """Those that found this queue full, since the load's settings last changed."""
    is_finishing: bool = False
    """The settings have changed, and operations of the earlier ones are still under way."""
    regions: tuple[RegionLoad, ...] = ()
    """Empty unless the knob `load_regions` is set."""

    @property
    def is_overloaded(self) -> bool:
        """Whether more operations are queued than are answered in 0.1 s. Up to two are normal at any rate."""
        return self.queued > max(2, (self.writes_per_s + self.reads_per_s) / 10)

    @property
    def overload(self) -> str:
        """The queue in words: "overload: 812 requests wait, 40 dropped". Empty while the cluster keeps up."""
        dropped = f", {self.unsent:,} dropped" if self.unsent else ""
        return f"overload: {self.queued:,} requests wait{dropped}" if self.is_overloaded else ""


@dataclass(frozen=True, slots=True)
class Audit:
    """What the load found when it read its keys back."""

    epoch: int
    """The supervisor's count of process changes and elections when the reading began."""
    lost: int
    vanished: int
    """Acknowledged writes to keys that are gone, or were created anew. A user's delete has this effect too."""
