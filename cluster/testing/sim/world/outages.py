"""The faults that need no knowledge of a node's program: deaths, pauses, cuts, noise and slow disks."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from cluster.emulator.faults.shapes import Links, between, halves, one_way, ring
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.schedule import DEATHS, FaultKind, Rings, ScheduledFault
from node.raft.types import NodeId
from wal.common.quantities import MS
from wal.faults.draws import Stream

_CUTS = (
    FaultKind.CUT, FaultKind.CUT_IN, FaultKind.CUT_OUT, FaultKind.BRIDGE, FaultKind.RING,
    FaultKind.RESET, FaultKind.STAR,
)  # fmt: skip
NOISE = (FaultKind.LOSS, FaultKind.DELAY, FaultKind.CORRUPT, FaultKind.LATE, FaultKind.DUPLICATE)
OUTAGES = (*DEATHS, FaultKind.PAUSE, *_CUTS, *NOISE, FaultKind.SLOW_DISK, FaultKind.STALL_DISK)
AtEnd = Callable[..., object]
"""Takes a function and its arguments, and calls it when the fault ends."""


class Victim(Protocol):
    """raftdeck's own node, or a user's program."""

    up: bool
    paused: bool
    times: DiskTimes

    def kill(self) -> None:
        """End the process; the disk's cache survives."""

    def power_loss(self) -> None:
        """End the process if it runs, and lose unsynced data."""

    def pause(self) -> None:
        """Freeze the process."""

    def resume(self) -> None:
        """Continue the process."""


class StruckWorld(Protocol):
    """What outages need from the world."""

    network: Network

    @property
    def nodes(self) -> Mapping[NodeId, Victim]:
        """All nodes, by number."""

    def connection_lost(self, node: NodeId) -> None:
        """Called when a node's process has died."""


def victims_of(
    fault: ScheduledFault, seed: int, nodes: Sequence[NodeId], leader: NodeId | None
) -> tuple[NodeId, ...]:
    """Return the nodes that have the role of a fault's victims."""
    order = Stream(seed, "victims", fault.number).shuffled(nodes)
    quorum = len(nodes) // 2 + 1
    match fault.victims:
        case "leader":
            return (leader or order[0],)
        case "followers":
            return tuple(node for node in nodes if node != (leader or order[0]))
        case "one":
            return (order[0],)
        case "minority":
            return tuple(order[: max(1, len(nodes) - quorum)])
        case "majority":
            return tuple(order[:quorum])
        case "all":
            return tuple(nodes)
        case _:
            return ()


def dispensable(
    order: Sequence[NodeId], nodes: set[NodeId], suffice: Callable[[set[NodeId]], bool]
) -> list[NodeId]:
    """Choose the nodes whose faults may last: each one of `order` without which the rest still `suffice`."""
    absent: list[NodeId] = []
    for node in order:
        if suffice(nodes - {node, *absent}):
            absent.append(node)
    return absent


