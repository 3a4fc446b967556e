"""Draws the plans of the profile syncs, which `cluster.sim.world.syncs` plays."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from cluster.sim.world.driver import DiskTimes
from cluster.sim.world.policies import SyncTurn
from cluster.sim.world.schedule import DEATHS, FaultKind, ScheduledFault
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

if TYPE_CHECKING:
    from cluster.sim.world.plan import Plan

_SLOW_SYNCS_PERMILLE = 40
_SCRIPTED_PERMILLE = 200
_Unnumbered = tuple[int, FaultKind, str, int, int]
"""The fields of a `ScheduledFault` after its number."""
_LOST_DISKS = (FaultKind.ROT, FaultKind.WIPE, FaultKind.SWAP)


def draw_syncs(
    seed: int, draw_dlog: Callable[[int], Plan], draw_swarm: Callable[[int], Plan]
) -> Plan:
    """Draw one or two periods without syncs, and a few other faults. No disk is damaged."""
    stream = Stream(seed, "syncs")
    if stream.chance(_SLOW_SYNCS_PERMILLE):
        return _draw_slow_syncs(draw_dlog(seed), stream)
    has_log = stream.chance(600)
    plan = draw_dlog(seed) if has_log else draw_swarm(seed)
    left_out = (*_LOST_DISKS, FaultKind.MEMBERS) if has_log else _LOST_DISKS
    others = [fault for fault in plan.faults if fault.kind not in left_out]
    faults = stream.shuffled(others)[: stream.pick((1, 1, 2, 4))]
    first, at_ns, turns = max(fault.number for fault in plan.faults) + 1, 0, []
    for _ in range(stream.pick((1, 1, 2))):
        off_ns = at_ns + stream.between(300, 2_000) * MS
        on_ns = off_ns + stream.between(200, 4_000) * MS
        at_ns = on_ns + stream.between(100, 1_500) * MS
        turns += [
            SyncTurn(off_ns, "off"),
            SyncTurn(on_ns, "naive" if stream.chance(200) else "group"),
        ]
        story = _draw_period(stream, plan.nodes, (off_ns, on_ns, at_ns))
        scripted = Stream(seed, "late leader", len(turns))
        if is_late := scripted.chance(_SCRIPTED_PERMILLE):
            story = _draw_late_leader(scripted, on_ns)
            at_ns = max(at_ns, on_ns + 1_500 * MS)
            if scripted.chance(500):
                snapshot_ns = story[0][0] - scripted.between(5, 60) * MS
                plan = replace(plan, snapshots_at_ns=(*plan.snapshots_at_ns, snapshot_ns))
        if is_replaced := has_log and not is_late and scripted.chance(_SCRIPTED_PERMILLE):
            story = [(off_ns + 60 * MS, FaultKind.MEMBERS, "all", 0, plan.nodes), *story[-2:]]
        if is_late or is_replaced:
            plan = replace(plan, value_bytes=(8, 60))  # the end of a segment would sync
        faults += [ScheduledFault(number, *each) for number, each in enumerate(story, first)]
        first += len(story)
    safety_ns = max(at_ns, plan.safety_ns)
    return replace(
        plan,
        safety_ns=safety_ns,
        operations=plan.operations * safety_ns // plan.safety_ns,
        faults=tuple(sorted(faults, key=lambda fault: (fault.at_ns, fault.number))),
        sync_turns=tuple(turns),
        moves_records=has_log,
        cuts_after_retiring=stream.chance(700),
        profile="syncs",
    )


def _draw_slow_syncs(plan: Plan, stream: Stream) -> Plan:
    """Draw 16 groups for logs, which restart with one sync per write. A sync takes much of an election timeout."""
    sync_ns = stream.between(40, 120) * MS
    deaths = [(stream.pick(DEATHS), victims) for victims in ("leader", "majority", "all")]
    return replace(
        plan,
        nodes=3,
        dlog_groups=16,
        operations=5,
        pace_ns=SECOND,
        heartbeat_ms=50,
        election_ms_min=150,
        election_ms_max=300,
        disk=DiskTimes(),
        sync_delay_ns=sync_ns,
        faults=tuple(
            ScheduledFault(number, (2_500 + 500 * number) * MS, kind, victims, 50 * MS)
            for number, (kind, victims) in enumerate(deaths)
        ),
        sync_turns=(SyncTurn(2 * SECOND, "naive"),),
        moves_records=True,
        profile="syncs",
    )


def _draw_period(stream: Stream, nodes: int, times: tuple[int, int, int]) -> list[_Unnumbered]:
    """Draw the faults of a period without syncs, and of the time after it. `times`: off, on, and the end."""
    off_ns, on_ns, end_ns = times
    story = []
    if stream.chance(500):
        victims, new = stream.pick((("all", nodes), ("all", nodes), ("one", 1), ("leader", 1)))
        story.append((off_ns + stream.below(200 * MS), FaultKind.MEMBERS, victims, 0, new))
    for begin, end in ((off_ns, on_ns), ((off_ns + on_ns) // 2, on_ns), (on_ns, end_ns)):
        kind = stream.pick(
            (FaultKind.POWER, FaultKind.POWER, FaultKind.POWER, FaultKind.CRASH, FaultKind.CUT)
        )
        victims = stream.pick(("all", "all", "majority", "minority", "leader"))
        victims = "leader" if kind is FaultKind.CUT else victims
        story.append((stream.between(begin, end), kind, victims, stream.between(1, 400) * MS, 0))
    return story


def _draw_late_leader(stream: Stream, on_ns: int) -> list[_Unnumbered]:
    """Draw a leader that returns with entries which the others have lost and replaced.

    They restart after the switch to syncs, because otherwise their election would wait for it.
    """
    at_ns = on_ns - stream.between(1, 100) * MS
    kind = stream.pick((FaultKind.POWER, FaultKind.CUT, FaultKind.PAUSE))
    return [
        (at_ns, FaultKind.POWER, "followers", 110 * MS, 0),
        (at_ns, kind, "leader", stream.between(800, 1_400) * MS, 0),
        (on_ns + 1_450 * MS, FaultKind.POWER, "all", MS, 0),
    ]
