"""What sequencers, recovery and repair need from their node. `node.dlog.service` provides it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol

import msgspec

from node.dlog.catalog import LogSpec, Partition
from node.dlog.copysets import Regions
from node.dlog.epochs import PartitionState
from node.dlog.loop import Loop, Signal
from node.dlog.records import Nodes
from node.dlog.status import NodeSet


class Known(msgspec.Struct):
    """A partition, as far as this node has applied group 0 and the partition's own group."""

    log: LogSpec
    number: int
    state: PartitionState = PartitionState()
    changed: Signal = msgspec.field(default_factory=Signal)
    """Fires for all news: about these fields, the members, the parents, and the sequencer on this node."""

    @property
    def partition(self) -> Partition:
        """Its entry in the catalog."""
        return self.log.partitions[self.number]

    def placed_sets(self) -> Iterator[tuple[NodeSet, tuple[str, ...]]]:
        """Yield the node set of each epoch that is open or has records, with its `Placement.regions`."""
        how = self.log.replication
        nodes_min = how.w + (not self.log.sequencer_stores)
        for epoch in self.state.epochs:
            if epoch.end is None or epoch.end > max(epoch.start, self.state.start):
                yield NodeSet(
                    self.log.name, epoch.placement.nodes, (how.n, how.w, how.r), how.copysets,
                    how.scatter, epoch.end is None, nodes_min,
                ), epoch.placement.regions  # fmt: skip


class Host(Protocol):
    """One node."""

    node: int
    loop: Loop
    members: Nodes
    leaving: Nodes
    regions: Regions
    round_trip_ns: int
    """The longest one between two regions."""
    partitions: dict[int, Known]
    window_bytes: int
    """The size of the batches that its sequencers have not released."""

    async def confirm(self) -> None:
        """Wait until the catalog and `members` are at least as new as this call (`node.dlog.barrier`)."""

    def up(self) -> set[int]:
        """Return this node, and those that it has heard lately. Only a leader hears all."""

    def storing(self, partition: int) -> set[int]:
        """As the partition's sequencer, return the nodes that are `up`, have space, and have stored in this term."""

    def graylist(self) -> set[int]:
        """Return the nodes that have failed a recent probe."""

    async def probe(self) -> set[int]:
        """Ask all nodes for a durable write. Return those that succeed, and graylist the others."""

    def disconnected(self) -> set[int]:
        """Return the nodes whose connection has broken, and that have not been `up` since."""

    def pause_ns(self, usual_ns: int) -> int:
        """Return how long a routine task pauses: up to a second while the node is idle."""

    def wall_ms(self) -> int:
        """Return the Unix time."""

    def has_space(self, size: int) -> bool:
        """Tell whether the disk takes a new batch. On a desk, all nodes share it."""

    def propose(self, partition: int, term: int, state: PartitionState) -> bool:
        """Propose a state to the partition's group. False if we cannot do that now, in this term."""

    async def drain(self, partition: int) -> None:
        """Wait briefly until the partition's group has no batch in flight. Call `end_term` next."""

    def hand_over(self, group: int, node: int) -> None:
        """Transfer a group to a node that can serve its partitions."""

    def end_term(self, partition: int, term: int) -> None:
        """Campaign for the next term of the partition's group, if we still lead in this one."""


def names(nodes: Iterable[int]) -> str:
    """Return "n1, n3"."""
    return ", ".join(f"n{node}" for node in sorted(nodes))
