"""Turns a run into a scenario whose steps are the faults that struck, so that a person or a search can edit them.

Each step keeps its seed, so it makes the same choices when other steps are removed. Real nodes elect another leader in
each run, so a drawn fault that struck the leader names that role. A simulated run repeats, and keeps the names.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from cluster.common.text.command_line import Command
from cluster.testing.chaos.evidence.record import SIMULATED, Evidence, PlayedStep
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.scenario.stored_commands import printed_fault


def played_scenario(evidence: Evidence) -> Scenario:
    """Return the scenario of a run, with plain steps in place of its nemesis and its mix."""
    planned = evidence.scenario
    if evidence.played:
        steps = list(_played_steps(evidence))
    elif planned.step and not (planned.nemesis.faults or planned.mix):
        return planned
    else:
        steps = list(_steps_of_faults(evidence))
    scenario = planned.with_only(steps)
    if planned.needs_power_loss and "power_loss" in planned.kind.settings:
        return replace(scenario, cluster=replace(scenario.cluster, power_loss=True))
    return scenario


def _played_steps(evidence: Evidence) -> Iterator[Step]:
    written = {replace(step, at=0) for step in evidence.scenario.step}
    last = Step()
    for played in evidence.played:
        step, fault = played.step, evidence.faults.get(played.fault)
        if replace(step, at=0) in written:
            step = replace(step, do=_written_command(evidence, played))
        elif not played.command or (fault and not (fault.strikes or fault.doubt)):
            continue
        elif not step.when:
            step = Step(
                at=step.at or played.at_s, do=_drawn_command(evidence, played), optional=True
            )
        elif step.when == last.when:
            continue  # one step strikes each node
        else:
            step = replace(step, at=last.at)  # it must wait before its moment comes
        last = replace(step, seed=played.seed)
        yield last


def _written_command(evidence: Evidence, played: PlayedStep) -> Command | None:
    """A fault without `--for` lasts until the planned end. It must not reach the faults that came after that."""
    command, fault = played.step.do, evidence.faults.get(played.fault)
    last, planned_s = evidence.played[-1], evidence.scenario.seconds
    if fault is None or fault.ended_unix_ms is None or last.step.at or last.at_s < planned_s:
        return command
    if evidence.at(fault.ended_unix_ms) < planned_s or not isinstance(command, Fault):
        return command
    return command.ended_after(fault.ended_unix_ms - fault.began_unix_ms)


def _drawn_command(evidence: Evidence, played: PlayedStep) -> Command | None:
    command, fault = played.command, evidence.faults.get(played.fault)
    if fault is None or not isinstance(command, Fault):
        return command
    is_chosen = evidence.scenario.nemesis.on or evidence.scenario.nemesis.peer
    is_named = set(command.selector.split(",")) == set(map(evidence.names, fault.nodes))
    if is_named and not (is_chosen or evidence.scenario.mix or evidence.system == SIMULATED):
        roles = _roles(evidence, fault.nodes, evidence.at(fault.began_unix_ms))
        command = command.at(roles or command.selector)
    if fault.ended_unix_ms is None or "times" in command.verb.options:
        return command  # a fault with --times ends when it strikes
    return command.ended_after(fault.ended_unix_ms - fault.began_unix_ms)


def _roles(evidence: Evidence, nodes: tuple[int, ...], at_s: float) -> str:
    """Return a selector for as many nodes with the leader among them; empty if they were others."""
    sample = next((one for one in reversed(evidence.samples) if one.at_s < at_s), None)
    if sample is None:
        return ""
    if set(nodes) == sample.states.keys():
        return "all"
    if len(sample.leaders) != 1 or sample.leaders[0][1] not in nodes:
        return ""
    return {1: "leader", 2: "leader,follower"}.get(len(nodes), "")


def _steps_of_faults(evidence: Evidence) -> Iterator[Step]:
    """A test in Python has no steps, and an earlier release did not store them."""
    for _, fault in sorted(evidence.faults.items()):
        if fault.strikes or fault.doubt:
            at_s = evidence.at(fault.began_unix_ms)
            played = PlayedStep(Step(), at_s, printed_fault(fault.text), fault=fault.number)
            yield Step(at=at_s, do=_drawn_command(evidence, played), optional=True)
