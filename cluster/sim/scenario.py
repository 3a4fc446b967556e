"""Plays a scenario file in the simulator (`raftdeck test --simulated`). The same seed gives the same run.

Links and clocks get the rules of real nodes. Other faults become the simulator's nearest kind, and their
proof says so. The clients are the simulator's own, because its oracle knows their operations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

import msgspec

from cluster.chaos.evidence import HISTORY, SAMPLE_S, SIMULATED, Evidence
from cluster.chaos.judges import Result
from cluster.chaos.player import PATIENCE_S, Player
from cluster.chaos.report import conclude
from cluster.chaos.scenario import Scenario, Traffic
from cluster.chaos.stepped import SteppedSystem
from cluster.check.formats.exports import export_history
from cluster.check.verdict import Finding, Verdict
from cluster.faults.fault import ActiveFault
from cluster.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.sim.campaigns.history import history_of
from cluster.sim.checks.oracle import Op
from cluster.sim.record import Life, frame_of_node
from cluster.sim.world.network import LinkProfile, Network
from cluster.sim.world.node import CLUSTER_ID, SimNode
from cluster.sim.world.plan import MS, SECOND, Plan, draw_plan
from cluster.sim.world.schedule import FaultKind, ScheduledFault
from cluster.sim.world.world import World
from cluster.system.exits import CommandError, Exit
from cluster.view.frames import ClusterFrame
from node.fault_rules import FaultRules
from node.lanes.codec import decode_peer_frame
from node.lanes.faulty import with_flipped_bit
from node.raft.types import FOREVER, NodeId
from node.storage.compaction import CompactionPolicy
from wal.faults.draws import Stream

TICK_NS: Final = 5 * MS
RATE: Final = 60
"""About so many operations per second. Each costs a millisecond of real time."""
_KINDS: Final = {
    "kill": FaultKind.CRASH, "stop": FaultKind.CRASH, "pause": FaultKind.PAUSE,
    "disk-powercut": FaultKind.POWER, "disk-torn": FaultKind.POWER, "disk-at": FaultKind.POWER,
    "disk-slow": FaultKind.SLOW_DISK, "disk-stall": FaultKind.STALL_DISK,
    "disk-fail": FaultKind.SYNC_ERROR, "disk-full": FaultKind.DISK_FULL,
    "disk-short": FaultKind.SHORT_WRITE, "file-swap": FaultKind.SWAP, "file-wipe": FaultKind.WIPE,
    "file-rollback": FaultKind.WIPE, "file-truncate": FaultKind.WIPE, "file-hole": FaultKind.ROT,
    "file-misdirect": FaultKind.ROT, "file-flip": FaultKind.ROT, "file-snapshot": FaultKind.ROT,
}  # fmt: skip


def simulate_scenario(
    scenario: Scenario, seed: int, directory: Path, tell: Callable[[str], None] = lambda _: None
) -> Result:
    """Do what `cluster.chaos.run.run_scenario` does, in the simulator. Raises OSError."""
    Evidence(scenario, seed, SIMULATED).save_recipe(directory)
    as_run = msgspec.structs.replace(scenario, workload=Traffic("cas", RATE / 2))
    evidence = Evidence(as_run, seed, SIMULATED, model="cas")
    world = _ScenarioWorld(_plan_of(scenario, seed), evidence, tell)
    outcome = outcome_of(world)
    if isinstance(outcome, SeedFailure):
        evidence.found.append(Finding("simulator", Verdict.FAIL, outcome.text))
    else:
        reason = f"Raft's invariants held in {outcome.turns:,} turns, and the healed replicas agree"
        evidence.found.append(Finding("simulator", Verdict.PASS, reason))
    evidence.seconds = evidence.seconds or world.heap.now / SECOND
    evidence.take(world.system.faults())
    with (directory / HISTORY).open("w", encoding="utf-8") as stream:
        history = history_of(op for client in world.clients for op in client.history)
        export_history(history, "jsonl", stream, evidence.model)
    evidence.save(directory)
    return conclude(directory)


def _plan_of(scenario: Scenario, seed: int) -> Plan:
    """Return the plan of the seed, with the scenario's cluster, and without faults of its own."""
    shape = scenario.cluster
    return replace(
        draw_plan(seed), profile="", faults=(), links=LinkProfile(in_order=True), codec=True,
        nodes=shape.nodes, groups=shape.groups, heartbeat_ms=min(50, shape.election_ms // 3),
        election_ms_min=shape.election_ms, election_ms_max=2 * shape.election_ms,
        clients=4, keys=8, operations=FOREVER, operations_min=0, pace_ns=8 * SECOND // RATE,
        reads=("linearizable",), compaction=CompactionPolicy(20_000, 4_000), virtual_ns_min=0,
        leases=False,
    )  # fmt: skip


class _RuledNetwork(Network):
    """Links between nodes that follow `FaultRules`."""

    rules: dict[int, FaultRules]

    def send(self, source: int, target: int, frame: object, bulk: bool = False) -> None:
        rules = self.rules.get(source)
        if rules is None or target not in rules.links:
            super().send(source, target, frame, bulk)
            return
        assert isinstance(frame, list)
        _, (message,) = decode_peer_frame(NodeId(target), frame)
        fate = rules.fate(target, type(message).__name__, sum(map(len, frame)))
        parts = frame if fate.bit is None else with_flipped_bit(frame, fate.bit)
        for at_ns in fate.leaves:
            self._heap.at(at_ns, super().send, source, target, parts, bulk)


class _ScenarioWorld(World):
    """A world whose faults are the steps of a scenario."""

    def __init__(self, plan: Plan, evidence: Evidence, tell: Callable[[str], None]) -> None:
        super().__init__(plan)
        self.network = ruled = _RuledNetwork(self.heap, plan.seed, plan.links, self._deliver)
        self.system = _SimulatedSystem(self)
        ruled.rules = self.system.rules
        self._evidence = evidence
        self._tell = tell
        self._newest_write = -1

    def completed(self, op: Op) -> None:
        super().completed(op)
        if op.status == "ok" and op.kind != "get":
            self._newest_write = max(self._newest_write, op.invoked)

    def retire(self, node: NodeId) -> None:
        super().retire(node)
        for client in self.clients:
            client.learn(self.operator.wish)

    def _run_faults(self) -> None:
        heap, system, evidence = self.heap, self.system, self._evidence
        player = Player(
            system,
            evidence,
            lambda: heap.now / SECOND,
            lambda: self._newest_write / SECOND,
            self._tell,
        )
        while self._newest_write < 0 and heap.now < PATIENCE_S * SECOND:
            self._tick()
        for _ in player.play():
            self._tick()
        system.act("heal", "all")
        deadline = heap.now + self.plan.liveness_ns
        while system.standing() and heap.now < deadline:
            self._tick()
        evidence.seconds = heap.now / SECOND

    def _tick(self) -> None:
        if self.heap.now >= len(self._evidence.samples) * SAMPLE_S * SECOND:
            self._evidence.sample(self.system.frame())
        self.heap.run_until(self.heap.now + TICK_NS)
        self.system.step()


class _SimulatedSystem(SteppedSystem):
    """The verbs of real clusters, on a world."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self.rules: dict[int, FaultRules] = {}
        self._world = world
        self._numbers = count()

    def now_ns(self) -> int:
        return self._world.heap.now

    def frame(self) -> ClusterFrame:
        now, groups = self.now_ns(), self._world.plan.groups
        nodes = tuple(frame_of_node(node, Life(), now) for node in self._world.present())
        return ClusterFrame(
            0, now // MS, CLUSTER_ID.hex(), "simulated", 0, groups, nodes, faults=self.standing()
        )

    def _course(self, fault: ActiveFault) -> Iterator[None]:
        courses = dict.fromkeys(_KINDS, self._of_its_kind) | {
            "net": self._ruled, "clock": self._ruled, "storm": self._storm, "lead": self._storm,
            "restart": self._repeated, "crashloop": self._repeated, "throttle": self._repeated,
            "remove": self._remove, "replace": self._remove, "churn": self._churn,
        }  # fmt: skip
        course = courses.get(fault.verb.name) or courses.get(fault.verb.group)
        if course is None:
            raise CommandError(Exit.USAGE, "the simulator does not have this fault")
        return course(fault)

    def _nodes(self, fault: ActiveFault) -> list[SimNode]:
        return [node for node in self._world.present() if node.node in fault.nodes]

    def _own(self, kind: FaultKind, amount: int = 0) -> ScheduledFault:
        return ScheduledFault(next(self._numbers), self.now_ns(), kind, "", 0, amount)

    def _of_its_kind(self, fault: ActiveFault) -> Iterator[None]:
        kind, nodes, world = _KINDS[fault.verb.name], self._nodes(fault), self._world
        if kind is FaultKind.SYNC_ERROR and fault.given.get("on") == "write":
            kind = FaultKind.WRITE_ERROR
        if fault.verb.name == "disk-at" and fault.given["effect"] != "kill":
            kind = (
                FaultKind.SYNC_ERROR if fault.given["effect"] == "error" else FaultKind.STALL_DISK
            )
        amounts = {FaultKind.STALL_DISK: min(2_000, fault.option("for_ms")), FaultKind.ROT: 1}
        own = self._own(kind, amounts.get(kind, fault.option("delay_ms")))
        hit, repair = world.play.strike(own, tuple(node.node for node in nodes))
        fault.notes.append(f"simulated as {kind.value}")
        fault.notes += ["the point is ignored"] if "point" in fault.given else []
        fault.notes += ["only a minority can be damaged"] if len(hit) < len(nodes) else []
        is_at_once = fault.verb.group != "disk" or kind is FaultKind.POWER
        fault.struck(len(hit) if is_at_once and len(hit) == len(nodes) else 0)
        seen = {node: _progress(node, kind) for node in nodes}
        for _ in self._hold(fault):
            yield
            for node in () if is_at_once else nodes:
                before, seen[node] = seen[node], _progress(node, kind)
                fault.struck(seen[node] > before)
        repair()
        if hit and kind in (FaultKind.WIPE, FaultKind.ROT):
            fault.notes.append("the damage stays, so the node is replaced")
            yield from self._change(fault, hit, len(hit))

    def _repeated(self, fault: ActiveFault) -> Iterator[None]:
        share = fault.option("share")
        kind, down_ms = (FaultKind.PAUSE, 100 - share) if share else (FaultKind.CRASH, 200)
        while not self._is_over(fault):
            nodes = tuple(node.node for node in self._nodes(fault))
            hit, repair = self._world.play.strike(self._own(kind), nodes)
            fault.struck(len(hit))
            yield from self._hold(fault, down_ms)
            repair()
            if fault.verb.name == "restart":
                return
            yield from self._hold(fault, share or fault.option("every_ms"))

    def _ruled(self, fault: ActiveFault) -> Iterator[None]:
        self._publish()
        for _ in self._hold(fault):
            yield
            if len(self.rules) != len(self._world.nodes):
                self._publish()
            self._set_clocks()
            for node, rules in self.rules.items():
                fault.strikes[node] = rules.strikes.get(fault.number, 0)
        self._publish()

    def _publish(self) -> None:
        rules = self._rules([node.node for node in self._world.present()])
        for number, node in self._world.nodes.items():
            own = self.rules.setdefault(number, FaultRules(number, self.now_ns))
            own.replace(rules)
            node.clock.run_at(1 if own.clock_rules else 1000)
            node.clock_changed()

    def _set_clocks(self) -> None:
        """A clock with a fault is held still between two steps. Here it moves as its rules say."""
        for number, rules in self.rules.items():
            if rules.clock_rules:
                node, before = self._world.nodes[NodeId(number)], rules.read_ns
                node.clock.jump(rules.now_ns() - before)
                node.clock_changed()

    def _storm(self, fault: ActiveFault) -> Iterator[None]:
        world, draws = self._world, Stream(fault.seed, "storm")
        while not self._is_over(fault):
            heir = NodeId(
                draws.pick([n for n in fault.nodes if n != world.leader()] or fault.nodes)
            )
            for group in world.groups:
                if (leader := world.leader(group)) not in (None, heir):
                    world.nodes[NodeId(leader or 0)].transfer(group, heir)
            yield from self._hold(fault, fault.option("every_ms") or 100)
            fault.struck(world.leader() == heir)
            if fault.verb.name == "lead" and world.leader() == heir:
                return

    def _remove(self, fault: ActiveFault) -> Iterator[None]:
        return self._change(fault, fault.nodes, len(fault.nodes) * (fault.verb.name == "replace"))

    def _churn(self, fault: ActiveFault) -> Iterator[None]:
        operator, draws, new = (
            self._world.operator,
            Stream(fault.seed, "churn"),
            fault.option("count"),
        )
        fixed = set(operator.wish) - set(fault.nodes)
        while not self._is_over(fault):
            size = len(operator.wish)
            yield from self._change(fault, (), new)
            movable = draws.shuffled([node for node in operator.wish if node not in fixed])
            yield from self._change(fault, movable[: max(0, len(operator.wish) - size)], 0)
            yield from self._hold(fault, fault.option("every_ms"))

    def _change(self, fault: ActiveFault, leaving: Sequence[int], new: int) -> Iterator[None]:
        operator = self._world.operator
        if operator.change(self._own(FaultKind.MEMBERS, new), [NodeId(node) for node in leaving]):
            while not operator.settled:
                yield
            fault.struck((len(leaving) or new) if fault.verb.group == "node" else 0)


def _progress(node: SimNode, kind: FaultKind) -> int:
    """Return a number that grows when a fault of a disk strikes."""
    match kind:
        case FaultKind.SYNC_ERROR | FaultKind.WRITE_ERROR:
            return -node.disk.failing_syncs - node.disk.failing_writes
        case FaultKind.SHORT_WRITE:
            return node.disk.short is None
        case FaultKind.DISK_FULL:
            return node.up and node.store.disk_full
        case _:
            return node.store.queued_bytes if node.up else 0
