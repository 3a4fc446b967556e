"""Decides whether the requests of a user's program met a fault. Pure.

The program has no history, so only `Scope.arrivals` shows its requests. A fault of a scenario or a nemesis comes
whether the program is ready or not, so a request must overlap with it. A program that injects a fault itself has
chosen the order, so any later request counts.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from cluster.common.files.arrivals import DIRECT, SMALL_TALK, THAW_S
from cluster.emulator.faults.table import OUTAGES
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence

_ABSENT: Final = ("down", "frozen", "starting", "stale")
_BUSY_S: Final = 0.5
"""A program with a request so shortly before an outage was at work. Only then can a late request be a retry."""


def has_met(evidence: Evidence, fault: FaultTruth, *, is_seen: bool = False) -> bool:
    """Tell whether a request or an open stream met a fault. True if the requests were not observed.

    With `is_seen`, a connection that a dead node may have refused does not count.
    """
    if (scope := evidence.scope) is None or scope.observed_s is None:
        return True
    begin_s = evidence.at(fault.began_unix_ms)
    times = {
        node: [x for x in all_s if x <= scope.observed_s] for node, all_s in scope.arrivals.items()
    }
    used = {node for node in times if times[node] and node != SMALL_TALK}
    if any(step.fault == fault.number for step in evidence.played):
        asked = [at_s for node in used for at_s in times[node]]
        was_busy = any(begin_s - _BUSY_S <= at_s <= begin_s for at_s in asked)
        end_s = _noticed_until_s(evidence, fault, was_busy=was_busy)
        return any(begin_s <= at_s <= end_s for at_s in asked)
    # A direct request is seen even if its node is down.
    gateways = used - {DIRECT} or times.keys() - {SMALL_TALK, DIRECT}
    return (
        fault.action.startswith("client-")  # it strikes only what belongs to a client
        or any(at_s >= begin_s for all_s in times.values() for at_s in all_s)
        or (not is_seen and _is_unreachable(evidence, gateways, scope.observed_s))
    )


def _end_s(evidence: Evidence, fault: FaultTruth) -> float:
    return math.inf if fault.ended_unix_ms is None else evidence.at(fault.ended_unix_ms)


def _noticed_until_s(evidence: Evidence, fault: FaultTruth, *, was_busy: bool) -> float:
    """A client that got no connection comes back later: if it doubles its pauses, within the length of the outage."""
    end_s = _end_s(evidence, fault)
    if fault.action in OUTAGES or fault.action.startswith("client-"):
        later = (x for x in evidence.samples if x.at_s >= end_s)
        back = (x for x in later if all(x.states.get(node) not in _ABSENT for node in fault.nodes))
        end_s = next((x.at_s for x in back), end_s)
        if was_busy:
            end_s += end_s - evidence.at(fault.began_unix_ms)
    return end_s + THAW_S


def _is_unreachable(evidence: Evidence, nodes: Iterable[int], at_s: float) -> bool:
    """A test may end with a request that it expects to be refused."""
    outages = (x for x in evidence.faults.values() if x.action in OUTAGES)
    return {node for x in outages if _end_s(evidence, x) > at_s for node in x.nodes} >= set(nodes)
