"""Plays a scenario file in the simulator (`raftdeck test --simulated`). The same seed gives the same run.

Links and clocks get the rules of real nodes. For other faults, `cluster.emulator.faults.table` names the simulator's
kind and how it differs. The clients are the simulator's own, because its oracle knows their operations.
"""

import contextlib
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple, override

import msgspec

from cluster.common.exits import CommandError, OperationFailedError, UsageError
from cluster.emulator.faults.fault import ActiveFault
from cluster.emulator.faults.rounds import churn, storm
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import check_named_nodes, with_selected
from cluster.emulator.knobs.leader import check_leader_region, leader_nodes
from cluster.emulator.knobs.nodes import (
    changed,
    check_vote_delay,
    leavers,
    policy_of,
    with_texts,
)
from cluster.emulator.knobs.pace import PATIENT_S, final_tempo
from cluster.emulator.knobs.placement import check_region, pinned, places_of_new, seated
from cluster.emulator.knobs.table import KNOBS, Changes, describe_change
from cluster.emulator.knobs.timers import fitting_timers, timers_of
from cluster.emulator.status.ballots import EventFilter
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED, Knobs
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.selectors import select
from cluster.testing.chaos.evidence.attempts import Attempt, attempts_of
from cluster.testing.chaos.evidence.record import HISTORY, SAMPLE_S, SIMULATED, Evidence, Scope
from cluster.testing.chaos.play.extra_faults import ExtraFaults
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S, Player
from cluster.testing.chaos.play.stepped import SteppedSystem
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.files import OF_PROCESSES, without_shipped_limits
from cluster.testing.chaos.scenario.script import Scenario, Traffic
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.formats.exports import export_history
from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.campaigns.history import history_of
from cluster.testing.sim.checks.oracle import Op
from cluster.testing.sim.record import Life, frame_of_node, knobs_of
from cluster.testing.sim.world.driver import DiskTimes
from cluster.testing.sim.world.heap import EventHeap
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.network import Deliver, LinkProfile, Network
from cluster.testing.sim.world.node import CLUSTER_ID, SimNode
from cluster.testing.sim.world.noting import NotingWorld
from cluster.testing.sim.world.plan import Plan, draw_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from node.config import NODES_MAX, Tempo
from node.faults.rules import FaultRules, Transit
from node.hardware.notation import texts_of
from node.raft.types import FOREVER, Buffer, NodeId
from node.runtime.compaction import CompactionPolicy
from node.runtime.timers import Rules, latency_ns
from node.transport.faulty import with_flipped_bit
from node.wire.codec import decode_peer_frame
from wal.common.quantities import MS, SECOND

TICK_NS: Final = 5 * MS
_FOLLOWED: Final = {
    "cluster": (
        "nodes",
        "nodes_min",
        "groups",
        "election_ms",
        "election_ms_min",
        "election_ms_max",
        *OF_HARDWARE,
    ),
}
"""By table, the keys of a scenario that the simulator follows. The verdict names every other."""
_CLIENTS: Final = 4
RATE: Final = 60
"""About so many operations per second. Each costs a millisecond of real time."""


def simulate_scenario(
    scenario: Scenario, seed: int, directory: Path, tell: Callable[[str], None] = lambda _: None
) -> RunResult:
    """Do what `cluster.testing.chaos.runner.run_scenario` does, in the simulator. Raises OSError."""
    scenario = without_shipped_limits(scenario, OF_PROCESSES, "in the simulator")
    Evidence(scenario, seed, SIMULATED).save_recipe(directory)
    as_run = msgspec.structs.replace(scenario, workload=Traffic("cas", RATE / 2, _CLIENTS))
    evidence = Evidence(as_run, seed, SIMULATED, model="cas", scope=Scope())
    replaced = {"kind": f'workload.kind = "{scenario.workload.kind}"'} | scenario.chosen("workload")
    evidence.notes.append(f"the simulator's own clients replace {', '.join(replaced.values())}")
    found = differences(scenario)
    evidence.notes += [f"in the simulator: {text}" for text in found]
    world = _ScenarioWorld(_plan_of(scenario, seed), evidence, tell)
    outcome = outcome_of(world)
    world.keep_messages()
    if isinstance(outcome, SeedFailure):
        at_s = outcome.at_ns / SECOND
        evidence.found.append(
            Finding("simulator", Verdict.FAIL, outcome.text).with_facts(at_s=at_s)
        )
    else:
        reason = f"Raft's invariants held in {outcome.turns:,} loop iterations, and the healed replicas agree"
        evidence.found.append(Finding("simulator", Verdict.PASS, reason))
    if found:
        reason = "some faults or settings differ from the real ones"
        evidence.found.append(Finding("simulated faults", Verdict.PASS, reason, found))
    evidence.seconds = evidence.seconds or world.heap.now / SECOND
    evidence.take(world.system.faults())
    with (directory / HISTORY).open("w", encoding="utf-8") as stream:
        history = history_of(op for client in world.clients for op in client.history)
        export_history(history, "jsonl", stream, evidence.model)
    evidence.save(directory)
    return conclude(directory)


