"""Decides when the faults of a plan strike a user's nodes, and whom. `Outages` performs them."""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Claim, newest_voters
from cluster.testing.sim.guests.clock import TRUE_RATE
from cluster.testing.sim.guests.context import Run
from cluster.testing.sim.guests.exercised import count
from cluster.testing.sim.guests.members import Members
from cluster.testing.sim.guests.moments import Moments, Output, changes
from cluster.testing.sim.guests.node import OWN_FILES_SPARED, GuestNode
from cluster.testing.sim.guests.schedule import (
    ALL_TYPES,
    CHANGES,
    CUT_OFF,
    HEALING,
    MOMENTS,
    NEMESIS_OF,
    TRANSFERS,
    VOTERS,
    GuestFault,
)
from cluster.testing.sim.world.network import Network
from cluster.testing.sim.world.outages import Outages, dispensable, victims_of
from cluster.testing.sim.world.schedule import DEATHS, FaultKind
from node.raft.types import NodeId
from wal.common.quantities import SECOND
from wal.faults.draws import Stream

_FIELDS: Final = {"vote": "vote", "append": "last", "commit": "commit"}
"""The optional field of a status in which a change shows."""
_FIRST_ELECTION_NS: Final = 2 * SECOND
_FILE_SYNCS: Final = (0, 0, 0, 0, 1, 1, 2)
"""For how many syncs of own files a power cut waits. Between two steps, most programs have nothing unsynced."""
_OF_NODES: Final = (*DEATHS, FaultKind.PAUSE, FaultKind.CLOCK_RATE)


