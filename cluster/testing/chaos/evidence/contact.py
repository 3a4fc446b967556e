"""Decides whether the requests of a user's program met a fault. Pure.

The program has no history, so only `Scope.arrivals` and `Scope.refusals` show what it did. A fault of a scenario or a
nemesis comes whether the program is ready or not, so a request must overlap with it, or a node that it ended must refuse
a connection. A program that injects a fault itself has chosen the order, so any later request counts.
"""

import math
from itertools import takewhile
from typing import Final

from cluster.common.files.arrivals import SMALL_TALK
from cluster.emulator.faults.table import ACTIONS_BY_NAME, OUTAGES
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence, Sample, Scope

_ABSENT: Final = ("down", "starting")


def has_met(evidence: Evidence, fault: FaultTruth) -> bool:
    """Tell whether a request, an open stream or a refused connection met a fault.

    True for a test of the nodes themselves, and for a stored run of a release that observed no requests.
    """
    scope = evidence.scope
    if scope is None or scope.observed_s is None:
        return True
    if _was_refused(evidence, scope, fault):
        return True
    if any(step.fault == fault.number for step in evidence.played):
        end_s = min(_end_s(evidence, fault), scope.observed_s)
    elif fault.action.startswith("client-"):  # it strikes only what belongs to a client
        return True
    else:
        end_s = scope.observed_s
    begin_s = evidence.at(fault.began_unix_ms)
    places = scope.arrivals.keys() - {SMALL_TALK}
    return any(begin_s <= at_s <= end_s for place in places for at_s in scope.arrivals[place])


def _was_refused(evidence: Evidence, scope: Scope, fault: FaultTruth) -> bool:
    """A node refuses until it listens again, which can be long after the end of the fault that stopped it."""
    begin_s = evidence.at(fault.began_unix_ms)
    for node in fault.nodes:
        end_s = _end_s(evidence, fault)
        if fault.action in OUTAGES:
            later = (x for x in evidence.faults.values() if x.number > fault.number)
            begins = (evidence.at(x.began_unix_ms) for x in later if node in x.nodes)
            end_s = max(end_s, min(begins, default=math.inf))
        if any(begin_s <= at_s <= end_s for at_s in scope.refusals.get(node, ())):
            return True
    return False


def _end_s(evidence: Evidence, fault: FaultTruth) -> float:
    """Return the last moment at which a fault is known to have had its effect."""
    if fault.ended_unix_ms is None:
        return math.inf
    end_s = evidence.at(fault.ended_unix_ms)
    if fault.action in OUTAGES:
        later = (sample for sample in evidence.samples if sample.at_s >= end_s)
        absent = takewhile(lambda sample: _lacks_a_node(sample, fault), later)
        return max((sample.at_s for sample in absent), default=end_s)
    # Nothing undoes a reset connection, an expired lease or a jump of a clock. The next request finds it.
    return end_s if ACTIONS_BY_NAME[fault.action].undone_by else math.inf


def _lacks_a_node(sample: Sample, fault: FaultTruth) -> bool:
    return any(sample.states.get(node) in _ABSENT for node in fault.nodes)
