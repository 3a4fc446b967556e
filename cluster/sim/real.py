"""Turns the faults of a simulated seed into a scenario, so that real processes can have them (`sim real`)."""

from __future__ import annotations

from typing import Final

from cluster.chaos.scenario import Scenario, Shape, Step
from cluster.sim.world.plan import MS, SECOND, Plan
from cluster.sim.world.schedule import FaultKind, ScheduledFault

_COMMANDS: Final = {
    FaultKind.CRASH: "node kill {victims}",
    FaultKind.POWER: "disk powercut {victims}",
    FaultKind.PAUSE: "node pause {victims}",
    FaultKind.CUT: "net partition {victims}",
    FaultKind.CUT_OUT: "net mute {victims}",
    FaultKind.CUT_IN: "net deaf {victims}",
    FaultKind.LOSS: "net loss all --odds {percent}",
    FaultKind.DELAY: "net jitter all --by {amount}ms",
    FaultKind.SLOW_DISK: "disk slow {victims} --by {amount}ms",
    FaultKind.SYNC_ERROR: "disk fail {victims} --times 1",
    FaultKind.DISK_FULL: "disk full {victims}",
    FaultKind.STALL_DISK: "disk stall {victims}",
    FaultKind.WRITE_ERROR: "disk fail {victims} --on write --times 1",
    FaultKind.BRIDGE: "net bridge random",
    FaultKind.RING: "net ring all",
    FaultKind.CORRUPT: "net corrupt all --odds {percent}",
    FaultKind.CLOCK_RATE: "clock drift {victims} --speed {percent}",
    FaultKind.CLOCK_JUMP: "clock jump {victims} --by {amount}ms",
    FaultKind.SHORT_WRITE: "disk short {victims} --times 1",
    FaultKind.ROT: "file flip {victims}",
    FaultKind.WIPE: "file wipe {victims}",
    FaultKind.SWAP: "file swap leader,follower",
    FaultKind.MEMBERS: "node churn all",
    FaultKind.HOLD: "net jitter {victims} --by 500ms",
    FaultKind.RESET: "net partition {victims}",
    FaultKind.RESTORE: "node kill all",
    FaultKind.WALL_CLOCK: "node kill {victims}",
}
"""The nearest real fault of each kind."""


def scenario_of(plan: Plan) -> Scenario:
    """Return a scenario with the plan's cluster, and its faults at their times."""
    steps = [
        Step(at=fault.at_ns / SECOND, do=_command(fault), optional=True) for fault in plan.faults
    ]
    return Scenario(
        f"The faults of the simulator's seed {plan.seed}.",
        name="schedule",
        seconds=max([plan.safety_ns / SECOND, *(step.at for step in steps)]) + 1,
        cluster=Shape(plan.nodes, groups=plan.groups, election_ms=plan.election_ms_min),
        step=tuple(steps),
    )


def _command(fault: ScheduledFault) -> str:
    victims = "random" if fault.victims == "one" else fault.victims
    values = {"amount": max(1, fault.amount), "percent": max(1, fault.amount // 10)}
    line = _COMMANDS[fault.kind].format(victims=victims, **values)
    return f"{line} --for {max(1, fault.duration_ns // MS)}ms"
