"""What a choice of N, W, R and copysets promises. The protocol and the displays use the same functions.

Each batch is sent to a *copyset* of N nodes, and is acknowledged once a *write quorum* of W has stored it. A reader
needs R of them. Copysets are drawn from the *node set*, the storage nodes of one epoch.
"""

from collections.abc import Set
from itertools import chain
from typing import Annotated, Final

import msgspec

from node.dlog.copysets import Regions, Rule, possible, possible_across, stable_hash
from node.dlog.records import Nodes

COPIES_MAX: Final = 5
"""So 15 nodes have at most 3,003 copysets, and a check of all of them takes 1 ms."""
_Copies = Annotated[int, msgspec.Meta(ge=1, le=COPIES_MAX)]


class Replication(msgspec.Struct, frozen=True):
    """How a log copies its records."""

    n: _Copies = 3
    """The size of a copyset."""
    w: _Copies = 2
    """This many copies are durable before a record is acknowledged."""
    r: _Copies = 1
    """This many nodes must say that they have a record before a consumer takes it."""
    copysets: Rule = "partition"
    block: Annotated[int, msgspec.Meta(ge=1, le=1 << 40)] = 1 << 15
    """With "sticky": offsets in a block. With records of 1 KiB, these are LogDevice's 32 MiB."""
    scatter: Annotated[int, msgspec.Meta(ge=1, le=14)] = 2
    """With "cidon": the scatter width."""


class _Spread(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    regions: tuple[str, ...] = ()
    """The region of each node when the epoch opened. It is stored, because the copysets depend on it."""


class Placement(_Spread, frozen=True):
    """A way to copy records, on a node set. `up` always means the nodes that answer."""

    replication: Replication
    nodes: Nodes

    @property
    def copysets(self) -> tuple[Nodes, ...]:
        """Every copyset that a batch may have. They are smaller than N if the cluster has shrunk."""
        replication = self.replication
        copies = min(replication.n, len(self.nodes))
        if self.regions:
            return possible_across(
                replication.copysets, self.nodes, copies, replication.scatter, self.regions
            )
        return possible(replication.copysets, self.nodes, copies, replication.scatter)

    def has_moved(self, regions: Regions) -> bool:
        """Tell whether a node is now in another region than this placement assumes."""
        return self.regions != tuple(regions[node] for node in self.nodes if node in regions)

    def pick(self, partition: int, offset: int, up: Set[int]) -> Nodes | None:
        """Choose the copyset for the batch at `offset`. Return None if no copyset has W nodes that are `up`.

        A hash of the partition and the offset selects the first copyset to try, and the others follow in turn. The
        rule "sticky" hashes the offset's block instead, so that consecutive batches go to the same nodes.
        """
        replication = self.replication
        copysets = self.copysets
        block = offset // replication.block if replication.copysets == "sticky" else offset
        first = stable_hash(partition, block) % len(copysets) if len(copysets) > 1 else 0
        in_turn = (copysets[index] for index in chain(range(first, len(copysets)), range(first)))
        return next(
            (copyset for copyset in in_turn if len(up & set(copyset)) >= replication.w), None
        )

    def can_write(self, up: Set[int]) -> bool:
        """Tell whether any copyset has a write quorum."""
        return self.pick(0, 0, up) is not None

    def can_seal(self, up: Set[int]) -> bool:
        """Tell whether the other nodes have no write quorum in any copyset.

        Then they cannot acknowledge a record, and every acknowledged record has a copy in `up`.
        """
        return all(len(set(copyset) - up) < self.replication.w for copyset in self.copysets)

    def can_read(self, up: Set[int]) -> bool:
        """Tell whether every record can be read, once it has all its N copies."""
        return all(len(up & set(copyset)) >= self.replication.r for copyset in self.copysets)


class Promises(msgspec.Struct, frozen=True):
    """How many nodes may fail, whichever they are."""

    durable: int
    """This many disks may be lost at once, and no acknowledged record is lost."""
    writes: int
    """This many nodes may be down, and a living sequencer continues in its epoch."""
    failover: int
    """This many nodes may be down, and a new sequencer can seal the epoch and write."""
    reads: int
    """This many nodes may be down, and consumers get all records. They need copies and a sequencer."""
    seal: int
    """A seal needs this many nodes, and any nodes of the node set will do."""

    def lines(self) -> list[str]:
        """Return the promises as lines of text."""
        return [
            f"disks that may die at once without losing an acknowledged record: {self.durable}",
            f"nodes that may be down: {self.writes} for writes, {self.failover} for a failover, {self.reads} for reads",
            f"a new sequencer must seal {self.seal} of the storage nodes",
        ]
