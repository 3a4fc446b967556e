"""Faults in which something of an earlier life of a process, a connection or the cluster meets a later one.

Each is a short sequence of steps. Random single faults almost never have the same effect: the steps must
hit one node in a fixed order, and a client must ask at the right moment (`cluster.testing.sim.world.probe`).
"""

from collections import defaultdict
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from typing import Final, Protocol

from cluster.client.types import FOLLOWER, LEASE, ReadMode
from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.checks.timeline import Timeline
from cluster.testing.sim.world.caller import Caller
from cluster.testing.sim.world.dlog import LogUsers
from cluster.testing.sim.world.faults import FaultPlay, FaultyWorld
from cluster.testing.sim.world.members import Operator
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.probe import Probe
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from node.raft.messages import Message
from node.raft.types import NodeId
from node.wire.messages import Bulk
from wal.common.quantities import MS
from wal.faults.draws import Stream

_WARM_UP_NS: Final = 60 * MS
"""A probe begins so long before a reset, so that a leader has a fresh lease."""
_OVERTAKES_PERMILLE: Final = 500
_SET_BACK_PERMILLE: Final = 250
"""Holds whose victim also forgets the date, so that its old frames have the higher numbers."""


class RestorableWorld(FaultyWorld, Protocol):
    """What these faults need from the world, beyond what all faults need."""

    play: FaultPlay
    operator: Operator
    log: LogUsers | None
    probes: list[Probe]
    callers: list[Caller]
    timeline: Timeline
    undone: list[Timeline]

    def is_up(self, node: NodeId) -> bool:
        """Tell whether a node's process exists."""

    def present(self) -> list[SimNode]:
        """Return the nodes that belong to the cluster."""

    def operations(self) -> list[Op]:
        """Return the operations of all clients on the present timeline."""

    def floor(self, group: int, at_ns: int) -> int:
        """See `World.floor`."""


class _Hold:
    """Holds back a part of the frames to and from one node, which restarts meanwhile.

    After the restart, an old frame often leaves just before the next one of its type on its link. So
    an old answer arrives while a new question is open.
    """

    def __init__(self, world: RestorableWorld, fault: ScheduledFault, victim: NodeId) -> None:
        self._world = world
        self._victim = victim
        self._permille = fault.amount
        self._stream = Stream(world.plan.seed, "held", fault.number)
        self._held: defaultdict[tuple[NodeId, NodeId, type], list[tuple[object, int]]]
        self._held = defaultdict(list)
        """By sender, receiver and type: each frame, and the life of the victim when it was sent."""

    def takes(self, message: Message, frame: object) -> bool:
        """Tell whether a frame is held back."""
        if self._victim not in (message.sender, message.to):
            return False
        kind = (message.sender, message.to, type(message))
        frames, life = self._held[kind], self._world.nodes[self._victim].incarnation
        old = sum(then < life for _, then in frames)
        if old and self._stream.chance(_OVERTAKES_PERMILLE):
            self._send(kind, *frames.pop(old - 1))
        if not self._stream.chance(self._permille):
            return False
        frames.append((frame, life))
        return True

    def release(self) -> None:
        """Send all frames that are left."""
        for kind, frames in self._held.items():
            for frame, life in frames:
                self._send(kind, frame, life)

    def _send(self, kind: tuple[NodeId, NodeId, type], frame: object, life: int) -> None:
        world, (source, target, type_) = self._world, kind
        is_open = world.is_up(target) and not world.network.link(source, target).cuts
        if is_open and life < world.nodes[self._victim].incarnation:
            world.sometimes(Mark.HELD_TO if target == self._victim else Mark.HELD_FROM)
        world.network.send(source, target, frame, issubclass(type_, Bulk))