def differences(scenario: Scenario) -> list[str]:
    """Return a line for each setting and command that the simulator cannot follow, or follows differently."""
    found = [
        f"{text} is ignored"
        for table, followed in _FOLLOWED.items()
        for text in scenario.chosen(table, without=followed).values()
    ]
    for fault in dict.fromkeys(scenario.faults):
        if texts := fault.verb.simulated_differences(fault.options):
            found.append(f"{fault}: {'; '.join(texts)}")
    found += [
        f"`{step.when}` never comes, because a simulated node has no output and no directory"
        for step in scenario.step
        if step.when and step.when.trigger.needs_files
    ]
    return found + [why for tune in scenario.tunes if (why := _refusal(tune.changes))]


def _refusal(changes: Changes) -> str:
    flags = [KNOBS[name].flag for name in changes if not KNOBS[name].is_simulated]
    if changes.get("sync") == "off":  # its invariants assume durable logs
        flags.append("--sync off")
    return f"the simulator cannot run tune {', '.join(flags)}" if flags else ""


def _plan_of(scenario: Scenario, seed: int) -> Plan:
    """Return the plan of the seed, with the scenario's cluster, and without faults of its own."""
    shape, plan = scenario.cluster.on_hardware({}), draw_plan(seed)
    timers, machines = shape.timers, Machines(0, **texts_of(shape))
    if hardware := machines.hardware:
        plan = replace(plan, machines=(machines,), disk=DiskTimes())
        timers = timers if shape.has_own_timeouts else fitting_timers(hardware)
    return replace(
        plan,
        profile="",
        faults=(),
        links=LinkProfile(in_order=True),
        codec=True,
        nodes=shape.nodes,
        groups=shape.groups,
        **timers._asdict(),
        clients=_CLIENTS,
        keys=8,
        operations=FOREVER,
        operations_min=0,
        pace_ns=8 * SECOND // RATE,
        reads=("linearizable",),
        compaction=CompactionPolicy(20_000, 4_000),
        virtual_ns_min=0,
        leases=False,
        lasting=None,
        stragglers=0,
    )


class _Waiting(NamedTuple):
    at_ns: int
    transit: Transit
    source: int
    target: int
    kind: str
    parts: Sequence[Buffer]
    is_bulk: bool


class _RuledNetwork(Network):
    """Links between nodes that follow `FaultRules`."""

    def __init__(self, heap: EventHeap, seed: int, profile: LinkProfile, deliver: Deliver) -> None:
        super().__init__(heap, seed, profile, deliver)
        self.rules: dict[int, FaultRules] = {}
        self.latency_ns = 0
        """Added to each message between two nodes."""
        self._waiting: dict[int, _Waiting] = {}
        self._numbers = count()

    @override
    def is_slow(self, source: int, target: int) -> bool:
        own = self.rules.get(source)
        rules = own.links.get(target, ()) if own else ()
        return any(rule.effect in ("delay", "jitter") and not rule.messages for rule in rules)

    @override
    def send(self, source: int, target: int, frame: object, bulk: bool = False) -> None:
        if self.latency_ns and source > 0 and target > 0:
            self._heap.after(self.latency_ns, self._send_by_rules, source, target, frame, bulk)
        else:
            self._send_by_rules(source, target, frame, bulk)

    def _send_by_rules(self, source: int, target: int, frame: object, bulk: bool) -> None:
        rules = self.rules.get(source)
        if rules is None or target not in rules.links:
            super().send(source, target, frame, bulk)
            return
        assert isinstance(frame, list)
        _, (message,) = decode_peer_frame(NodeId(target), frame)
        fate = rules.fate(target, type(message).__name__, sum(map(len, frame)))
        parts = frame if fate.bit is None else with_flipped_bit(frame, fate.bit)
        if not fate.leaves or fate.bit is not None:
            self.on_fault(frame, "a bit was flipped" if fate.leaves else "a fault of the link")
        for _ in fate.leaves[1:]:
            self.on_fault(frame, "")
        for at_ns, transit in zip(fate.leaves, fate.transits, strict=True):
            number, kind = next(self._numbers), type(message).__name__
            self._waiting[number] = _Waiting(at_ns, transit, source, target, kind, parts, bulk)
            self._heap.at(at_ns, self._leave, number)

    def follow_rules(self) -> None:
        """Let the delayed frames leave earlier if one of their faults has ended."""
        for number, one in self._waiting.items():
            if (at_ns := self.rules[one.source].leaves_at(one.transit)) < one.at_ns:
                self._waiting[number] = one._replace(at_ns=at_ns)
                self._heap.at(max(at_ns, self._heap.now), self._leave, number)

    def _leave(self, number: int) -> None:
        if (one := self._waiting.pop(number, None)) is None:
            return  # it has left earlier
        if self.rules[one.source].late_cuts(one.target, one.kind, one.transit):
            self.on_fault(one.parts, "a fault of the link")
        else:
            super().send(one.source, one.target, one.parts, one.is_bulk)


