"""Checks that the nodes of a test have the declared faults that its scenario names."""

from collections.abc import Sequence

from cluster.common.exits import UsageError
from cluster.common.scenario_terms import NEMESES
from cluster.common.text.suggestions import choices
from cluster.emulator.kind.declared import DeclaredFault, declared_named
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.script import Scenario


def check_declared(scenario: Scenario, request: TestRequest) -> None:
    """Raise `UsageError` for a name that is neither raftdeck's nor the recipe's."""
    declared = _declared_in(request)
    valid = dict.fromkeys((*NEMESES, *(one.name for one in declared)))
    for kind in scenario.nemesis.faults:
        if kind not in valid:
            raise UsageError(f"nemesis: there is no {kind!r}{choices(kind, valid)}")
    for fault in scenario.faults:
        if fault.declared:
            declared_named(declared, fault.declared)


def _declared_in(request: TestRequest) -> Sequence[DeclaredFault]:
    if request.cluster is not None:
        return request.cluster.spec.declared
    server = request.program.server if request.program else None
    return server.declared if server else ()