class LifePlay:
    """Plays the faults of `cluster.testing.sim.world.schedule.LIVES`."""

    def __init__(self, world: RestorableWorld) -> None:
        """Play them in `world`."""
        self._world = world
        self._holds: list[_Hold] = []
        self._has_copy = False
        self._healed = False

    def holds(self, message: Message, frame: object) -> bool:
        """Tell whether a fault holds a frame back. Then it sends the frame later."""
        return bool(self._holds) and any(hold.takes(message, frame) for hold in self._holds)

    def heal(self) -> None:
        """Send all held frames, and leave out the remaining steps of all faults."""
        for hold in list(self._holds):
            self._release(hold)
        self._healed = True

    def begin(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Begin a fault. It ends by itself."""
        if fault.kind is FaultKind.RESTORE:
            self._copy(fault, victims)
            return
        for node in victims:
            if fault.kind is FaultKind.RESET:
                mode = LEASE if self._world.leader() == node else FOLLOWER
                self._probe(node, mode, _WARM_UP_NS + fault.duration_ns)
                self._later(_WARM_UP_NS, self._reset, fault, node)
                continue
            self._world.fault_began(fault, (node,))
            if fault.kind is FaultKind.HOLD:
                self._hold(fault, node)
            else:
                self._world.play.kill(node, fault)
                self._world.nodes[node].clock.set_wall_back(fault.amount * MS or None)
                self._later(fault.duration_ns, self._world.play.revive, node, fault.number)

    # ---- one node ------------------------------------------------------------------------

    def _hold(self, fault: ScheduledFault, node: NodeId) -> None:
        hold = _Hold(self._world, fault, node)
        self._holds.append(hold)
        self._probe(node, FOLLOWER, fault.duration_ns)
        if Stream(self._world.plan.seed, "held clock", fault.number).chance(_SET_BACK_PERMILLE):
            self._world.nodes[node].clock.set_wall_back(None)
        self._later(fault.duration_ns // 3, self._restart, fault, node)
        self._later(fault.duration_ns, self._release, hold)

    def _release(self, hold: _Hold) -> None:
        if hold in self._holds:  # a restore drops all holds
            self._holds.remove(hold)
            hold.release()

    def _reset(self, fault: ScheduledFault, node: NodeId) -> None:
        """Break all connections of a node. Both ends notice it, and connect again at the end."""
        world = self._world
        world.play.hit(fault, (node,))
        victim = world.nodes[node]
        for peer in world.present():
            if peer is not victim and peer.up and victim.up:
                world.sometimes(Mark.RESET)
                delay = world.plan.links.delay_min
                world.heap.after(delay, peer.peer_lost, node, peer.incarnation)
                world.heap.after(delay, victim.peer_lost, peer.node, victim.incarnation)

    def _probe(self, node: NodeId, mode: ReadMode, duration_ns: int) -> None:
        world = self._world
        for probe in world.probes[:1]:
            probe.read_back(node, mode, world.heap.now + duration_ns)

    # ---- the whole cluster ---------------------------------------------------------------

    def _copy(self, fault: ScheduledFault, victims: tuple[NodeId, ...]) -> None:
        """Stop all nodes, copy their disks, and start them again."""
        world, layout = self._world, self._layout()
        if layout is None or self._has_copy or world.log is not None:
            world.note(f"fault {fault} changes nothing: the cluster cannot be copied now")
            return
        world.fault_began(fault, victims)
        self._has_copy = True
        for node in world.nodes:
            world.play.kill(node, fault)
        disks = {number: node.disk.copy() for number, node in world.nodes.items()}
        unsynced = {number: node.unsynced_in for number, node in world.nodes.items()}
        timeline, copied_at = deepcopy(world.timeline), world.heap.now
        for node in world.nodes:
            world.play.revive(node, fault.number)
        early, late = world.probes
        puts = Stream(world.plan.seed, "restore", fault.number).between(1, 3)
        early.new_session()
        early.put(puts)

        def restore() -> None:
            self._has_copy = False
            if self._layout() != layout:
                world.note(f"fault {fault} restores nothing: members or disks have changed")
                return
            for node in world.nodes:
                world.play.kill(node, fault)
            for number, disk in disks.items():
                world.nodes[number].doubt_unsynced()
                world.nodes[number].disk.restore(disk)
                world.nodes[number].unsynced_in = unsynced[number]
            self._go_back(timeline, copied_at)
            for node in world.nodes:
                world.play.revive(node, fault.number)
            # A new session gets the place in the log that the session of `early` has lost.
            late.new_session()
            late.put(puts + 1, lambda: early.put(1))

        self._later(fault.duration_ns, restore)

    def _layout(self) -> object:
        """Return the members and the damage, which a restore cannot take back. None during a change."""
        world, atlas = self._world, self._world.play.atlas
        if atlas.swapped or not world.operator.settled:
            return None
        members = world.operator.wish, world.operator.learners
        return len(world.nodes), members, set(atlas.wiped), deepcopy(atlas.flips)

    def _go_back(self, timeline: Timeline, copied_at: int) -> None:
        """End the present timeline, which is judged by itself, and continue that of the copy."""
        world = self._world
        world.note("the cluster is restored from its copy")
        world.sometimes(Mark.RESTORED)
        self._holds.clear()
        world.network.drop_all()  # no process is left that could hold a frame
        world.timeline.operations = [replace(op, names=dict(op.names)) for op in world.operations()]
        world.undone.append(world.timeline)
        world.timeline = timeline
        for caller in world.callers:
            lost = [op for op in caller.history if op.status == "ok" and op.invoked > copied_at]
            if any(op.writes for op in lost):
                world.sometimes(Mark.WRITE_UNDONE)
            gone = set(map(id, lost))
            caller.history[:] = [op for op in caller.history if id(op) not in gone]
            for op in caller.history:
                self._doubt(op, copied_at)

    def _doubt(self, op: Op, copied_at: int) -> None:
        """An operation that was open at the copy may be in it, or not. An open one may see the old state."""
        if op.status == "ok" and op.completed >= copied_at:
            op.status, op.result = "unknown", None
        elif op.status == "open":
            op.floor = min(op.floor, self._world.floor(op.group, copied_at))

    # ---- small parts ---------------------------------------------------------------------

    def _restart(self, fault: ScheduledFault, node: NodeId) -> None:
        self._world.play.kill(node, fault)
        self._world.play.revive(node, fault.number)

    def _later(self, delay_ns: int, step: Callable[..., None], *arguments: object) -> None:
        self._world.heap.after(delay_ns, lambda: None if self._healed else step(*arguments))
