"""Plays a list of faults: decides which nodes each fault hits, and ends it."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Protocol

from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.world.atlas import FaultAtlas
from cluster.testing.sim.world.damage import DamagedWorld, DamagePlay, RotMoment
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.outages import NOISE, OUTAGES, AtEnd, Outages, victims_of
from cluster.testing.sim.world.schedule import (
    CLOCKS,
    DAMAGE,
    DEATHS,
    LIVES,
    FaultKind,
    ScheduledFault,
)
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream

_TRAP_NS = 60 * MS
"""How long a kill waits for a write. An idle node writes nothing for a heartbeat interval."""
_RESTART_NS = 100 * MS
_FUSE_PERMILLE = 150
_FUSE_MAX = 8


class FaultyWorld(DamagedWorld, Protocol):
    """What faults need from the world."""

    heap: EventHeap
    network: Network

    def leader(self) -> NodeId | None:
        """Return the leader of the first group, if there is one."""

    def connection_lost(self, node: NodeId) -> None:
        """Let all peers and clients notice that a node's process has died."""

    def fault_began(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Called when a fault begins."""

    def sometimes(self, mark: Mark) -> None:
        """Note that a situation was reached."""

    def change_members(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> bool:
        """Let the operator remove and add nodes. False if the atlas does not allow it."""

    def begin_life_fault(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Begin a fault of `LIVES`."""


class FaultPlay:
    """Begins and ends the faults of one world.

    If faults overlap, a node stays down until the last one ends.
    """

    def __init__(self, world: FaultyWorld) -> None:
        """Play the faults in `world`."""
        self._world = world
        self._outages = Outages(world, world.plan.seed, self.boot, rings=world.plan.rings)
        self._restarts = Stream(world.plan.seed, "restarts")
        self._damage = DamagePlay(world)
        self._swaps: dict[int, tuple[ScheduledFault, tuple[NodeId, ...]]] = {}
        self._exits = 0

    @property
    def atlas(self) -> FaultAtlas:
        """What was damaged so far, and what may still be damaged."""
        return self._damage.atlas

    def schedule(self, faults: Sequence[ScheduledFault]) -> None:
        """Put the faults on the heap."""
        for fault in faults:
            self._world.heap.at(fault.at_ns, self._begin, fault)

    def strike(
        self, fault: ScheduledFault, victims: tuple[NodeId, ...]
    ) -> tuple[tuple[NodeId, ...], Callable[[], object]]:
        """Begin a fault now, without a set end. Return the nodes that it hits, and what ends it."""
        if fault.kind in DAMAGE:
            victims = self._damage.spare(fault, victims)
        ending = ExitStack()
        if victims:
            self._apply(fault, victims, ending.callback)
        return victims, ending.close

    def heal(self) -> None:
        """End all faults: repair the links and disks, and start every process.

        Restart nodes with corrupted disks, so that recovery detects the damage. Nodes whose data is
        damaged or wiped stay down.
        """
        world = self._world
        for number in sorted(self._swaps):
            self._put_back(number)
        self._outages.heal_links()
        for node in world.nodes.values():
            if node.up and node.node in self.atlas.flips:
                node.kill()
                world.connection_lost(node.node)
            node.disk.full = False
            node.disk.short = None
            node.disk.failing_syncs = node.disk.failing_writes = 0
            node.clock.run_at(1000)
            self._outages.heal_node(node.node)

    def restart_later(self, node: NodeId) -> None:
        """Restart a process that has ended by itself."""
        self._exits += 1
        number = -self._exits
        self._outages.down[node].add(number)
        self._world.heap.after(_RESTART_NS, self.revive, node, number)

    # ---- one fault -----------------------------------------------------------------------

    def _begin(self, fault: ScheduledFault) -> None:
        if self._outages.is_healed:
            return
        victims = self._victims(fault)
        if fault.kind in DAMAGE:
            victims = self._damage.spare(fault, victims)
            if not victims:
                self._world.note(f"fault {fault} affects no node: the atlas allows none")
                return
        if fault.kind in LIVES:
            self._world.begin_life_fault(fault, victims)
            return
        if fault.kind is FaultKind.MEMBERS:
            self._world.fault_began(fault, victims)
            if not self._world.change_members(fault, victims):
                self._world.note(f"fault {fault} changes nothing: too few good disks")
            return
        if fault.kind in DEATHS and fault.amount:
            self._await_write(fault, victims)
            return
        self.hit(fault, victims)

    def _await_write(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Strike in the middle of the next write of the first victim, or after a while."""
        fired = False

        def fire() -> None:
            nonlocal fired
            if not fired and not self._outages.is_healed:
                fired = True
                self.hit(fault, victims)

        self._world.nodes[victims[0]].trap = fire
        self._world.heap.after(_TRAP_NS, fire)

    def hit(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Begin a fault now, for its duration."""
        heap = self._world.heap
        self._apply(fault, victims, partial(heap.at, heap.now + fault.duration_ns))

    def _apply(self, fault: ScheduledFault, victims: tuple[NodeId, ...], at_end: AtEnd) -> None:
        self._world.fault_began(fault, victims)
        if fault.kind in OUTAGES:
            hit = tuple(self._world.nodes) if fault.kind in NOISE else victims
            self._outages.begin(fault, hit, at_end)
        elif fault.kind in DAMAGE:
            self._hurt(fault, victims, at_end)
        elif fault.kind in CLOCKS:
            for node in victims:
                self._change_clock(node, fault)
                at_end(self._end_clock, node, fault)
        else:
            for node in victims:
                self._change_disk(node, fault, 1)
                at_end(self._end_disk, node, fault)

    def _hurt(self, fault: ScheduledFault, victims: tuple[NodeId, ...], at_end: AtEnd) -> None:
        """Remove the stored data, or a part of it."""
        damage = self._damage
        if fault.kind is FaultKind.SWAP:
            for node in victims:
                self.kill(node, fault)
            damage.swap(fault, victims)
            self._swaps[fault.number] = fault, victims
            for node in victims:
                self.revive(node, fault.number)  # it fails: the data belongs to another node
            at_end(self._put_back, fault.number)
            return
        for node in victims:
            if fault.kind is FaultKind.WIPE:
                self.kill(node, fault)
                damage.wipe(fault, node)
                at_end(self.revive, node, fault.number)
            elif fault.kind is FaultKind.ROT:
                self._rot(fault, node, at_end)
            else:
                damage.shorten(fault, node)
                at_end(self._end_short, node)

    def _rot(self, fault: ScheduledFault, node: NodeId, at_end: AtEnd) -> None:
        moment = self._damage.moment_of_rot(fault, node)
        if moment is not RotMoment.RUNNING:
            self.kill(node, fault)
        if moment is RotMoment.STARTED:
            self.revive(node, fault.number)
        self._damage.rot(fault, node)
        if moment is RotMoment.DOWN:
            at_end(self.revive, node, fault.number)

    def _end_short(self, node: NodeId) -> None:
        self._world.nodes[node].disk.short = None

    def _put_back(self, number: int) -> None:
        """Swap the directories back, and start their nodes."""
        if number not in self._swaps:
            return
        fault, pair = self._swaps.pop(number)
        for node in pair:
            self.kill(node, fault)
        self._damage.swap(fault, pair)
        for node in pair:
            self._world.nodes[node].out = ""
            self.revive(node, fault.number)

    def _victims(self, fault: ScheduledFault) -> tuple[NodeId, ...]:
        """Return the nodes that have the role of the victims now."""
        world = self._world
        nodes = [node.node for node in world.nodes.values() if not node.retired]
        if fault.victims == "lost":
            return tuple(node for node in nodes if world.nodes[node].out)
        return victims_of(fault, world.plan.seed, nodes, world.leader())

    def kill(self, node: NodeId, fault: ScheduledFault) -> None:
        """See `Outages.kill`."""
        self._outages.kill(node, fault)

    def revive(self, node: NodeId, number: int) -> None:
        """See `Outages.revive`."""
        self._outages.revive(node, number)

    def boot(self, node: NodeId) -> None:
        """Start a node. Sometimes the power fails again during its recovery.

        A node that refused its data stays down until the data is repaired, and a removed one for good.
        """
        if self._world.nodes[node].out or self._world.nodes[node].retired:
            return
        fuse = None
        if not self._outages.is_healed and self._restarts.chance(_FUSE_PERMILLE):
            fuse = self._restarts.below(_FUSE_MAX)
        victim = self._world.nodes[node]
        if not victim.boot(fuse):
            if not self._outages.down[node] and not victim.out:
                self._world.note(f"node {node} loses power while it recovers")
                self._world.sometimes(Mark.POWER_IN_RECOVERY)
                self.restart_later(node)
        elif self._outages.paused[node]:
            self._world.nodes[node].pause()

    def _change_disk(self, node: NodeId, fault: ScheduledFault, sign: int) -> None:
        victim = self._world.nodes[node]
        if fault.kind is FaultKind.SYNC_ERROR:
            victim.disk.failing_syncs = 1 if sign > 0 else 0
        elif fault.kind is FaultKind.WRITE_ERROR:
            victim.disk.failing_writes = 1 if sign > 0 else 0
        else:
            victim.disk.full = sign > 0

    def _end_disk(self, node: NodeId, fault: ScheduledFault) -> None:
        if not self._outages.is_healed:
            self._change_disk(node, fault, -1)

    def _change_clock(self, node: NodeId, fault: ScheduledFault) -> None:
        victim = self._world.nodes[node]
        if fault.kind is FaultKind.CLOCK_RATE:
            victim.clock.run_at(fault.amount)
        else:
            victim.clock.jump(fault.amount * MS)
        victim.clock_changed()

    def _end_clock(self, node: NodeId, fault: ScheduledFault) -> None:
        if not self._outages.is_healed and fault.kind is FaultKind.CLOCK_RATE:
            self._world.nodes[node].clock.run_at(1000)
            self._world.nodes[node].clock_changed()
