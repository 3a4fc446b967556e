"""Plays a list of faults: decides which nodes each fault hits, and ends it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Protocol

from cluster.sim.checks.coverage import Mark
from cluster.sim.world.atlas import FaultAtlas
from cluster.sim.world.damage import DamagedWorld, DamagePlay, RotMoment
from cluster.sim.world.heap import EventHeap
from cluster.sim.world.network import Network
from cluster.sim.world.schedule import CLOCKS, DAMAGE, DEATHS, LIVES, FaultKind, ScheduledFault
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream

_CUTS = (
    FaultKind.CUT, FaultKind.CUT_IN, FaultKind.CUT_OUT, FaultKind.BRIDGE, FaultKind.RING,
    FaultKind.RESET,
)  # fmt: skip
_SOFT = (FaultKind.LOSS, FaultKind.DELAY, FaultKind.CORRUPT)
_TRAP_NS = 60 * MS
"""How long a kill waits for a write. An idle node writes nothing for a heartbeat interval."""
_RESTART_NS = 100 * MS
_FUSE_PERMILLE = 150
_FUSE_MAX = 8
_AtEnd = Callable[..., object]
"""Takes a function and its arguments, and calls it when the fault ends."""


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
        self._down: defaultdict[NodeId, set[int]] = defaultdict(set)
        self._paused: defaultdict[NodeId, set[int]] = defaultdict(set)
        self._restarts = Stream(world.plan.seed, "restarts")
        self._damage = DamagePlay(world)
        self._swaps: dict[int, tuple[ScheduledFault, tuple[NodeId, ...]]] = {}
        self._exits = 0
        self._healed = False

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
        self._healed = True
        world.network.heal()
        for node in world.nodes.values():
            if node.up and node.node in self.atlas.flips:
                node.kill()
                world.connection_lost(node.node)
            node.disk.full = False
            node.disk.short = None
            node.disk.failing_syncs = node.disk.failing_writes = 0
            node.times.slow = 0
            node.clock.run_at(1000)
            self._down[node.node].clear()
            self._paused[node.node].clear()
            if not node.up:
                self.boot(node.node)
            elif node.paused:
                node.resume()

    def restart_later(self, node: NodeId) -> None:
        """Restart a process that has ended by itself."""
        self._exits += 1
        number = -self._exits
        self._down[node].add(number)
        self._world.heap.after(_RESTART_NS, self.revive, node, number)

    # ---- one fault -----------------------------------------------------------------------

    def _begin(self, fault: ScheduledFault) -> None:
        if self._healed:
            return
        victims = self._victims(fault)
        if fault.kind in DAMAGE:
            victims = self._damage.spare(fault, victims)
            if not victims:
                self._world.note(f"fault {fault} strikes no node: the atlas allows none")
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
            if not fired and not self._healed:
                fired = True
                self.hit(fault, victims)

        self._world.nodes[victims[0]].trap = fire
        self._world.heap.after(_TRAP_NS, fire)

    def hit(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Begin a fault now, for its duration."""
        heap = self._world.heap
        self._apply(fault, victims, partial(heap.at, heap.now + fault.duration_ns))

    def _apply(self, fault: ScheduledFault, victims: tuple[NodeId, ...], at_end: _AtEnd) -> None:
        self._world.fault_began(fault, victims)
        if fault.kind in DEATHS:
            for node in victims:
                self.kill(node, fault)
            for node in victims:
                at_end(self.revive, node, fault.number)
        elif fault.kind in DAMAGE:
            self._hurt(fault, victims, at_end)
        elif fault.kind is FaultKind.PAUSE:
            for node in victims:
                self._pause(node, fault.number)
                at_end(self._end_pause, node, fault.number)
        elif fault.kind in _CUTS:
            links = self._links(fault, victims)
            for link in links:
                self._world.network.link(*link).cuts += 1
            at_end(self._end_cut, links)
        elif fault.kind in _SOFT:
            links = [
                (source, target) for source in self._world.nodes for target in self._world.nodes
            ]
            self._change_links(fault, links, 1)
            at_end(self._end_links, fault, links)
        elif fault.kind in CLOCKS:
            for node in victims:
                self._change_clock(node, fault)
                at_end(self._end_clock, node, fault)
        else:
            for node in victims:
                self._change_disk(node, fault, 1)
                at_end(self._end_disk, node, fault)

    def _hurt(self, fault: ScheduledFault, victims: tuple[NodeId, ...], at_end: _AtEnd) -> None:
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

    def _rot(self, fault: ScheduledFault, node: NodeId, at_end: _AtEnd) -> None:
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
        order = Stream(world.plan.seed, "victims", fault.number).shuffled(nodes)
        quorum = len(nodes) // 2 + 1
        match fault.victims:
            case "leader":
                return (world.leader() or order[0],)
            case "one":
                return (order[0],)
            case "minority":
                return tuple(order[: max(1, len(nodes) - quorum)])
            case "majority":
                return tuple(order[:quorum])
            case "none":
                return ()
            case "lost":
                return tuple(node for node in nodes if world.nodes[node].out)
            case _:
                return tuple(nodes)

    def kill(self, node: NodeId, fault: ScheduledFault) -> None:
        """End a node's process. It stays down until `revive` is called for this fault."""
        victim = self._world.nodes[node]
        was_up = victim.up
        if fault.kind is FaultKind.POWER:
            victim.power_loss()
        elif was_up:
            victim.kill()
        self._down[node].add(fault.number)
        if was_up:
            self._world.connection_lost(node)

    def revive(self, node: NodeId, number: int) -> None:
        """Start a node that fault `number` has killed, unless another fault keeps it down."""
        if self._healed and self._world.nodes[node].up:
            return
        self._down[node].discard(number)
        if not self._down[node] and not self._world.nodes[node].up:
            self.boot(node)

    def boot(self, node: NodeId) -> None:
        """Start a node. Sometimes the power fails again during its recovery.

        A node that refused its data stays down until the data is repaired, and a removed one for good.
        """
        if self._world.nodes[node].out or self._world.nodes[node].retired:
            return
        fuse = None
        if not self._healed and self._restarts.chance(_FUSE_PERMILLE):
            fuse = self._restarts.below(_FUSE_MAX)
        victim = self._world.nodes[node]
        if not victim.boot(fuse):
            if not self._down[node] and not victim.out:
                self._world.note(f"node {node} loses power while it recovers")
                self._world.sometimes(Mark.POWER_IN_RECOVERY)
                self.restart_later(node)
        elif self._paused[node]:
            self._world.nodes[node].pause()

    def _pause(self, node: NodeId, number: int) -> None:
        self._paused[node].add(number)
        if self._world.nodes[node].up:
            self._world.nodes[node].pause()

    def _end_pause(self, node: NodeId, number: int) -> None:
        self._paused[node].discard(number)
        if not self._paused[node] and self._world.nodes[node].paused:
            self._world.nodes[node].resume()

    def _links(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> list[tuple[int, int]]:
        """Return the directed links that a partition of this shape cuts."""
        links: list[tuple[int, int]] = []
        if fault.kind in (FaultKind.BRIDGE, FaultKind.RING):
            order = Stream(self._world.plan.seed, "shape", fault.number).shuffled(
                list(self._world.nodes)
            )
            apart = _bridged if fault.kind is FaultKind.BRIDGE else _ringed
            return [
                (source, target)
                for at, source in enumerate(order)
                for to, target in enumerate(order)
                if at != to and apart(at, to, len(order))
            ]
        for victim in victims:
            for other in self._world.nodes:
                if other in victims:
                    continue
                if fault.kind is not FaultKind.CUT_IN:
                    links.append((victim, other))
                if fault.kind is not FaultKind.CUT_OUT:
                    links.append((other, victim))
        return links

    def _end_cut(self, links: Sequence[tuple[int, int]]) -> None:
        if not self._healed:
            for link in links:
                self._world.network.link(*link).cuts -= 1

    def _change_links(
        self, fault: ScheduledFault, links: Sequence[tuple[int, int]], sign: int
    ) -> None:
        for ends in links:
            link = self._world.network.link(*ends)
            if fault.kind is FaultKind.LOSS:
                link.loss += sign * fault.amount
            elif fault.kind is FaultKind.CORRUPT:
                link.corruption += sign * fault.amount
            else:
                link.extra_delay += sign * fault.amount * MS

    def _end_links(self, fault: ScheduledFault, links: Sequence[tuple[int, int]]) -> None:
        if not self._healed:
            self._change_links(fault, links, -1)

    def _change_disk(self, node: NodeId, fault: ScheduledFault, sign: int) -> None:
        victim = self._world.nodes[node]
        if fault.kind in (FaultKind.SLOW_DISK, FaultKind.STALL_DISK):
            victim.times.slow += sign * fault.amount * MS
        elif fault.kind is FaultKind.SYNC_ERROR:
            victim.disk.failing_syncs = 1 if sign > 0 else 0
        elif fault.kind is FaultKind.WRITE_ERROR:
            victim.disk.failing_writes = 1 if sign > 0 else 0
        else:
            victim.disk.full = sign > 0

    def _end_disk(self, node: NodeId, fault: ScheduledFault) -> None:
        if not self._healed:
            self._change_disk(node, fault, -1)

    def _change_clock(self, node: NodeId, fault: ScheduledFault) -> None:
        victim = self._world.nodes[node]
        if fault.kind is FaultKind.CLOCK_RATE:
            victim.clock.run_at(fault.amount)
        else:
            victim.clock.jump(fault.amount * MS)
        victim.clock_changed()

    def _end_clock(self, node: NodeId, fault: ScheduledFault) -> None:
        if not self._healed and fault.kind is FaultKind.CLOCK_RATE:
            self._world.nodes[node].clock.run_at(1000)
            self._world.nodes[node].clock_changed()


def _bridged(at: int, to: int, count: int) -> bool:
    """Tell whether two positions are in different halves. The first position is in both."""
    return at > 0 and to > 0 and (at <= count // 2) != (to <= count // 2)


def _ringed(at: int, to: int, count: int) -> bool:
    """Tell whether two positions on a ring are not neighbours."""
    return (at - to) % count not in (1, count - 1)
