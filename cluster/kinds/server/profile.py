"""How a test runs, judges and reports a real server."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import pairwise
from typing import Final

from cluster.chaos.profiles import Profile
from cluster.chaos.scenario import Scenario
from cluster.kinds.server.clients import judges
from cluster.kinds.server.clients.inspector import ClientInspector
from cluster.kinds.server.clients.program import client_of
from cluster.kinds.server.clients.scenarios import check_scenario
from cluster.kinds.server.fitting import fitted
from cluster.kinds.server.inspector import ServerInspector
from cluster.kinds.server.settings import options_for, server_of, sized
from cluster.local import LocalCluster
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.exits import UsageError

_SECRET: Final = re.compile(r"(?i)(passw|pass$|secret|token$|credential|jaas)")
"""In the name of an option. Reports travel further than command lines, as into the logs of CI."""


def _fit(scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None) -> Scenario:
    server = server_of(program, cluster)
    assert server is not None
    if scenario.has_client:
        if cluster is not None or program is None or (client := client_of(program)) is None:
            raise UsageError(
                f"the workload {scenario.workload.kind} needs new servers and your client;"
                " name them with --server and --client"
            )
        check_scenario(scenario, program, client)
    knobs = None if cluster is None else cluster.frame().knobs
    scenario = sized(scenario, program, cluster)
    return fitted(scenario, *server, may_watch=knobs is None or knobs.power_loss)


def _options(program: NodeProgram) -> list[str]:
    client, server = client_of(program), program.server
    return [*(client.flags if client else ()), *(options_for(server) if server else ())]


def _arguments(program: NodeProgram) -> list[str]:
    words = _options(program)
    end = words.index("--") if "--" in words else len(words)
    words = [x for x in words[:end] if x.startswith(("--client-option=", "--property="))] + words[
        end:
    ]
    return [_masked(before, word) for before, word in pairwise(["", *words])]


def _masked(before: str, word: str) -> str:
    if before.startswith("-") and "=" not in before and _SECRET.search(before) and word[:2] != "--":
        return "***"
    parts = word.split("=")
    for at, name in enumerate(parts[:-1], 1):
        if _SECRET.search(name):
            return "=".join([*parts[:at], "***"])
    return re.sub(r"(://[^/:@]*:)[^/]+@", r"\1***@", word)


_OWN_CLIENTS: Final = Profile(
    inspector=ServerInspector,
    fit=_fit,
    settings={"etcd_port": 0, "kafka_port": 0},
    options=_options,
    arguments=_arguments,
    measures_processes=False,  # they are the hosts
    judge_nodes=lambda _evidence, _history, findings: (
        findings
    ),  # the inspector knows whose terms count
    names_system=True,
)
PROFILE: Final = replace(
    _OWN_CLIENTS,
    with_client=replace(
        _OWN_CLIENTS,
        inspector=ClientInspector,
        judge_history=judges.judge_history,
        judge_nodes=judges.judge_nodes,
        excuse=judges.excused,
        counts_requests=True,
    ),
)
