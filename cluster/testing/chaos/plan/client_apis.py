"""Checks that a scenario's own cluster will have the gateways that its faults of clients need."""

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import APIS
from cluster.emulator.faults.apis import apis_for
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.nemesis import sample_command
from cluster.testing.chaos.scenario.script import Scenario


def check_apis(scenario: Scenario) -> None:
    """Raise `UsageError` unless `workload.api` fits. A running cluster may serve other APIs, and checks itself."""
    shape = scenario.cluster
    if shape.failover_ms and scenario.workload.api not in APIS:
        raise UsageError(f'{scenario.name}: failover_ms needs workload.api = "etcd" or "kafka"')
    faults = [(f"step {n}", step.fault) for n, step in enumerate(scenario.step, 1) if step.fault]
    faults += [("mix", one) for one in scenario.mix if isinstance(one, Fault)]
    faults += [(f"nemesis {x}", sample_command(x, scenario.kind)) for x in scenario.nemesis.faults]
    for place, fault in faults:
        verb = fault.verb
        if verb.group != "client" or not verb.counts or "api" not in scenario.kind.scenario_keys:
            continue
        if scenario.workload.api not in (apis := apis_for(fault.options, verb.api)):
            wanted = " or ".join(f'"{api}"' for api in apis)
            raise UsageError(
                f"{scenario.name}: {place}: {verb.command} needs workload.api = {wanted}"
            )
