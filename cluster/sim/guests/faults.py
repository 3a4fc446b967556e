"""Decides when the faults of a plan strike a user's nodes, and whom. `Outages` performs them."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from cluster.sim.guests.context import Run
from cluster.sim.guests.node import GuestNode
from cluster.sim.guests.plan import GuestFault
from cluster.sim.world.network import Network
from cluster.sim.world.outages import Outages, victims_of
from cluster.sim.world.schedule import DEATHS, FaultKind
from node.guest.rules import Claim
from node.raft.types import NodeId
from wal.common.quantities import SECOND

_FIELDS: Final = {"vote": "vote", "append": "last", "commit": "commit"}
"""The optional field of a status in which a change shows."""
_FIRST_ELECTION_NS: Final = 2 * SECOND


class GuestFaults:
    """The faults of one run."""

    def __init__(
        self,
        run: Run,
        network: Network,
        nodes: Mapping[NodeId, GuestNode],
        on_life: Callable[[], None],
    ) -> None:
        """`on_life` is called after each start and each death of a node."""
        self.network, self.nodes, self._on_life = network, nodes, on_life
        self._run = run
        self._outages = Outages(self, run.plan.seed, self.boot)
        self._waiting: defaultdict[str, deque[GuestFault]] = defaultdict(deque)
        self._spared = self._softened = 0
        for fault in run.plan.faults:
            run.heap.at(fault.at_ns, self._arm, fault)

    def see(self, before: Claim | None, claim: Claim) -> None:
        """Release the oldest fault that waits for each change between two statuses of a node."""
        for change in _changes(before, claim):
            if self._waiting[change]:
                fault = self._waiting[change].popleft()
                # One ns later, so that the same fault with a fixed time also follows this step.
                self._run.heap.after(fault.delay_ns + 1, self._strike, fault, claim.node)

    def heal(self) -> None:
        """End all faults, and say which kinds the program was spared."""
        run = self._run
        run.note("healed")
        self._outages.heal_links()
        for node in self.nodes:
            self._outages.heal_node(node)
        if not self._has_stored():
            run.outcome.spared = self._spared
        elif self._softened and not self._has_synced():
            run.warn("power", "power cuts were only kills: the program never asks wal for a sync")

    def boot(self, node: NodeId) -> None:
        """Start a node."""
        self.nodes[node].boot()
        self._on_life()
        if self._outages.paused[node]:
            self.nodes[node].pause()

    def connection_lost(self, node: NodeId) -> None:
        """See `StruckWorld`. The protocol tells no program of a broken connection."""
        self._on_life()

    def leaders(self) -> list[NodeId]:
        """Return the living nodes that claim to lead, the highest term first."""
        claims = (self._run.rules.latest.get(node.node) for node in self.nodes.values() if node.up)
        terms = {NodeId(one.node): one.term for one in claims if one and one.role == "leader"}
        return sorted(terms, key=lambda node: -terms[node])

    def _can_show(self, change: str) -> bool:
        """Tell whether the program's statuses may ever show a change."""
        run, claims = self._run, self._run.rules.latest.values()
        if field := _FIELDS.get(change):
            return any(getattr(claim, field) is not None for claim in claims)
        return bool(claims) and (run.outcome.elections > 0 or run.heap.now < _FIRST_ELECTION_NS)

    def _arm(self, fault: GuestFault) -> None:
        """A fault that would wait in vain strikes at its time."""
        if fault.after and self._can_show(fault.after):
            self._waiting[fault.after].append(fault)
        else:
            self._strike(fault, None)

    def _strike(self, fault: GuestFault, cause: NodeId | None) -> None:
        run, kind, now = self._run, fault.kind, self._run.heap.now
        if self._outages.is_healed or not (victims := self._victims(fault, cause)):
            return
        if kind in DEATHS and run.plan.kills == "stored":
            if not self._has_stored():
                self._spared += 1
                return
            if kind is FaultKind.POWER and not self._has_synced():
                kind, self._softened = FaultKind.CRASH, self._softened + 1
        fault = replace(fault, kind=kind, at_ns=now, after="", delay_ns=0, nodes=victims)
        run.outcome.struck += (fault,)
        run.note("fault", *victims, fault=fault)
        self._outages.begin(fault, victims, partial(run.heap.after, fault.duration_ns))

    def _victims(self, fault: GuestFault, cause: NodeId | None) -> tuple[NodeId, ...]:
        run = self._run
        if fault.nodes:
            return tuple(map(NodeId, fault.nodes))
        victims = victims_of(
            fault, run.plan.seed, list(self.nodes), next(iter(self.leaders()), None)
        )
        return victims if cause is None or cause in victims else (cause, *victims[1:])

    def _has_stored(self) -> bool:
        nodes, has_files = self.nodes, self._run.processes.has_files
        return any(node.wal.has_stored for node in nodes.values()) or any(map(has_files, nodes))

    def _has_synced(self) -> bool:
        return any(node.wal.has_synced for node in self.nodes.values())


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
