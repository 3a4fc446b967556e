"""What the simulator knows of the cluster's past. A restore takes this back, together with the disks."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from cluster.testing.sim.checks.invariants import GroupInvariants
from cluster.testing.sim.checks.oracle import Applied, Op
from node.raft.types import GroupId, Index, NodeId


@dataclass(slots=True)
class Timeline:
    """One history of the cluster. Each list has one item per group."""

    watches: list[GroupInvariants]
    floors: list[list[tuple[int, int]]]
    """Each rise of the highest acknowledged revision: when, and to what."""
    bodies: list[dict[tuple[int, int], Applied]]
    """The applied batches, by term and first index. Without syncs, two may have the same index."""
    times: dict[tuple[GroupId, int, int], tuple[int, int]] = field(default_factory=dict)
    """By group, term and first index: the leader's time in a batch (ms), and when it was first applied (ns)."""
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
        return {Index(base): self.bodies[group][term, base] for term, base in self.places(group)}

    def places(self, group: GroupId) -> list[tuple[int, int]]:
        """Return term and first index of these batches."""
        places = ((meta.term, meta.base_index) for meta in self.watches[group].committed)
        return list(takewhile(self.bodies[group].__contains__, places))

    def lost_revisions(self, group: GroupId) -> dict[int, int]:
        """Return the revisions after the applied batches that are not among them, and since when (ns) each exists."""
        lost: dict[int, int] = {}
        for place in self.bodies[group].keys() - self.places(group):
            _, at_ns = self.times[group, *place]
            for outcome in self.bodies[group][place][2]:
                lost[outcome.revision] = min(at_ns, lost.get(outcome.revision, at_ns))
        return lost
