"""The logs of a cluster and their partitions: one JSON value in group 0. Clients change it by compare-and-set.

A *sequencer* is the node that gives a partition's records their offsets, and an *epoch* is its period in that role.
The *node set* is the nodes that store an epoch's records. Each batch goes to N of them, and is acknowledged once W
have stored it. A new sequencer *seals* the old epoch: it makes enough nodes refuse the old sequencer's writes.
"""

from collections.abc import Callable, Set
from itertools import combinations
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from node import limits
from node.dlog.copysets import NO_REGIONS, Regions, alternating, rendezvous, with_substitutes
from node.dlog.quorums import Placement, Promises, Replication
from node.dlog.records import Natural, Nodes
from node.formats import check_json_format, encode_versioned

CATALOG_KEY: Final = b"/dlog/catalog"
FORMAT: Final = 1
NAME_PATTERN: Final = r"^[A-Za-z0-9._-]{1,249}\Z"
HASHES: Final = 1 << 32
"""The hash of a key is its CRC-32C."""
PARTITIONS_MAX: Final = limits.PARTITIONS_MAX
REMOVED_MAX: Final = 4 * PARTITIONS_MAX
"""A node that misses the removal of more partitions than this keeps the records of the first ones."""
REMEDY: Final = (
    "restore its earlier value (raftdeck kv saves it in replaced-keys/ of the data directory), or"
    " restore a backup; to discard the records: raftdeck dlog forget"
)
UNLISTED: Final = (
    f"the nodes store records, but the key {CATALOG_KEY.decode()} lists no log for them; {REMEDY}"
)


class Partition(msgspec.Struct, frozen=True, omit_defaults=True):
    """It takes the keys with low ≤ hash < high. People name it by its place in `LogSpec.partitions`."""

    id: Natural
    """Never used again, in any log."""
    low: int
    high: int
    parents: tuple[int, ...] = ()
    """The ids of the partitions that had its keys before. It opens when they have ended."""
    closed: bool = False
    """Whether it shall end, because it was split or merged."""


class Segments(msgspec.Struct, frozen=True):
    """Kafka's rules for when a record may be compacted."""

    size: Natural
    time_ms: Natural
    """A batch begins a new segment if the active one would exceed this size, or this span of record times."""
    lag_ms: Natural = 0
    """A segment stays as it is until all its records are so old."""
    dirty_ratio: float = 0.0
    """A pass begins when more than this share of its bytes is new to it."""


