"""Checks the promise of docs/reference/availability.md, in the manner of TigerBeetle's liveness mode.

A cluster that heals completely can hide an outage, because the returning nodes end it. So this phase heals only a
*core* that the promise calls sufficient, and every other node keeps a fault. Requests and a change of the members
must then complete in time, and the terms must stop rising.
"""

from collections.abc import Callable, Set
from typing import Final, Protocol

from cluster.testing.sim.checks.traffic import FullDiskWatch
from cluster.testing.sim.world.caller import Caller, ClientWorld
from cluster.testing.sim.world.dlog import LogUsers
from cluster.testing.sim.world.faults import FaultPlay
from cluster.testing.sim.world.liveness.lasting import Lasting, LastingFault
from cluster.testing.sim.world.liveness.requester import Requester
from cluster.testing.sim.world.members import Operator
from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.outages import dispensable
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from node.raft.types import GroupId, NodeId
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

SERVES_TIMEOUTS: Final = 20
"""The promise: the core serves within so many election timeouts, each with the sync of its slowest disk."""
CLIENT_NS: Final = 5 * SECOND
"""Clients need their own time to give up on broken nodes."""
LOG_NS: Final = 10 * SECOND
"""A log may also need two rounds of probes and a handover."""
TERMS_MAX: Final = 6
"""Per group, after the last answer. A preferred node gets three attempts in 40 s, and each can take two terms."""
_SLOW_TIMEOUTS: Final = 3
_OUTRUN_WRITES: Final = 8
_OUTRUN_VALUE_BYTES: Final = 2_500
"""Together they pass the log that most seeds keep for a lagging node, and the reserve for a snapshot."""
_FULL_DISK_NS: Final = 20 * SECOND
LASTING_NUMBER: Final = 2_000
"""Above the numbers of all other faults."""
_KINDS: Final = {
    "dead": FaultKind.CRASH,
    "frozen": FaultKind.PAUSE,
    "deaf": FaultKind.CUT_IN,
    "mute": FaultKind.CUT_OUT,
    "slow": FaultKind.SLOW_DISK,
    "full": FaultKind.DISK_FULL,
}


class OutageError(AssertionError):
    """A sufficient core does not serve, or does not keep a leader."""


class LiveWorld(ClientWorld, Protocol):
    """What the phase needs from the world. See `World`."""

    nodes: dict[NodeId, SimNode]
    groups: list[GroupId]
    play: FaultPlay
    operator: Operator
    log: LogUsers | None
    callers: list[Caller]
    full_disk: FullDiskWatch | None

    def leader(self) -> NodeId | None:
        """Return the leader of group 0, or of a partition."""

    def present(self) -> list[SimNode]:
        """Return the nodes that were not removed and stopped."""

    def reaches(self, goal: Callable[[], object], within_ns: int) -> bool:
        """Run until a condition holds."""

    def allowance_ns(self, size: int) -> int:
        """Return how much longer a request takes on the hardware."""

    def states(self) -> list[str]:
        """Describe the nodes."""

    def note_lasting(self, text: str) -> None:
        """Report that lasting faults begin or end."""

    def note(self, text: str) -> None:
        """Put a row into the trace, if there is one."""


