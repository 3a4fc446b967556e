"""Turns the faults of a simulated seed into a scenario, so that real processes can have them (`sim real`).

`cluster.emulator.faults.table` says which verb plays each kind. If the verb is only the closest one, its step says so.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.knobs.placement import pinned
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.sim.world.machines import Machines
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import LIVES, FaultKind, ScheduledFault
from node.hardware.notation import texts_of
from wal.common.quantities import MS, SECOND

_REPLACED: Final = (
    "the defaults of a scenario replace the seed's clients, links, disks and log settings"
)
_OTHERS: Final = {"minority": "majority", "majority": "minority", "followers": "leader"}


def scenario_of(plan: Plan) -> Scenario:
    """Return a scenario with the plan's cluster, and its faults at their times."""
    steps = tuple(map(_step, plan.faults))
    return Scenario(
        f"The faults of the simulator's seed {plan.seed}.",
        name="schedule",
        seconds=max([plan.safety_ns / SECOND, *(step.at for step in steps)]) + 1,
        cluster=ScenarioCluster(
            plan.nodes, groups=plan.groups, election_ms=plan.election_ms_min
        ).on_hardware(_first_hardware(plan)),
        step=steps,
    ).noting(_REPLACED, *_omissions(plan, steps))


def _first_hardware(plan: Plan) -> dict[str, str]:
    """A plan's regions need not count its nodes, so each node is placed by its name."""
    first = next((x for x in plan.machines if not x.at_ns), Machines())
    places = {node: first.hardware.region(node) for node in plan.node_ids}
    return {**texts_of(first), "regions": pinned(",".join(first.hardware.regions), places)}


def _omissions(plan: Plan, steps: Sequence[Step]) -> Iterator[str]:
    if plan.lasting is not None:
        yield "left out: the lasting faults of the liveness phase"
    if plan.policy_changes:
        yield f"left out: {len(plan.policy_changes)} changes of the sync policy"
    if plan.timer_changes:
        yield f"left out: {len(plan.timer_changes)} changes of single nodes' timers"
    if changes := sum(x.at_ns > 0 for x in plan.machines):
        yield f"left out: {changes} changes of the hardware"
    if plan.sync_turns:
        yield f"left out: {len(plan.sync_turns)} changes of the knob sync, so syncs stay on"
    if plan.rings == "neighbours" and any(x.kind is FaultKind.RING for x in plan.faults):
        yield "in a real ring of more than five nodes, each reaches more than two neighbours"
    kinds = {fault.kind.value for fault, step in zip(plan.faults, steps, strict=True) if step.say}
    if kinds:
        yield f"these faults are replaced by the closest real ones: {', '.join(sorted(kinds))}"


def _step(fault: ScheduledFault) -> Step:
    kind = fault.kind.value
    verbs = [verb for verb in ACTIONS if kind in verb.simulation.kinds]
    verb = min(verbs, key=lambda verb: bool(verb.simulation.differs))
    options = dict(verb.simulation.kinds[kind])
    if name := verb.simulation.amount:
        amount = fault.amount if name == "delay_ms" else fault.amount // 10  # permille to percent
        options.setdefault(name, max(1, amount))
    options["for_ms"] = max(1, fault.duration_ns // MS)
    if fault.kind in (FaultKind.CUT_OUT, FaultKind.CUT_IN) and fault.victims in _OTHERS:
        options["peer"] = _OTHERS[fault.victims]  # the victims still reach each other
    closest = Fault(verb, _selector(fault), options)
    loses_amount = fault.amount and not name
    is_substitute = loses_amount or fault.kind in (*LIVES, FaultKind.MEMBERS, FaultKind.SWAP)
    say = f"No real fault is exactly {fault}. The closest is: {closest}" if is_substitute else ""
    return Step(at=fault.at_ns / SECOND, say=say, do=closest, optional=True)


def _selector(fault: ScheduledFault) -> str:
    match fault.kind:
        case FaultKind.BRIDGE:
            return "random"
        case FaultKind.SWAP:
            return "leader,follower"
        case FaultKind.MEMBERS:
            return "all"
        case _:
            return "random" if fault.victims == "one" else fault.victims
