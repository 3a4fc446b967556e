"""Gives a scenario the workload of a user's client."""

import re
from typing import Final

from msgspec.structs import replace

from cluster.common.exits import UnsupportedFaultError
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.clients.program import FoundClient, client_of
from cluster.testing.chaos.scenario.script import Scenario, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS, GUEST_WORKLOADS
from cluster.testing.chaos.workloads.catalog import CLIENT_API
from cluster.testing.chaos.workloads.messages import ClientWorkload
from cluster.testing.kinds.server.clients.calls import check_methods, workload_for, workloads_of
from cluster.testing.kinds.server.fitting import adapted

RATE: Final = 50
"""The default. Half of the operations of g-set read the whole set, so a history grows with the square of this."""
_ROLES: Final = frozenset(("leader", "leaders", "follower", "followers"))


def traffic_for(program: NodeProgram, workload: str | None, nodes: int) -> Traffic:
    """Return the default `[workload]` for the client of a server. Raises `UsageError`."""
    client = client_of(program)
    assert client is not None
    traffic = Traffic(kind=workload_for(client, workload), rate=RATE, concurrency=2 * nodes)
    if (own := CLIENT_WORKLOADS.get(traffic.kind)) is None:
        return traffic
    assert issubclass(own, ClientWorkload)
    return replace(traffic, api=CLIENT_API, concurrency=max(2 * nodes, own.clients_min))


def check_scenario(scenario: Scenario, program: NodeProgram, client: FoundClient) -> None:
    """Raise `UsageError` for what would otherwise show only after the servers have started."""
    check_methods(client, scenario.workload.kind)
    options_of(scenario, 0)
    server = program.server
    assert server is not None
    if any(one.recipe.role or one.recipe.api for one in (server, *server.members)):
        return
    roles = set(_ROLES)
    for step in scenario.step:
        selector = step.fault.selector if step.fault and not step.optional else ""
        if not roles.isdisjoint(re.split("[,:]-?", selector)):
            raise UnsupportedFaultError(
                f"`{step.do}` needs the roles of the nodes, but the recipe has no [role]"
            )
        roles.discard(step.name)


def for_client(scenario: Scenario, program: NodeProgram, workload: str | None = None) -> Scenario:
    """Return a scenario that has this workload, or else its own, or else the client's. Raises `UsageError`.

    One that comes with raftdeck is stretched as for etcd.
    """
    assert program.server is not None
    scenario, own = adapted(scenario, "etcd"), scenario.workload
    if own.kind in GUEST_WORKLOADS or _is_kept(own, program, workload):
        usual = traffic_for(program, workload or own.kind, 1)
        traffic = replace(own, kind=usual.kind, api=usual.api)
    else:
        traffic = traffic_for(program, workload, scenario.cluster.nodes)
        chosen = scenario.chosen("workload")
        kept = {key: getattr(own, key) for key in ("rate", "concurrency") if key in chosen}
        traffic = replace(traffic, **kept)
        if chosen.keys() - kept.keys() and (traffic.kind != own.kind or len(chosen) > 1):
            scenario = scenario.noting(f"the workload {traffic.kind} replaces {own.kind}")
    shape = replace(scenario.cluster, server=program.server.name)
    return replace(scenario, cluster=shape, workload=traffic)


def _is_kept(own: Traffic, program: NodeProgram, workload: str | None) -> bool:
    """A scenario with `lock` or `bank` may be meant for raftdeck's own nodes, and then any client can play it."""
    client = client_of(program)
    assert client is not None
    if own.api != CLIENT_API or workload not in (None, own.kind):
        return False
    return own.kind == "queue" or not client.python or own.kind in workloads_of(client)