class Outages:
    """Begins and ends the faults of `OUTAGES`. If they overlap, a node stays down until the last one ends."""

    def __init__(
        self,
        world: StruckWorld,
        seed: int,
        boot: Callable[[NodeId], None],
        *,
        rings: Rings = "majority",
    ) -> None:
        self.down: defaultdict[NodeId, set[int]] = defaultdict(set)
        self.paused: defaultdict[NodeId, set[int]] = defaultdict(set)
        """The numbers of the faults that keep each node down, or frozen."""
        self.is_healed = False
        self._world, self._seed, self._boot = world, seed, boot
        self._reach = 1 if rings == "neighbours" else None

    def begin(self, fault: ScheduledFault, victims: Sequence[NodeId], at_end: AtEnd) -> None:
        """Begin a fault now. Noise strikes the links to and from the victims."""
        assert fault.kind in OUTAGES
        if fault.kind in DEATHS:
            for node in victims:
                self.kill(node, fault)
            for node in victims:
                at_end(self.revive, node, fault.number)
        elif fault.kind is FaultKind.PAUSE:
            for node in victims:
                self._pause(node, fault.number)
                at_end(self._end_pause, node, fault.number)
        elif fault.kind in _CUTS:
            links = self._links(fault, victims)
            for link in links:
                self._world.network.link(*link).cuts += 1
            at_end(self._end_cut, links)
        elif fault.kind in NOISE:
            links = between(victims, list(self._world.nodes))
            self._change_links(fault, links, 1)
            at_end(self._end_links, fault, links)
        else:
            for node in victims:
                self._world.nodes[node].times.slow += fault.amount * MS
                at_end(self._end_slow_disk, node, fault)

    def heal_links(self) -> None:
        """End the faults of all links. `heal_node` must follow for each node."""
        self.is_healed = True
        self._world.network.heal()

    def heal_node(self, node: NodeId) -> None:
        """End the faults of a node, and start or continue its process."""
        victim = self._world.nodes[node]
        victim.times.slow = 0
        self.down[node].clear()
        self.paused[node].clear()
        if not victim.up:
            self._boot(node)
        elif victim.paused:
            victim.resume()

    def kill(self, node: NodeId, fault: ScheduledFault) -> None:
        """End a node's process. It stays down until `revive` is called for this fault."""
        victim = self._world.nodes[node]
        was_up = victim.up
        if fault.kind is FaultKind.POWER:
            victim.power_loss()
        elif was_up:
            victim.kill()
        self.down[node].add(fault.number)
        if was_up:
            self._world.connection_lost(node)

    def revive(self, node: NodeId, number: int) -> None:
        """Start a node that fault `number` has killed, unless another fault keeps it down."""
        if self.is_healed and self._world.nodes[node].up:
            return
        self.down[node].discard(number)
        if not self.down[node] and not self._world.nodes[node].up:
            self._boot(node)

    def _pause(self, node: NodeId, number: int) -> None:
        self.paused[node].add(number)
        if self._world.nodes[node].up:
            self._world.nodes[node].pause()

    def _end_pause(self, node: NodeId, number: int) -> None:
        self.paused[node].discard(number)
        if not self.paused[node] and self._world.nodes[node].paused:
            self._world.nodes[node].resume()

    def _links(self, fault: ScheduledFault, victims: Sequence[NodeId]) -> Links:
        """Return the directed links that a partition of this shape cuts."""
        others = [node for node in self._world.nodes if node not in victims]
        if fault.kind in (FaultKind.BRIDGE, FaultKind.RING):
            order = Stream(self._seed, "shape", fault.number).shuffled(list(self._world.nodes))
            return ring(order, self._reach) if fault.kind is FaultKind.RING else halves(order[1:])
        if fault.kind is FaultKind.STAR:
            nodes, spokes = self._world.nodes, between(victims[:1], others)
            return tuple((a, b) for a in nodes for b in nodes if a != b and (a, b) not in spokes)
        if fault.kind is FaultKind.CUT_OUT:
            return one_way(victims, others)
        if fault.kind is FaultKind.CUT_IN:
            return one_way(others, victims)
        return between(victims, others)

    def _end_cut(self, links: Sequence[tuple[int, int]]) -> None:
        if not self.is_healed:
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
            elif fault.kind is FaultKind.LATE:
                link.late += sign * fault.amount
            elif fault.kind is FaultKind.DUPLICATE:
                link.duplicates += sign * fault.amount
            else:
                link.extra_delay += sign * fault.amount * MS

    def _end_links(self, fault: ScheduledFault, links: Sequence[tuple[int, int]]) -> None:
        if not self.is_healed:
            self._change_links(fault, links, -1)

    def _end_slow_disk(self, node: NodeId, fault: ScheduledFault) -> None:
        if not self.is_healed:
            self._world.nodes[node].times.slow -= fault.amount * MS