@dataclass(slots=True)
class _Countdown:
    """A crash that waits for further operations of its first victim's `wal`."""

    fault: GuestFault
    left: int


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
        self._outages = Outages(self, run.plan.seed, self.boot, rings=run.plan.rings)
        self._waiting: defaultdict[str, deque[GuestFault]] = defaultdict(deque)
        self._spared = self._softened = 0
        self.active: list[GuestFault] = []
        """The faults that are in effect, with their victims."""
        self.on_leader_cut: Callable[[], None] = lambda: None
        self._moments = Moments(run)
        self._countdowns: defaultdict[int, list[_Countdown]] = defaultdict(list)
        self._operations: dict[NodeId, tuple[int, int]] = {}
        """By node, the time of its latest operation of `wal`, and how many it has made at that time."""
        for node in nodes.values():
            node.on_wal_operation = self._count_down
            if any(fault.after in (*MOMENTS, *TRANSFERS) for fault in run.plan.faults):
                node.on_step = self._see_step
        if self._may_be_silent_raft:
            run.heap.at(_FIRST_ELECTION_NS, self._stop_waiting)
        for fault in run.plan.faults:
            if fault.after != HEALING and fault.kind is not FaultKind.MEMBERS:
                run.heap.at(fault.at_ns, self._arm, fault)
        self.members = Members(run, nodes[NodeId(1)].post, self.leaders)

    @property
    def has_erased_a_node(self) -> bool:
        """Whether a node has restarted although the program stores nothing."""
        return any(node.life > 1 for node in self.nodes.values()) and not self._has_stored()

    def see(self, before: Claim | None, claim: Claim) -> None:
        """Release the oldest fault that waits for each change between two statuses, or two guesses, of a node."""
        for change in changes(before, claim):
            if change == "repair" and not self._run.guesses.aims:
                self._run.outcome.exercised.truncations += 1
            self._release(change, NodeId(claim.node))
            self.members.release(change)

    def heal_majority(self) -> bool:
        """End all faults, but keep a minority away until `heal`. False if the plan has no such phase."""
        run = self._run
        if (fault := next((x for x in run.plan.faults if x.after == HEALING), None)) is None:
            return False
        leader = next(iter(self.leaders()), None) if fault.victims == "leader" else None
        victims = self._victims(replace(fault, victims="minority"), leader)
        if not (victims := self._dispensable(victims, is_chosen=bool(fault.nodes))):
            return False
        run.absent = victims
        self._end_faults()
        self._record("majority", replace(fault, nodes=victims))
        self._outages.begin(fault, victims, lambda *_: None)
        for node in self.nodes:
            if node not in victims:
                self._outages.heal_node(node)
        return True

    def _dispensable(self, wanted: Sequence[NodeId], *, is_chosen: bool) -> tuple[NodeId, ...]:
        """Return at most as many nodes, without which the voters still have a majority."""
        rules, order = self._run.rules, [*wanted]
        if not is_chosen and (voters := newest_voters(rules.latest.values())):
            order += [node for node in self.nodes if node not in wanted]
            order.sort(key=lambda node: node not in voters)
        return tuple(dispensable(order, set(self.nodes), self.members.can_go_on)[: len(wanted)])

    def heal(self) -> None:
        """End all faults, and say which kinds the program was spared."""
        run = self._run
        run.note("healed")
        run.absent = ()
        self._end_faults()
        for node in self.nodes:
            self._outages.heal_node(node)
        if self.network.late:
            count(run.outcome.exercised.effects, "delay", self.network.late)
        if not self._has_stored():
            run.outcome.spared = self._spared
            if any(fault.kind is FaultKind.POWER for fault in run.outcome.struck):
                text = "they reach wal and $RAFTDECK_NODE_DIR, where the program stores nothing"
                run.warn("power", f"power cuts were only kills: {text}")
        elif self._softened and not self._has_synced():
            text = 'the program never syncs wal or a file; set "kills" to "written" in the schedule'
            run.warn("power", f"power cuts were only kills: {text}")
            if not run.plan.cuts_files and any(map(run.processes.has_files, self.nodes)):
                run.warn("files", OWN_FILES_SPARED)

    def boot(self, node: NodeId) -> None:
        """Start a node."""
        self._run.guesses.begin_life(node)
        self.nodes[node].boot()
        self._on_life()
        if self._outages.paused[node] and self.nodes[node].up:
            self.nodes[node].pause()

    def connection_lost(self, node: NodeId) -> None:
        """See `StruckWorld`. The protocol tells no program of a broken connection."""
        self._on_life()

    def leaders(self) -> list[NodeId]:
        """Return the living nodes that claim or seem to lead, the highest term first."""
        claims = (self._run.roles.get(node.node) for node in self.nodes.values() if node.up)
        terms = {NodeId(one.node): one.term for one in claims if one and one.role == "leader"}
        return sorted(terms, key=lambda node: -terms[node])

    @property
    def _may_be_silent_raft(self) -> bool:
        """Whether the first election of a program without a status may still come."""
        run = self._run
        is_early = run.heap.now < _FIRST_ELECTION_NS
        return run.guesses.aims and is_early and run.plan.traffic.kind == "lin-kv"

    def _stop_waiting(self) -> None:
        """Strike with the faults that wait in vain: the messages show no Raft, or a late status lacks a field."""
        for change in CHANGES if self._run.guesses.aims else _FIELDS:
            if not self._can_show(change):
                for fault in self._waiting.pop(change, ()):
                    self._aim(fault, None)

    def _can_show(self, change: str) -> bool:
        """Tell whether the program may ever show a change or a moment."""
        run, claims = self._run, self._run.rules.latest.values()
        if change in (*TRANSFERS, VOTERS):
            return True
        if change in MOMENTS:
            is_early = run.heap.now < _FIRST_ELECTION_NS
            return is_early or change in ("rare-send", "rare-receive") or self._uses_wal()
        if run.guesses.aims:
            return run.guesses.is_raft or self._may_be_silent_raft
        if field := _FIELDS.get(change):
            return any(getattr(claim, field) is not None for claim in claims)
        return bool(claims) and (run.outcome.elections > 0 or run.heap.now < _FIRST_ELECTION_NS)

    def _arm(self, fault: GuestFault) -> None:
        """A fault that would wait in vain strikes at its time."""
        if fault.after and self._can_show(fault.after):
            self._waiting[fault.after].append(fault)
        else:
            self._aim(fault, None)

    def _see_step(self, node: NodeId, cause: Sent | None, output: Output) -> None:
        for moment in self._moments.of_step(cause, output):
            self._release(moment, node)

    def _release(self, moment: str, node: NodeId) -> None:
        if not self._waiting[moment]:
            return
        fault = self._waiting[moment].popleft()
        if fault.operations and not fault.delay_ns and self._uses_wal():
            self._aim(fault, node)  # the operations of this step count too
        else:
            # One ns later, so that the same fault with a fixed time also follows this step.
            self._run.heap.after(fault.delay_ns + 1, self._aim, fault, node)

    def _aim(self, fault: GuestFault, cause: NodeId | None) -> None:
        """Choose the victims. Strike now, or after the operations of `wal` for which the fault waits."""
        if not (victims := self._victims(fault, cause)):
            return
        can_wait = bool(fault.nodes) or self._uses_wal()
        is_free_cut = fault.kind is FaultKind.POWER and not fault.nodes
        if is_free_cut and self.nodes[cause or victims[0]].up and self._has_synced_files():
            syncs = Stream(self._run.plan.seed, "file syncs", fault.number).pick(_FILE_SYNCS)
            fault, can_wait = replace(fault, operations=fault.operations or syncs), True
        if fault.operations and can_wait:
            fault = replace(fault, nodes=tuple(sorted(victims, key=lambda node: node != cause)))
            self._countdowns[fault.nodes[0]].append(_Countdown(fault, fault.operations))
        else:
            self._strike(replace(fault, nodes=victims, operations=0))

    def _count_down(self, node: NodeId) -> None:
        now = self._run.heap.now
        at_ns, made = self._operations.get(node, (now, 0))
        made = made + 1 if at_ns == now else 1
        self._operations[node] = now, made
        for countdown in list(self._countdowns[node]):
            countdown.left -= 1
            if not countdown.left:
                self._countdowns[node].remove(countdown)
                # Counted from now, the same fault with a fixed time follows the same operation.
                self._strike(replace(countdown.fault, operations=made))

    def _strike(self, fault: GuestFault) -> None:
        run, kind, now = self._run, fault.kind, self._run.heap.now
        if self._outages.is_healed:
            return
        if kind in DEATHS and run.plan.kills != "always":
            if not self._has_stored():
                self._spared += 1
                return
            if kind is FaultKind.POWER and run.plan.kills == "stored" and not self._has_synced():
                kind, self._softened = FaultKind.CRASH, self._softened + 1
        if kind is FaultKind.STAR and len(fault.nodes) == 1:
            deposed = [node for node in self.leaders()[:1] if node not in fault.nodes]
            fault = replace(fault, nodes=(*fault.nodes, *deposed))
        fault = replace(fault, kind=kind, at_ns=now, after="", delay_ns=0)
        self._record("fault", fault)
        at_end = partial(run.heap.after, fault.duration_ns)
        at_end(self._end, fault)
        if kind is FaultKind.CUT and set(fault.nodes).intersection(self.leaders()):
            self.on_leader_cut()
            self.members.release(CUT_OFF)
        if kind is FaultKind.CLOCK_RATE:
            self._set_clocks(fault)
        elif fault.types == ALL_TYPES:  # `GuestNetwork` performs the others
            self._outages.begin(fault, self._victims(fault, None), at_end)

    def _record(self, note: str, fault: GuestFault) -> None:
        outcome = self._run.outcome
        self.active.append(fault)
        self._run.note(note, *fault.nodes, fault=fault)
        outcome.struck += (fault,)
        running = sum(self.nodes[NodeId(node)].up for node in fault.nodes)
        if running and fault.kind in _OF_NODES:
            count(outcome.exercised.effects, NEMESIS_OF[fault.kind], running)
            outcome.exercised.interrupted += fault.operations > 0

    def _end(self, fault: GuestFault) -> None:
        if fault in self.active:
            self.active.remove(fault)
            if fault.kind is FaultKind.CLOCK_RATE:
                self._set_clocks(fault)

    def _end_faults(self) -> None:
        self._outages.heal_links()
        for fault in list(self.active):
            self._end(fault)

    def _set_clocks(self, changed: GuestFault) -> None:
        """If faults of one clock overlap, the latest decides."""
        drifts = [fault for fault in self.active if fault.kind is FaultKind.CLOCK_RATE]
        rates = {node: fault.amount for fault in drifts for node in fault.nodes}
        for node in changed.nodes:
            self.nodes[NodeId(node)].set_clock_rate(rates.get(node, TRUE_RATE))

    def _victims(self, fault: GuestFault, cause: NodeId | None) -> tuple[NodeId, ...]:
        run = self._run
        if fault.nodes:
            return tuple(map(NodeId, fault.nodes))
        victims = victims_of(
            fault, run.plan.seed, list(self.nodes), next(iter(self.leaders()), None)
        )
        return victims if cause is None or cause in victims else (cause, *victims[1:])

    def _uses_wal(self) -> bool:
        return any(node.wal.has_stored for node in self.nodes.values())

    def _has_stored(self) -> bool:
        return self._uses_wal() or any(map(self._run.processes.has_files, self.nodes))

    def _has_synced(self) -> bool:
        return any(node.wal.has_synced for node in self.nodes.values()) or self._has_synced_files()

    def _has_synced_files(self) -> bool:
        return self._run.plan.cuts_files and any(x.files.has_synced for x in self.nodes.values())