class _ScenarioWorld(NotingWorld):
    """A world whose faults are the steps of a scenario."""

    def __init__(self, plan: Plan, evidence: Evidence, tell: Callable[[str], None]) -> None:
        super().__init__(plan, watched=False)
        self.network = ruled = _RuledNetwork(self.heap, plan.seed, plan.links, self._deliver)
        self.system = _SimulatedSystem(self, ruled, evidence.events)
        self._evidence = evidence
        self._tell = tell
        self._newest_write = -1
        self._filter = EventFilter(plan.groups)
        self._version = 0
        ruled.on_fault = self.frame_hit
        self.messages.on_rare = self._keep_event

    def keep_messages(self) -> None:
        """Add the new records to the evidence."""
        records, self._version = self.messages.since(self._version, None)
        self._evidence.take_messages(records)

    def _keep_event(self, record: MessageRecord) -> None:
        if (notice := self._filter.take(record)) is not None:
            events = self._evidence.events
            head = notice.kind, notice.node, notice.text, notice.effect
            events.append(Event(len(events) + 1, record.unix_ms, "system", *head))

    @override
    def completed(self, op: Op) -> None:
        super().completed(op)
        if op.status == "ok" and op.kind != "get":
            self._newest_write = max(self._newest_write, op.invoked)

    @override
    def retire(self, node: NodeId) -> None:
        super().retire(node)
        for client in self.clients:
            client.learn((*self.operator.wish, *self.operator.learners))

    @override
    def _run_faults(self) -> None:
        heap, system, evidence = self.heap, self.system, self._evidence
        player = Player(
            system,
            evidence,
            lambda: heap.now / SECOND,
            lambda: self._newest_write / SECOND,
            self._tell,
        )
        while self._newest_write < 0 and heap.now < STEP_TIMEOUT_S * SECOND:
            self._tick()
        for _ in player.play():
            self._tick()
        for _ in ExtraFaults(player, self._attempts, system.faults, self._calm).play():
            self._tick()
        is_calm = self._calm()
        evidence.seconds = heap.now / SECOND
        if is_calm and evidence.scope is not None:
            evidence.scope.healed_s = evidence.seconds

    def _attempts(self) -> list[Attempt]:
        return attempts_of(history_of(op for client in self.clients for op in client.history))

    def _calm(self) -> bool:
        self.system.act("heal", "all")
        deadline = self.heap.now + self.plan.liveness_ns
        while self.system.standing() and self.heap.now < deadline:
            self._tick()
        return not self.system.standing()

    def _tick(self) -> None:
        if self.heap.now >= len(self._evidence.samples) * SAMPLE_S * SECOND:
            self._evidence.sample(self.system.frame())
            self.keep_messages()
        self.heap.run_until(self.heap.now + TICK_NS)
        self.system.step()


