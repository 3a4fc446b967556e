"""Turns the arguments of a test into a real server, and a real server back into options of `raftdeck test`."""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.emulator.kind.parts import describe_sizes, part_named
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.conditions import Conditions
from cluster.emulator.status.selectors import check_parts
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server import KIND
from cluster.kinds.server.find import DEFAULT_NODES
from cluster.kinds.server.placeholders import Server
from cluster.testing.chaos.plan.programs import Program, command_of
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from node.config import ETCD_ELECTION_MS, FAILOVER_MS_MIN, NodeSettings


def take_server(
    server: Program, properties: Mapping[str, object] | None, settings: dict[str, Any]
) -> NodeProgram:
    """Find a server. `network` and `failover_ms` move from `settings` into it. Raises `CommandError`."""
    which, *args = command_of(server) or [""]
    network = settings.pop("network", None)
    found = NodeProgram.of_server(which, args, properties=properties, network=network).server
    assert found is not None
    if found.recipe.api and (failover_ms := settings.pop("failover_ms", 0)):
        if type(failover_ms) is not int or failover_ms < FAILOVER_MS_MIN:
            raise UsageError(f"failover_ms: expected an integer of at least {FAILOVER_MS_MIN}")
        if found.recipe.api == "etcd":
            timeout_ms = min(failover_ms, ETCD_ELECTION_MS)
            args[:0] = (
                f"--election-timeout={timeout_ms}",
                f"--heartbeat-interval={timeout_ms // 10}",
            )
        else:
            properties = {
                "broker.session.timeout.ms": failover_ms,
                "broker.heartbeat.interval.ms": failover_ms // 5,
                **(properties or {}),
            }
    for name in sorted(settings.keys() & KIND.refused_settings):
        if settings[name] != getattr(NodeSettings(), name):
            raise UnsupportedFaultError(f"the setting {name} is only for raftdeck's own nodes")
    return NodeProgram.of_server(which, args, properties=properties, network=network)


def sized(
    scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None = None
) -> Scenario:
    """Give a scenario the size of a recipe's parts, and check the parts that it names. Raises `UsageError`."""
    server = program.server if program else None
    parts = cluster.spec.parts if cluster else server.parts if server else ()
    for fault in scenario.faults:
        for text in fault.selectors:
            check_parts(text, parts)
    for text in (scenario.nemesis.on, scenario.nemesis.peer):
        check_parts(text, parts)
    for step in scenario.step:
        if isinstance(step.expect, Conditions):
            for term in step.expect.terms:
                if term.part:
                    part_named(parts, term.part)
    asked, size = scenario.cluster.nodes, sum(len(part.nodes) for part in parts if part.name)
    if not size or size == asked:
        return scenario
    scenario = replace(scenario, cluster=replace(scenario.cluster, nodes=size))
    change = f"the recipe has {size} nodes ({describe_sizes(parts)}), not {asked}"
    is_default = asked in (DEFAULT_NODES, ScenarioCluster().nodes)
    return scenario if is_default else scenario.noting(change)


def options_for(server: Server) -> list[str]:
    """Return the end of a command line that chooses this server."""
    properties = [f"--property={key}={value}" for key, value in server.properties.items()]
    network = ["--network", server.network] if server.network else []
    args = ["--", *server.args] if server.args else []
    return ["--server", server.origin, *network, *properties, *args]