def retention_s(time_ms: int) -> int:
    """Convert Kafka's `retention.ms` to `LogSpec.retain_s`, rounding up. A negative time means no limit."""
    return 0 if time_ms < 0 else max(1, -(-time_ms // 1000))


class _Topic(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of `LogSpec` that Kafka's requests set."""

    configs: tuple[tuple[str, str], ...] = ()
    """Names and values, for DescribeConfigs. The other fields determine what nodes do."""
    default_retention_ms: int = -1
    """It counts while `configs` has no `retention.ms`."""
    is_dated: bool = False
    """Whether `retain_s` comes from Kafka's `retention.ms`, and so counts from the times in the records."""
    segments: Segments | None = None
    """None: compaction does not wait."""
    assigned: tuple[Nodes, ...] = ()
    """By partition number: the nodes that store it while they are up."""


class LogSpec(_Topic, frozen=True):
    """The settings of one log."""

    name: Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]
    partitions: tuple[Partition, ...] = ()
    replication: Replication = Replication()
    nodes: Nodes = ()
    """The nodes that may store records. Empty: all."""
    sequencer_stores: bool = True
    """False: the sequencer only coordinates, and is not in the node set."""
    retain_s: Natural = 0
    retain_bytes: Natural = 0
    """For each partition. 0 means no limit, also for `retain_s`."""
    compact: bool = False
    """Whether a record may be removed when a later one has the same key."""

    def candidates(self, members: Nodes, sequencer: int) -> Nodes:
        """Return the nodes from which a sequencer chooses the node set."""
        allowed = with_substitutes(self.nodes, members) if self.nodes else members
        return tuple(node for node in allowed if self.sequencer_stores or node != sequencer)

    def placement(
        self,
        partition: int,
        members: Nodes,
        sequencer: int,
        up: Set[int],
        *,
        regions: Regions = NO_REGIONS,
    ) -> Placement:
        """Choose the nodes that store the records of a partition's new epoch.

        With the copyset rule "partition", choose N nodes, and prefer the assigned nodes and then the sequencer.
        With the other rules, choose every candidate that is `up`. A dead node is included only if fewer than N are
        up, because it would use up one of the failures that the next seal tolerates.
        """
        replication = self.replication
        nodes = self.candidates(members, sequencer)
        if replication.copysets == "partition":
            # Order the nodes by a hash of the partition, so that partitions spread evenly. Put the sequencer first.
            order = sorted(rendezvous(partition, nodes), key=lambda node: node != sequencer)
            if regions:  # a dead node must not take the turn of its region
                order = alternating(sorted(order, key=lambda node: node not in up), regions)
            # Look up the nodes that were explicitly assigned to this partition, if there are any.
            for listed, assigned in zip(self.partitions, self.assigned, strict=False):
                if listed.id == partition:
                    order = _assigned_first(assigned, order)
            size = replication.n
        else:
            order = list(nodes)
            size = max(replication.n, len(up & set(nodes)))
        # The sort is stable, so the live nodes come first and keep their order of preference.
        order.sort(key=lambda node: node not in up)
        chosen = tuple(sorted(order[:size]))
        chosen_regions = tuple(regions.get(node, "") for node in chosen) if regions else ()
        return Placement(replication, chosen, regions=chosen_regions)

    def replicas(
        self, number: int, members: Nodes, first: int, *, regions: Regions = NO_REGIONS
    ) -> Nodes:
        """Return the N nodes that Kafka's clients see as the replicas of a partition, the preferred leader first.

        The list does not depend on which nodes are up. Explicitly assigned nodes come first. The others follow in
        the order of their numbers, beginning at node `first` and wrapping around, and alternate between the
        regions.
        """
        assigned = self.assigned[number] if number < len(self.assigned) else ()
        # No node has the number 0, so no candidate is left out for being the sequencer.
        ring = sorted(self.candidates(members, 0), key=lambda node: (node < first, node))
        if regions:
            ring = alternating(ring, regions)
        return tuple(_assigned_first(assigned, ring)[: self.replication.n])

    def promises(self, members: Nodes) -> Promises:
        """Compute how many failures the log tolerates, by trying all sets of failed nodes.

        A sequencer needs a Raft majority of the `members`, so writes, failovers and reads tolerate at most a minority.
        `seal` in the result counts something else: the nodes of the node set that must answer to seal an epoch.
        """
        everyone = set(members)
        minority = (len(members) - 1) // 2
        # Take a typical placement: partition 0, with the first allowed node as its sequencer and all nodes up.
        placement = self.placement(0, members, (self.nodes or members)[0], everyone)

        def tolerated(holds: Callable[[Set[int]], bool], at_most: int) -> int:
            """Return the most nodes, up to `at_most`, that may fail in any combination while `holds` stays true."""
            for count in range(1, at_most + 1):
                if not all(holds(everyone - set(down)) for down in combinations(members, count)):
                    return count - 1
            return at_most

        def can_continue(up: Set[int]) -> bool:
            """Tell whether a write quorum remains, whichever of these nodes becomes the sequencer."""
            return all(
                len(up & set(self.candidates(members, sequencer))) >= self.replication.w
                for sequencer in up
            )

        # While a seal is possible, every acknowledged record has a copy on a live node. A failover and a read both
        # need a new sequencer, and so both a seal and a Raft majority.
        durable = tolerated(placement.can_seal, len(members))
        return Promises(
            durable=durable,
            writes=tolerated(placement.can_write, minority),
            failover=tolerated(can_continue, min(durable, minority)),
            reads=tolerated(placement.can_read, min(durable, minority)),
            seal=len(placement.nodes) - durable,
        )


def _assigned_first(assigned: Nodes, order: list[int]) -> list[int]:
    """Move the assigned nodes to the front of `order`. Ignore those that it does not have."""
    return [node for node in dict.fromkeys((*assigned, *order)) if node in order]


def without_default_retention(log: LogSpec) -> LogSpec:
    """Return a log's settings without the default retention time. An explicitly set retention stays."""
    # If `retain_s` came from Kafka's settings but the topic has no "retention.ms", it came from the default.
    if log.is_dated and "retention.ms" not in dict(log.configs):
        log = replace(log, retain_s=0, is_dated=False)
    return replace(log, default_retention_ms=-1)


def _upgraded(log: LogSpec) -> LogSpec:
    """Fill in `is_dated` for a log from an older catalog, which lacks that field.

    The field is true if the log's `retain_s` matches its Kafka setting "retention.ms".
    """
    text = dict(log.configs).get("retention.ms", "")
    return replace(log, is_dated=text.isdecimal() and log.retain_s == retention_s(int(text)))


class Catalog(msgspec.Struct, frozen=True):
    """All logs."""

    logs: tuple[LogSpec, ...] = ()
    removed: tuple[Natural, ...] = ()
    """The ids of the partitions of removed logs. So a catalog that is deleted by mistake deletes no record."""

    @property
    def partition_ids(self) -> set[int]:
        """The partitions of all logs, also of removed ones."""
        return {*self.removed, *(partition.id for log in self.logs for partition in log.partitions)}

    def encode(self) -> bytes:
        """Return the value for `CATALOG_KEY`."""
        return encode_versioned(self, FORMAT)

    @classmethod
    def decode(cls, value: bytes) -> Catalog:
        """Decode and check a value. Raises ValueError, `NewerFormatError`."""
        check_json_format(f"the key {CATALOG_KEY.decode()}", value, FORMAT)
        try:
            catalog = msgspec.json.decode(value, type=cls)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ValueError(str(error)) from None
        # Older releases did not write this field. In their catalogs it must be derived from the other settings.
        if b'"is_dated":' in value:
            return catalog
        return replace(catalog, logs=tuple(map(_upgraded, catalog.logs)))