class LivenessPhase:
    """One run of the phase. The random faults have just been healed."""

    def __init__(self, world: LiveWorld, lasting: Lasting) -> None:
        self._world, self._lasting = world, lasting
        self._stream = Stream(world.plan.seed, "core")
        self._outside: dict[NodeId, str] = {}
        """The faults of each node, in words."""
        self._requester: Requester | None = None
        self._may_lose_quorum = False
        """Whether something other than the nodes' own choices can make the core insufficient."""

    def run(self) -> bool:
        """Tell whether a core has served beside a lasting fault. Raises `OutageError`."""
        world, lasting, heap = self._world, self._lasting, self._world.heap
        if world.log is not None:
            world.log.calm_down()
        heap.run_until(heap.now + lasting.after_ns)
        if not self._suffices(self._core()):
            return False
        self._inject_all()
        if not (self._outside or lasting.slow_ns):
            return False
        self._may_lose_quorum = bool(lasting.change) or not world.operator.settled
        heap.after(2 * world.plan.election_ms_max * MS, self._note_early_loss)
        heap.run_until(heap.now + lasting.idle_ns)
        self._request()
        if has_served := self._demand_service():
            self._demand_steady_terms()
            if lasting.outruns_full_disk:
                self._outrun_full_disk()
        for node in world.present():
            node.resume()
        world.play.heal()
        world.note_lasting("the lasting faults end")
        return has_served

    # ---- the core and the others ---------------------------------------------------------

    def _core(self) -> set[NodeId]:
        """A node that joins belongs to it, and one that is stopped after its removal does not."""
        present = {node.node for node in self._world.present()}
        return present - self._world.play.atlas.damaged - self._outside.keys()

    def _suffices(self, core: Set[NodeId]) -> bool:
        world = self._world
        if any(2 * len(core & set(voters)) <= len(voters) for voters in world.play.atlas.voters):
            return False
        return world.log is None or all(
            world.log.has_quorums(core, tuple(voters)) for voters in world.play.atlas.voters
        )

    def _note_early_loss(self) -> None:
        """An epoch may have been on its way when the faults began. Later ones must avoid the broken nodes."""
        self._may_lose_quorum |= not self._suffices(self._core())

    def _is_promised(self) -> bool:
        return not self._may_lose_quorum or self._suffices(self._core())

    def _inject_all(self) -> None:
        world, lasting, leader = self._world, self._lasting, self._world.leader()
        everyone = self._core()
        order = self._stream.shuffled(sorted(everyone))
        if lasting.hits_leader:
            order.sort(key=lambda node: node != leader)
        outside = dispensable(order, everyone, self._suffices)
        for node, faults in zip(outside, lasting.outsiders, strict=False):
            self._outside[node] = " and ".join([self._inject(node, fault) for fault in faults])
        if lasting.slow_ns:
            slow = self._stream.pick(sorted(self._core()))
            world.nodes[slow].times.slow = lasting.slow_ns
            world.note_lasting(f"node {slow} needs {lasting.slow_ns // MS} ms more for a sync")
        if self._outside:
            world.note_lasting(self._situation())

    def _inject(self, node: NodeId, fault: LastingFault) -> str:
        world = self._world
        if fault == "stalled":
            world.nodes[node].stall_disk()
        elif fault in _KINDS:
            amount = _SLOW_TIMEOUTS * world.plan.election_ms_max if fault == "slow" else 0
            scheduled = ScheduledFault(
                LASTING_NUMBER, world.heap.now, _KINDS[fault], "one", 0, amount
            )
            world.play.strike(scheduled, (node,))
        else:
            # The promise demands that a joining node can talk to the leader.
            others = [peer for peer in world.operator.last_voters if peer != node]
            peers = self._stream.shuffled(others)[: self._stream.between(1, 2)]
            for peer in peers:
                world.network.link(peer, node).cuts += fault != "cut-out"
                world.network.link(node, peer).cuts += fault != "cut-in"
            return f"{fault} from {sorted(peers)}"
        return fault

    def _situation(self) -> str:
        faults = "".join(f", node {node} stays {text}" for node, text in self._outside.items())
        return f"the core is {sorted(self._core())}{faults}"

    # ---- what the core must do -----------------------------------------------------------

    def _request(self) -> None:
        world, change = self._world, self._lasting.change
        if change in ("add", "remove", "replace") and world.operator.settled:
            leaving = [] if change == "add" else list(self._outside)[:1]
            world.operator.replace(leaving, int(change != "remove"))
        if world.log is not None:
            world.log.request(changes=int(change == "log"))
            return
        self._requester = Requester(world, len(world.callers) + 1)
        world.callers.append(self._requester)
        self._requester.allow(world.allowance_ns)
        self._requester.learn([node.node for node in world.present()])
        self._requester.start()

    def _awaited_requests(self) -> list[str]:
        if self._requester is not None:
            return list(self._requester.awaited.values())
        assert self._world.log is not None
        return list(self._world.log.awaited.values())

    def _awaited_change(self) -> list[str]:
        operator = self._world.operator
        can_finish = set(operator.wish) - set(operator.last_voters) <= self._core()
        if can_finish and not operator.has_voters:
            return [f"the membership change to {list(operator.wish)}"]
        return []

    def _demand_service(self) -> bool:
        """False if a change has made the core too small meanwhile."""
        world, timeout_ns = self._world, self._world.plan.election_ms_max * MS
        sync_ns = max(map(self._sync_ns, world.present()))
        limit_ns = SERVES_TIMEOUTS * (timeout_ns + sync_ns) + CLIENT_NS
        limit_ns += LOG_NS if world.log else 0
        change_ends_at = world.heap.now + 2 * limit_ns  # the promise gives a change twice as long
        if not self._demand(self._awaited_requests, limit_ns):
            return False
        # A needed node that was catching up may have extended the time of the requests.
        return self._demand(self._awaited_change, max(limit_ns, change_ends_at - world.heap.now))

    def _sync_ns(self, node: SimNode) -> int:
        """Return how long a node needs to store one entry of each group."""
        disk, groups = node.times, len(self._world.groups)
        syncs = -(-groups // (node.policy.records_per_job or groups))
        return syncs * (disk.sync_min + disk.sync_spread + disk.slow)

    def _demand(self, awaited: Callable[[], list[str]], limit_ns: int) -> bool:
        if self._world.reaches(lambda: not awaited(), limit_ns):
            return True
        if self._is_promised():
            self._fail(f"{' and '.join(awaited())} did not complete in {limit_ns / SECOND:.0f} s")
        self._world.note("the core has lost a quorum by a change, so nothing is promised")
        return False

    def _demand_steady_terms(self) -> None:
        heap, watch_ns, before = self._world.heap, self._lasting.watch_ns, self._terms()
        heap.run_until(heap.now + watch_ns)
        for group, term in self._terms().items():
            if (passed := term - before[group]) > TERMS_MAX and self._is_promised():
                self._fail(f"group {group} began {passed} terms in {watch_ns / SECOND:.0f} s")

    def _outrun_full_disk(self) -> None:
        """Write until a node with a full disk needs a snapshot, and bound what it is sent from then on."""
        world, requester = self._world, self._requester
        full = [x for x in world.present() if x.up and self._outside.get(x.node) == "full"]
        if requester is None or not full:
            return
        node, requester.value_bytes = full[0], _OUTRUN_VALUE_BYTES
        # Without a cut, its log would take the writes into the space that it has.
        peers = [x.node for x in world.present() if x is not node]
        links = [world.network.link(peer, node.node) for peer in peers]
        for link in links:
            link.cuts += 1
        for _ in range(_OUTRUN_WRITES):
            requester.start()
            if not self._demand_service():
                return
        for other in world.present():
            if other is not node and other.up:
                other.take_snapshots()
        world.heap.run_until(world.heap.now + SECOND)
        for link in links:
            link.cuts -= 1
        if self._needs_snapshot(node):
            world.note_lasting(f"node {node.node} needs a snapshot, and its disk stays full")
            world.full_disk = FullDiskWatch(node.node)
            world.heap.run_until(world.heap.now + _FULL_DISK_NS)
            world.full_disk = None

    def _needs_snapshot(self, node: SimNode) -> bool:
        others = [x.multi.groups for x in self._world.present() if x.up]
        return node.up and any(
            groups[number].core.leadership is not None
            and groups[number].core.log.start.index > group.core.log.last_index
            for groups in others
            for number, group in node.multi.groups.items()
        )

    def _terms(self) -> dict[GroupId, int]:
        running = [node.multi for node in self._world.present() if node.up]
        return {
            group: max((node.groups[group].core.term for node in running), default=0)
            for group in self._world.groups
        }

    def _fail(self, what: str) -> None:
        raise OutageError("; ".join([what, self._situation(), *self._world.states()]))