class _SimulatedSystem(SteppedSystem):
    """The verbs of real clusters, on a world."""

    def __init__(self, world: World, network: _RuledNetwork, events: list[Event]) -> None:
        super().__init__()
        self._events = events
        self.rules = network.rules
        self._network = network
        self._world = world
        self._numbers = count()
        self._knobs = knobs_of(world)
        self._timers = world.plan.timers
        self._tempo: Tempo | None = None

    @override
    def now_ns(self) -> int:
        return self._world.heap.now

    @override
    def frame(self) -> ClusterFrame:
        now, groups = self.now_ns(), self._world.plan.groups
        nodes = tuple(
            frame_of_node(node, Life(starts=node.incarnation), now)
            for node in self._world.present()
        )
        knobs = self._in_force() if self._world.machines.hardware else None
        return ClusterFrame(
            0,
            now // MS,
            CLUSTER_ID.hex(),
            "simulated",
            0,
            groups,
            nodes,
            faults=self.standing(),
            knobs=knobs,
        )

    def _in_force(self) -> Knobs:
        knobs = replace(self._knobs, nodes=len(self._world.operator.wish))
        return with_texts(knobs, texts_of(self._world.machines))

    @override
    def tune(self, *, unsafe: bool = False, restart: bool = False, **changes: Any) -> None:
        if why := _refusal(changes):
            raise UsageError(why)
        plan, wish = self._world.plan, self._world.operator.wish
        before = self._in_force()
        changes = with_selected(changes, lambda text: select(text, self.frame()).nodes)
        knobs = changed(before, changes, plan.policy)
        check_vote_delay(knobs, knobs.election_ms_min)
        if "leader_region" in changes:
            check_leader_region(knobs, wish)
        if (texts := texts_of(knobs)) != texts_of(before):
            check_named_nodes(texts, max(self._world.nodes))
            if knobs.regions != before.regions:
                region_of = self._world.machines.hardware.region
                learners = {int(node): region_of(node) for node in self._world.operator.learners}
                texts["regions"] = seated(knobs.regions, wish, learners)
            self._world.use_machines(Machines(self.now_ns(), **texts))
        if (nodes := knobs.nodes) != len(wish):
            self._change(max(0, nodes - len(wish)), leavers(self.frame(), wish, nodes))
        if text := describe_change(before, knobs):
            self._events.append(
                Event(len(self._events) + 1, self.now_ns() // MS, "user", TUNED, None, text)
            )
        self._knobs = knobs
        self._share_policy()
        if (knobs.stretch, knobs.leader_region) != (before.stretch, before.leader_region):
            self._set_tempo(self._tempo or "fast")
        if knobs.slow != before.slow or timers_of(knobs) != timers_of(before):
            self._timers = self._timers.bridge_to(timers_of(knobs))
            self._set_tempo("patient")
            self._world.heap.after(round(PATIENT_S * SECOND), self._end_patience)

    def _end_patience(self) -> None:
        self._timers = timers_of(self._knobs)
        self._set_tempo(final_tempo(self._knobs))

    def _set_tempo(self, tempo: Tempo) -> None:
        self._tempo, self._network.latency_ns = tempo, latency_ns(tempo)
        self._share_policy()

    def _share_policy(self) -> None:
        policy = policy_of(self._knobs, self._world.plan.policy)
        leaders = leader_nodes(self._in_force(), self._world.operator.wish)
        rules = Rules(self._knobs.stretch, leader_nodes=leaders)
        for node in self._world.present():
            if node.policy != policy:
                node.change_policy(policy)
            if self._tempo is not None and (node.timers, node.rules, node.tempo) != (
                self._timers,
                rules,
                self._tempo,
            ):
                node.change_timers(self._timers, rules, self._tempo)

    @override
    def _procedure(self, fault: ActiveFault) -> Iterator[None]:
        verb = fault.verb
        procedures = {
            "net": self._ruled,
            "clock": self._ruled,
            "storm": self._storm,
            "churn": self._churn,
            "restart": self._repeated,
            "crashloop": self._repeated,
            "throttle": self._repeated,
            "remove": self._remove,
            "replace": self._remove,
            "lead": self._lead,
            "promote": self._promote,
        }
        procedure = procedures.get(verb.name) or procedures.get(verb.group)
        if fault.given.get("rolling"):
            procedure = self._rolling
        if verb.simulation.impossible or (procedure is None and not verb.simulation.kinds):
            raise UsageError(
                f"the simulator cannot run {verb.command}: {verb.simulation.impossible}"
            )
        fault.notes += verb.simulated_differences(fault.given)
        return _until_refused(fault, (procedure or self._of_its_kind)(fault))

    def _nodes(self, fault: ActiveFault) -> list[SimNode]:
        return [node for node in self._world.present() if node.node in fault.nodes]

    def _own(self, kind: FaultKind, amount: int = 0) -> ScheduledFault:
        return ScheduledFault(next(self._numbers), self.now_ns(), kind, "none", 0, amount)

    def _of_its_kind(self, fault: ActiveFault) -> Iterator[None]:
        kind = FaultKind(fault.verb.simulation.kind_for(fault.given))
        nodes, world = self._nodes(fault), self._world
        amounts = {FaultKind.STALL_DISK: min(2_000, fault.option("for_ms")), FaultKind.ROT: 1}
        own = self._own(kind, amounts.get(kind, fault.option("delay_ms")))
        hit, repair = world.play.strike(own, tuple(node.node for node in nodes))
        fault.notes.append(f"simulated as {kind.value}")
        fault.notes += ["only a minority can be damaged"] if len(hit) < len(nodes) else []
        is_at_once = fault.verb.group != "disk" or kind is FaultKind.POWER
        fault.struck(len(hit) if is_at_once and len(hit) == len(nodes) else 0)
        seen = {node: _progress(node, kind) for node in nodes}
        for _ in self._hold(fault):
            yield
            if not is_at_once:
                for node in nodes:
                    before, seen[node] = seen[node], _progress(node, kind)
                    fault.struck(seen[node] > before)
        repair()
        if hit and kind in (FaultKind.WIPE, FaultKind.ROT):
            fault.notes.append("the damage stays, so the node is replaced")
            self._change(len(hit), hit)
            yield from self._until_settled()

    def _repeated(self, fault: ActiveFault) -> Iterator[None]:
        share = fault.option("share")
        kind, down_ms = (FaultKind.PAUSE, 100 - share) if share else (FaultKind.CRASH, 200)
        while not fault.is_over:
            nodes = tuple(node.node for node in self._nodes(fault))
            hit, repair = self._world.play.strike(self._own(kind), nodes)
            fault.struck(len(hit))
            yield from fault.pause(down_ms / 1000)
            repair()
            if fault.verb.name == "restart":
                return
            yield from fault.pause((share or fault.option("every_ms")) / 1000)

    def _rolling(self, fault: ActiveFault) -> Iterator[None]:
        world = self._world
        needed = {*world.operator.wish, *fault.nodes}
        if down := [
            x for x in world.operator.wish if not world.nodes[x].up and x not in fault.nodes
        ]:
            raise OperationFailedError(
                f"a rolling restart needs all nodes healthy; first start n{down[0]}"
            )
        for node in sorted(self._nodes(fault), key=lambda x: (x.up, x.node == world.leader())):
            while node.up and needed - {node.node, *self.frame().healthy()} and not fault.is_over:
                yield
            if fault.is_over:
                return
            hit, repair = world.play.strike(self._own(FaultKind.CRASH), (node.node,))
            fault.struck(len(hit))
            yield from fault.pause(0.2)
            repair()

    def _ruled(self, fault: ActiveFault) -> Iterator[None]:
        self._publish()
        for _ in self._hold(fault):
            yield
            if len(self.rules) != len(self._world.nodes):
                self._publish()
            self._set_clocks()
            for node, rules in self.rules.items():
                fault.strikes[node] = rules.hits.get(fault.number, 0)
        self._publish()

    def _publish(self) -> None:
        rules = self._rules([node.node for node in self._world.present()])
        for number, node in self._world.nodes.items():
            own = self.rules.setdefault(number, FaultRules(number, self.now_ns))
            own.replace(rules)
            node.clock.run_at(1 if own.clock_rules else 1000)
            node.clock_changed()
        self._network.follow_rules()

    def _set_clocks(self) -> None:
        """A clock with a fault is held still between two steps. Here it moves as its rules say."""
        for number, rules in self.rules.items():
            if rules.clock_rules:
                node, before = self._world.nodes[NodeId(number)], rules.read_ns
                node.clock.jump(rules.now_ns() - before)
                node.clock_changed()

    def _storm(self, fault: ActiveFault) -> Iterator[None]:
        return storm(fault, self._fresh_frame, partial(self._transfer, fault))

    def _fresh_frame(self) -> Generator[None, None, ClusterFrame]:
        yield
        return self.frame()

    def _lead(self, fault: ActiveFault) -> Iterator[None]:
        while not fault.is_over and not fault.strikes:
            with contextlib.suppress(CommandError):  # an election may be under way
                yield from self._transfer(fault, fault.nodes[0])
                fault.struck()

    def _transfer(self, fault: ActiveFault, node: int) -> Iterator[None]:
        world = self._world
        for group in world.groups:
            if (leader := world.leader(group)) and leader != node:
                world.nodes[leader].transfer(group, NodeId(node))
        for _ in fault.pause(self._timers.election_ms_max / 1000):
            yield
            if all(world.leader(group) == node for group in world.groups):
                return
        raise OperationFailedError(f"n{node} did not take over")

    @override
    def add_nodes(
        self, count: int = 1, *, learner: bool = False, region: str = ""
    ) -> tuple[int, ...]:
        check_region(self._world.machines.hardware, region)
        if len(self._world.present()) + count > NODES_MAX:
            raise UsageError(f"the cluster would have more than {NODES_MAX} nodes")
        if not learner:
            return tuple(self._change(count, (), region))
        new = [self._world.operator.add_learner() for _ in range(count)]
        self._set_up(new, (), region)
        return tuple(new)

    def _promote(self, fault: ActiveFault) -> Iterator[None]:
        operator = self._world.operator
        for node in map(NodeId, fault.nodes):
            if node not in operator.learners:
                raise OperationFailedError(f"promote: n{node} is not a learner")
            operator.promote(node)
        self._share_policy()
        yield from self._until_settled()
        fault.struck(sum(node in operator.wish for node in fault.nodes))

    def _remove(self, fault: ActiveFault) -> Iterator[None]:
        operator, replaces = self._world.operator, fault.verb.name == "replace"
        voters = [node for node in fault.nodes if node not in operator.learners]
        for node in [x for x in operator.learners if x in fault.nodes]:
            if replaces:
                self._set_up([operator.add_learner()], [node])
            operator.remove_learner(node)
        if voters:
            self._change(len(voters) if replaces else 0, voters)
        yield from self._until_settled()
        fault.struck(len(fault.nodes))

    def _churn(self, fault: ActiveFault) -> Iterator[None]:
        return churn(fault, lambda: self._world.operator.wish, self._change, self._until_settled)

    def _change(self, count: int, leaving: Sequence[int], region: str = "") -> list[int]:
        """Begin to change the members, and return the new nodes."""
        operator = self._world.operator
        before = operator.wish
        if not operator.change(self._own(FaultKind.MEMBERS, count), list(map(NodeId, leaving))):
            raise OperationFailedError(
                "the change would leave too many nodes or too few good disks"
            )
        new: list[int] = [node for node in operator.wish if node not in before]
        self._set_up(new, leaving, region)
        return new

    def _set_up(self, new: Sequence[int], leaving: Sequence[int], region: str = "") -> None:
        """Give new nodes the policy in force, and their regions."""
        operator = self._world.operator
        if (machines := self._world.machines).regions:
            hardware, staying = machines.hardware, [x for x in operator.wish if x not in new]
            places = {
                int(node): hardware.region(node)
                for node in (*staying, *leaving, *operator.learners)
            }
            places |= places_of_new(hardware, new, staying, leaving)
            if region:
                places |= dict.fromkeys(new, region)
            regions = pinned(machines.regions, places, operator.learners)
            self._world.use_machines(replace(machines, regions=regions))
        self._share_policy()

    def _until_settled(self, _: str = "") -> Iterator[None]:
        while not self._world.operator.settled:
            yield


def _until_refused(fault: ActiveFault, procedure: Iterator[None]) -> Iterator[None]:
    """Run a procedure. If the cluster refuses one of its steps, the fault ends and its proof says why."""
    try:
        yield from procedure
    except OperationFailedError as error:
        fault.notes.append(str(error))


def _progress(node: SimNode, kind: FaultKind) -> int:
    """Return a number that grows when a fault of a disk strikes."""
    match kind:
        case FaultKind.SYNC_ERROR | FaultKind.WRITE_ERROR:
            return -node.disk.failing_syncs - node.disk.failing_writes
        case FaultKind.SHORT_WRITE:
            return node.disk.short is None
        case FaultKind.DISK_FULL:
            return node.up and node.store.space.disk_full
        case _:
            return node.store.queued_bytes if node.up else 0
