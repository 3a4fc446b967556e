"""What sequencers, recovery and repair need from their node. `node.dlog.service` provides it."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Protocol

import msgspec

from node.dlog.catalog import LogSpec, Partition
from node.dlog.copysets import Regions
from node.dlog.epochs import PartitionState
from node.dlog.loop import Loop, Signal
from node.dlog.records import Nodes
from node.dlog.status import NodeSet

if TYPE_CHECKING:  # clients import this module, and must not load the node's runtime
    from node.dlog.liveness import Liveness
    from node.dlog.proposals import Proposals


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
        """Yield the storage nodes and replication settings of each epoch, paired with the regions of those nodes.

        An epoch is the range of offsets that one sequencer assigned. Closed epochs without records are skipped.
        """
        replication = self.log.replication
        # A write needs W storage nodes, and one more node if the sequencer stores no copy itself.
        nodes_min = replication.w if self.log.sequencer_stores else replication.w + 1
        for epoch in self.state.epochs:
            # The epoch is open, or it has records that are not trimmed.
            if epoch.end is None or epoch.end > max(epoch.start, self.state.start):
                node_set = NodeSet(
                    log=self.log.name,
                    nodes=epoch.placement.nodes,
                    quorums=(replication.n, replication.w, replication.r),
                    copysets=replication.copysets,
                    scatter=replication.scatter,
                    is_open=epoch.end is None,
                    nodes_min=nodes_min,
                )
                yield node_set, epoch.placement.regions


class Host(Protocol):
    """One node."""

    node: int
    loop: Loop
    liveness: Liveness
    proposals: Proposals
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

    async def drain(self, partition: int) -> None:
        """Wait briefly until the partition's group has no batch in flight. Call `Proposals.end_term` next."""

    def wall_ms(self) -> int:
        """Return the Unix time."""

    def has_space(self, size: int) -> bool:
        """Tell whether the disk has space for a new batch. On one machine, all nodes share that disk."""


def names(nodes: Iterable[int]) -> str:
    """Return "n1, n3"."""
    return ", ".join(f"n{node}" for node in sorted(nodes))
