"""The passes with which `shrink.Search` makes the failing plan of a user's program small."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from cluster.testing.sim.campaigns.campaign import SeedFailure
from cluster.testing.sim.campaigns.programs import GuestProfile
from cluster.testing.sim.campaigns.shrink import Search, Shrunk, minimal
from cluster.testing.sim.guests.outcome import GuestOutcome
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Processes
from cluster.testing.sim.guests.schedule import HEALING, GuestFault
from cluster.testing.sim.guests.world import run_guest
from cluster.testing.sim.world.outages import NOISE
from cluster.testing.sim.world.schedule import FaultKind
from wal.common.quantities import MS

_RUNS_PER_S: Final = 10
"""The budget of runs usually ends first, so that the story does not depend on the machine."""
_WINDOW_NS_MIN: Final = 20 * MS


def shrink_guest(
    profile: GuestProfile, plan: GuestPlan, failure: SeedFailure, seconds: float
) -> tuple[Shrunk[GuestPlan], GuestOutcome]:
    """Return the smallest plan that was found, and its run in fresh processes."""
    with Processes(profile.command, reuse=profile.reuse) as processes:

        def run(each: GuestPlan) -> object:
            return profile.result(each.seed, run_guest(each, processes))

        search = Search(plan, failure, run, round(seconds * _RUNS_PER_S), seconds)
        requests, pin = partial(_requests, processes), partial(_pin, processes)
        shrunk = search.repeat(_nodes, _time, _faults, pin, _faults, _windows, requests)
    last = profile.run_fresh(shrunk.plan)
    if last.failure is None or last.failure.kind != failure.kind:  # it needed a leaky reset
        return Shrunk(plan, failure, shrunk.runs, complete=True), profile.run_fresh(plan)
    return shrunk, last


def _nodes(search: Search[GuestPlan]) -> None:
    nodes = min(3, search.plan.nodes)
    faults = tuple(
        replace(fault, nodes=left[:1] if fault.after == HEALING else left)
        for fault in search.plan.faults
        if (left := tuple(node for node in fault.nodes if node <= nodes)) or not fault.nodes
    )
    plan = replace(search.plan, nodes=nodes, faults=faults)
    search.tries(plan)
    if plan.traffic.kind != "lin-kv" and plan.traffic.concurrency > nodes:
        # Verdicts on convergence count final reads, and each client makes one.
        traffic = msgspec.structs.replace(plan.traffic, concurrency=nodes)
        search.tries(replace(plan, traffic=traffic))


def _time(search: Search[GuestPlan]) -> None:
    """End the faults at the failure. A wrong answer is found only at the end, so also try earlier."""
    plan = search.plan
    end = min(plan.safety_ns, search.failure.at_ns + MS)
    eighths = (1, 2, 4, 6, 7, 8) if search.failure.at_ns > end > 1000 * MS else (8,)
    for at_ns in (end * part // 8 for part in eighths):
        faults = tuple(
            replace(fault, duration_ns=min(fault.duration_ns, at_ns - fault.at_ns))
            for fault in plan.faults
            if fault.at_ns < at_ns
        )
        if search.tries(replace(plan, safety_ns=at_ns, faults=faults)):
            return


def _faults(search: Search[GuestPlan]) -> None:
    minimal(search.plan.faults, lambda kept: search.tries(replace(search.plan, faults=tuple(kept))))


def _pin(processes: Processes, search: Search[GuestPlan]) -> None:
    """Give each fault its real time and victims, so that it no longer depends on the others."""
    search.tries(replace(search.plan, faults=run_guest(search.plan, processes).struck))


def _requests(processes: Processes, search: Search[GuestPlan]) -> None:
    sent = run_guest(search.plan, processes).requests
    every = {*search.plan.skipped, *sent}

    def fails(kept: Sequence[tuple[int, int]]) -> bool:
        return search.tries(replace(search.plan, skipped=tuple(sorted(every.difference(kept)))))

    minimal(sent, fails)


def _windows(search: Search[GuestPlan]) -> None:
    """Narrow noise from both ends. Make a power cut a kill, so that one in a story means a missing sync.

    In the same way, a crash interrupts a step only if the failure needs that.
    """

    def tries(at: int, fault: GuestFault) -> bool:
        faults = search.plan.faults
        return search.tries(replace(search.plan, faults=(*faults[:at], fault, *faults[at + 1 :])))

    for at, first in enumerate(search.plan.faults):
        if first.kind is FaultKind.POWER:
            tries(at, replace(first, kind=FaultKind.CRASH))
        if first.operations:
            tries(at, replace(search.plan.faults[at], at_ns=first.at_ns + 1, operations=0))
        cut_ns = first.duration_ns
        while first.kind in NOISE and (cut_ns := cut_ns // 2) >= _WINDOW_NS_MIN:
            for shift_ns in (0, cut_ns):
                fault = search.plan.faults[at]
                if (left_ns := fault.duration_ns - cut_ns) > 0:
                    tries(at, replace(fault, at_ns=fault.at_ns + shift_ns, duration_ns=left_ns))
