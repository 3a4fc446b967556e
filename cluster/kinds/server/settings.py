"""Turns the arguments of a test into a real server, and a real server back into options of `raftdeck test`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cluster.chaos.programs import Program, command_of
from cluster.kinds.server import KIND
from cluster.kinds.server.placeholders import Server
from cluster.local import LocalCluster
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.endpoints import Api
from cluster.system.exits import UnsupportedFaultError, UsageError
from node.config import ETCD_ELECTION_MS, FAILOVER_MS_MIN, NodeSettings


def take_server(
    server: Program, properties: Mapping[str, object] | None, settings: dict[str, Any]
) -> NodeProgram:
    """Find a server. `failover_ms` moves from `settings` into its own configuration. Raises `CommandError`."""
    which, *args = command_of(server) or [""]
    found = NodeProgram.of_server(which, args, properties=properties).server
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
    return NodeProgram.of_server(which, args, properties=properties)


def options_for(server: Server) -> list[str]:
    """Return the end of a command line that chooses this server."""
    properties = [f"--property={key}={value}" for key, value in server.properties.items()]
    return ["--server", server.origin, *properties, *(["--", *server.args] if server.args else [])]


def server_of(
    program: NodeProgram | None, cluster: LocalCluster | None = None
) -> tuple[str, Api | None] | None:
    """Return the name and the API of a real server; None for other nodes."""
    if cluster is not None and cluster.spec.server:
        return cluster.spec.server, next(iter(cluster.spec.apis), None)
    server = program.server if program else None
    return (server.name, server.recipe.api) if server else None
