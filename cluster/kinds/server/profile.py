"""How a test runs, judges and reports a real server."""

from __future__ import annotations

from typing import Final

from cluster.chaos.profiles import Profile
from cluster.chaos.scenario import Scenario
from cluster.kinds.server.fitting import fitted
from cluster.kinds.server.inspector import ServerInspector
from cluster.kinds.server.settings import options_for, server_of
from cluster.local import LocalCluster
from cluster.supervisor.children.processes import NodeProgram


def _fit(scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None) -> Scenario:
    server = server_of(program, cluster)
    assert server is not None
    knobs = None if cluster is None else cluster.frame().knobs
    return fitted(scenario, *server, may_watch=knobs is None or knobs.power_loss)


PROFILE: Final = Profile(
    inspector=ServerInspector,
    fit=_fit,
    settings={"etcd_port": 0, "kafka_port": 0},
    options=lambda program: options_for(server) if (server := program.server) else (),
    measures_processes=False,  # they are the hosts
    judge_nodes=lambda _evidence, _history, findings: (
        findings
    ),  # the inspector knows whose terms count
    names_system=True,
)
