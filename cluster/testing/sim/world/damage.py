"""Simulates faults that destroy stored data: short writes, flipped bits, emptied and swapped directories.

`FaultPlay` decides when a fault begins and ends, and which node it hits. This module damages the disks. It
asks `cluster.testing.sim.world.atlas` first. If a node must not be damaged now, the fault is skipped, and the trace says
so.
"""

import errno
from collections.abc import Sequence
from enum import Enum
from typing import Final, Protocol

from cluster.testing.sim.world.atlas import FaultAtlas, turn_bits
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from node.raft.types import NodeId
from wal.faults.draws import Stream

_SWAPPED: Final = 2


class RotMoment(Enum):
    """When the bits flip."""

    RUNNING = "running"
    """Before a later start. In this life the node also has the data in memory."""
    STARTED = "started"
    """Just after a start: the node has read its log and keeps nothing in memory, so it must read it
    again."""
    DOWN = "down"
    """Before the start at the end of the fault."""


class DamagedWorld(Protocol):
    """What the damage needs from the world."""

    plan: Plan
    nodes: dict[NodeId, SimNode]

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""


class DamagePlay:
    """Damages the disks of one world, as far as its atlas allows."""

    def __init__(self, world: DamagedWorld) -> None:
        """Damage the disks of `world`."""
        self._world = world
        self.atlas = FaultAtlas([tuple(world.nodes)])

    def spare(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> tuple[NodeId, ...]:
        """Return the victims that may be damaged. For a swap it is a pair, or none."""
        atlas = self.atlas
        if fault.kind is FaultKind.SHORT_WRITE:
            return tuple(victims)
        if fault.kind is FaultKind.SWAP:
            return self._pair(fault, victims)
        admitted: list[NodeId] = []
        for victim in victims:
            if atlas.may_damage(victim, admitted):
                admitted.append(victim)
        return tuple(admitted)

    def _pair(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> tuple[NodeId, ...]:
        present = [node.node for node in self._world.nodes.values() if not node.retired]
        others = Stream(self._world.plan.seed, "swap", fault.number).shuffled(present)
        ordered = dict.fromkeys([*victims[:1], *others])
        pair = [node for node in ordered if self.atlas.may_swap(node)][:_SWAPPED]
        return tuple(pair) if len(pair) == _SWAPPED else ()

    # ---- what happens to a disk ----------------------------------------------------------

    def shorten(self, fault: ScheduledFault, node: NodeId) -> None:
        """Let the next write of a node store only a part."""
        stream = Stream(self._world.plan.seed, "short", fault.number, node)
        code = errno.EIO if fault.amount else errno.ENOSPC
        self._world.nodes[node].disk.short = stream, code

    def moment_of_rot(self, fault: ScheduledFault, node: NodeId) -> RotMoment:
        """Draw what a node does when its bits flip. Each moment tests another check of the product."""
        stream = Stream(self._world.plan.seed, "rot moment", fault.number, node)
        return stream.pick(tuple(RotMoment))

    def rot(self, fault: ScheduledFault, node: NodeId) -> None:
        """Flip bits on a node's disk."""
        stream = Stream(self._world.plan.seed, "rot", fault.number, node)
        disk = self._world.nodes[node].disk
        flips = turn_bits(disk, fault.amount, stream, self.atlas.flips.get(node, ()))
        if flips:
            self.atlas.flips.setdefault(node, []).extend(flips)
        for flip in flips:
            self._world.note(f"node {node}: a bit flips in {flip.path}, byte {flip.offset}")

    def wipe(self, fault: ScheduledFault, node: NodeId) -> None:
        """Empty the directory of a stopped node. With an amount, its small files stay."""
        disk = self._world.nodes[node].disk
        disk.wipe()
        if not fault.amount:
            disk.kept.clear()
        self.atlas.wiped.add(node)

    def swap(self, fault: ScheduledFault, pair: Sequence[NodeId]) -> None:
        """Swap the directories of two stopped nodes. The second call swaps them back."""
        one, other = (self._world.nodes[node].disk for node in pair)
        one.exchange(other)
        if not fault.amount:
            one.kept, other.kept = other.kept, one.kept
        self.atlas.swapped ^= set(pair)
