"""How a test runs, judges and reports a real server."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import pairwise
from typing import Final

from cluster.chaos.profiles import Profile
from cluster.kinds.server.clients import judges
from cluster.kinds.server.clients.inspector import ClientInspector
from cluster.kinds.server.clients.program import client_of
from cluster.kinds.server.inspector import ServerInspector
from cluster.kinds.server.planner import ClientPlanner, ServerPlanner, fit
from cluster.kinds.server.settings import options_for
from cluster.supervisor.children.processes import NodeProgram

_SECRET: Final = re.compile(r"(?i)(passw|pass$|secret|token$|credential|jaas)")
"""In the name of an option. Reports travel further than command lines, as into the logs of CI."""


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


PROFILE: Final = Profile(
    inspector=ServerInspector,
    planner=ServerPlanner(),
    fit=fit,
    settings={"etcd_port": 0, "kafka_port": 0},
    options=_options,
    arguments=_arguments,
    measures_processes=False,  # they are the hosts
    judge_nodes=lambda _evidence, _history, findings: (
        findings
    ),  # the inspector knows whose terms count
    names_system=True,
)
OF_CLIENT: Final = replace(
    PROFILE,
    planner=ClientPlanner(),
    inspector=ClientInspector,
    judge_history=judges.judge_history,
    judge_nodes=judges.judge_nodes,
    excuse=judges.excused,
    counts_requests=True,
)
