"""Decides when the faults of a plan strike a user's nodes, and whom. `Outages` performs them."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from cluster.sim.guests.plan import GuestFault
from cluster.sim.world.outages import Outages, victims_of
from cluster.sim.world.schedule import DEATHS, FaultKind
from node.guest.rules import Claim
from node.raft.types import NodeId

if TYPE_CHECKING:
    from cluster.sim.guests.world import GuestWorld


class GuestFaults:
    """The faults of one run."""

    def __init__(self, world: GuestWorld) -> None:
        self._world = world
        self._outages = Outages(world, world.plan.seed, self._boot)
        self._waiting: defaultdict[str, deque[GuestFault]] = defaultdict(deque)
        self._spared = self._softened = 0
        for fault in world.plan.faults:
            world.heap.at(fault.at_ns, self._arm, fault)

    def see(self, before: Claim | None, claim: Claim) -> None:
        """Release the oldest fault that waits for each change between two statuses of a node."""
        for change in _changes(before, claim):
            if self._waiting[change]:
                fault = self._waiting[change].popleft()
                # One ns later, so that the same fault with a fixed time also follows this step.
                self._world.heap.after(fault.delay_ns + 1, self._strike, fault, claim.node)

    def heal(self) -> None:
        """End all faults, and say which kinds the program was spared."""
        world = self._world
        world.note("healed")
        self._outages.heal_links()
        for node in world.nodes:
            self._outages.heal_node(node)
        if not self._has_stored():
            world.outcome.spared = self._spared
        elif self._softened and not self._has_synced():
            world.warn("power", "power cuts were only kills: the program never asks wal for a sync")

    def _arm(self, fault: GuestFault) -> None:
        """A program that sends no status gets every fault at its time."""
        if fault.after and self._world.rules.latest:
            self._waiting[fault.after].append(fault)
        else:
            self._strike(fault, None)

    def _strike(self, fault: GuestFault, cause: NodeId | None) -> None:
        world, kind, now = self._world, fault.kind, self._world.heap.now
        if self._outages.is_healed or not (victims := self._victims(fault, cause)):
            return
        if kind in DEATHS and world.plan.kills == "stored":
            if not self._has_stored():
                self._spared += 1
                return
            if kind is FaultKind.POWER and not self._has_synced():
                kind, self._softened = FaultKind.CRASH, self._softened + 1
        fault = replace(fault, kind=kind, at_ns=now, after="", delay_ns=0, nodes=victims)
        world.outcome.struck += (fault,)
        world.note("fault", *victims, fault=fault)
        self._outages.begin(fault, victims, partial(world.heap.after, fault.duration_ns))

    def _victims(self, fault: GuestFault, cause: NodeId | None) -> tuple[NodeId, ...]:
        world = self._world
        if fault.nodes:
            return tuple(NodeId(node) for node in fault.nodes if node in world.nodes)
        victims = victims_of(fault, world.plan.seed, list(world.nodes), world.leader())
        return victims if cause is None or cause in victims else (cause, *victims[1:])

    def _has_stored(self) -> bool:
        nodes, has_files = self._world.nodes, self._world.processes.has_files
        return any(node.wal.has_stored for node in nodes.values()) or any(map(has_files, nodes))

    def _has_synced(self) -> bool:
        return any(node.wal.has_synced for node in self._world.nodes.values())

    def _boot(self, node: NodeId) -> None:
        self._world.boot(node)
        if self._outages.paused[node]:
            self._world.nodes[node].pause()


def _changes(before: Claim | None, claim: Claim) -> Iterator[str]:
    """Yield what has happened, in the words of `plan.CHANGES`."""
    if before is None or before.life != claim.life:
        before = Claim(claim.node, claim.life, 0, "follower", claim.term, claim.vote, 0, claim.last)
    if claim.role != "follower" and (claim.role, claim.term) != (before.role, before.term):
        yield claim.role
    is_for_other = claim.vote not in (None, 0, claim.node)
    if is_for_other and (claim.vote, claim.term) != (before.vote, before.term):
        yield "vote"
    if (claim.last or 0) > (before.last or 0):
        yield "append"
    if claim.role == "leader" and (claim.commit or 0) > (before.commit or 0):
        yield "commit"
