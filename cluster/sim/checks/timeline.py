"""What the simulator knows of the cluster's past. A restore takes this back, together with the disks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from cluster.sim.checks.invariants import GroupInvariants
from cluster.sim.checks.oracle import Applied, Op
from node.raft.types import GroupId, Index, NodeId


@dataclass(slots=True)
class Timeline:
    """One history of the cluster. Each list has one item per group."""

    watches: list[GroupInvariants]
    floors: list[list[tuple[int, int]]]
    """Each rise of the highest acknowledged revision: when, and to what."""
    bodies: list[dict[int, Applied]]
    """The applied batches, by their first index."""
    times: dict[tuple[GroupId, int], tuple[int, int]] = field(default_factory=dict)
    """By group and first index: the leader's time in a batch (ms), and when it was first applied (ns)."""
    headers: dict[tuple[int, int, int], bytes] = field(default_factory=dict)
    """The header of each stored batch, by group, term and first index."""
    operations: list[Op] = field(default_factory=list)
    """The operations of all clients. It is filled when the timeline ends."""

    @staticmethod
    def begin(groups: int, voters: Sequence[NodeId]) -> Timeline:
        """Return the timeline of a cluster that has not started yet."""
        each = range(groups)
        watches = [GroupInvariants(voters) for _ in each]
        return Timeline(watches, [[(0, 0)] for _ in each], [{} for _ in each])

    def committed(self, group: GroupId) -> dict[Index, Applied]:
        """Return the committed batches that any node has applied, in order, by their first index."""
        bodies = self.bodies[group]
        places = (meta.base_index for meta in self.watches[group].committed)
        return {base: bodies[base] for base in takewhile(bodies.__contains__, places)}
