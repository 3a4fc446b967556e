"""What a node reports about the distributed log, as a part of its status."""

from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Final, Literal, NamedTuple

from node.dlog.copysets import Rule
from node.dlog.quorums import Placement, Replication

Phase = Literal["electing", "sealing", "recovering", "opening", "active", "ended"]
ROWS_MAX: Final = 128
"""Partitions, and copysets, in one status. A row takes 10 µs, ten times a second."""
EPOCHS_MAX: Final = 4


@dataclass(frozen=True, slots=True)
class PartitionSnapshot:
    """One partition. The fields from `nodes` to `scatter` are those of its newest epoch."""

    id: int
    log: str
    number: int
    phase: Phase
    term: int
    sequencer: int = 0
    problem: str = ""
    """Why the sequencer cannot continue."""
    start: int = 0
    released: int = 0
    lag: int = 0
    """Records that have an offset and are not released."""
    epochs: tuple[tuple[int, int], ...] = ()
    """Number and first offset of the newest epochs."""
    nodes: tuple[int, ...] = ()
    quorums: tuple[int, int, int] = (1, 1, 1)
    """N, W and R."""
    copysets: Rule = "partition"
    scatter: int = 1
    unstable: int = 0
    """Released offsets from the oldest open transaction on."""
    replicas: tuple[int, ...] = ()
    """See `LogSpec.replicas`."""
    regions: tuple[str, ...] = field(default=(), kw_only=True)
    """The region of each of `nodes` when the epoch opened."""

    @property
    def placement(self) -> Placement:
        """Where the newest epoch stores its records."""
        return placement_of(self, self.regions)


class NodeSet(NamedTuple):
    """Where some epochs store their records. `log` names one of the logs that have such an epoch."""

    log: str
    nodes: tuple[int, ...]
    quorums: tuple[int, int, int]
    copysets: Rule
    scatter: int
    is_open: bool
    nodes_min: int
    """The running nodes that the log needs for writes."""

    @property
    def placement(self) -> Placement:
        """The same, with its methods, in a cluster without regions."""
        return placement_of(self, ())


def placement_of(row: PartitionSnapshot | NodeSet, regions: tuple[str, ...]) -> Placement:
    """Return the placement that a row of the status describes."""
    return Placement(
        Replication(*row.quorums, row.copysets, scatter=row.scatter), row.nodes, regions=regions
    )


@dataclass(frozen=True, slots=True)
class ConsumerGroupSnapshot:
    """One consumer group."""

    name: str
    members: int | None = None
    """None: the group is too large for the status, and only its name is known."""
    is_kafka: bool = False
    """Whether its members are Kafka's clients."""
    generation: int = 0
    offsets: tuple[tuple[int, int], ...] = ()
    """The id of a partition, and the committed offset in it."""


@dataclass(frozen=True, slots=True)
class DlogSnapshot:
    """One node. The counters begin with its process."""

    partitions: tuple[PartitionSnapshot, ...] = ()
    """Those that it leads, and those for which it knows no leader."""
    total: int = 0
    """How many partitions the cluster has."""
    copysets: tuple[tuple[tuple[int, ...], int], ...] = ()
    """How many records it stores of each copyset."""
    stored_bytes: int = 0
    written_bytes: int = 0
    fsyncs: int = 0
    repaired: int = 0
    """Records that it has copied from other nodes."""
    behind: int = 0
    """Released records for which it has not yet checked whether it needs a copy."""
    missing: int = 0
    """Records that no node had that answered."""
    members: tuple[int, ...] = ()
    """Empty until it has caught up with all groups. Until then, the other fields may be old."""
    leaving: tuple[int, ...] = ()
    """The nodes that it also asks for missing records."""
    moving: tuple[int, ...] = ()
    """The partitions for which it may still need a node that is not one of `members`."""
    blocked: tuple[int, ...] = ()
    """The partitions that it leads and cannot seal."""
    needed: tuple[int, ...] = ()
    """The nodes that may have the only copy of a record that is `missing`, or in a `blocked` partition."""
    node_sets: tuple[NodeSet, ...] = field(default=(), kw_only=True)
    """The distinct node sets of all partitions, whoever leads them. A membership change depends on them."""
    groups: tuple[ConsumerGroupSnapshot, ...] = field(default=(), kw_only=True)
    """The consumer groups, if it leads group 0 or knows no leader of it."""
    has_more_groups: bool = field(default=False, kw_only=True)
    repairing: int = field(default=0, kw_only=True)
    """In how many partitions it may lack copies from earlier epochs, or from before a membership change."""
    held: tuple[int, ...] = field(default=(), kw_only=True)
    """The partitions that it leads, and whose retention waits for an open transaction."""
    lacks_catalog: bool = field(default=False, kw_only=True)
    """Whether it stores records although the catalog is damaged or deleted."""
    unlisted: tuple[int, ...] = field(default=(), kw_only=True)
    """The ids of the partitions whose records it stores, although its catalog does not know them."""
    checked: tuple[tuple[int, int], ...] = field(default=(), kw_only=True)
    """The id of each partition, and the offset up to which it has repaired its copies."""
    due: tuple[tuple[int, int], ...] = field(default=(), kw_only=True)
    """The id of each partition that it leads, and what a node must have `checked` to be caught up."""
    retention_needs: tuple[int, ...] = field(default=(), kw_only=True)
    """The silent members for which the retention of its partitions waits."""
    written_records: int = field(default=0, kw_only=True)
    """The records in `written_bytes`, including copies for repairs and compactions."""
    fsync_p50_ns: int = field(default=0, kw_only=True)
    fsync_p99_ns: int = field(default=0, kw_only=True)
    sync_latency_us: tuple[int, ...] = field(default=(), kw_only=True)
    """These three are as in `WalSnapshot`, for the log that stores the records."""
    node_set_regions: tuple[tuple[str, ...], ...] = field(default=(), kw_only=True)
    """For each of `node_sets`, the regions of its nodes when its epochs opened."""


def placed_sets(report: DlogSnapshot) -> list[tuple[NodeSet, tuple[str, ...]]]:
    """Return each node set with its regions. Earlier releases report no regions."""
    return list(zip(report.node_sets, chain(report.node_set_regions, repeat(())), strict=False))
