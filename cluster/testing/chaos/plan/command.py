"""What differs in the plan of a user's command: its APIs, and a scenario without its workload."""

import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import APIS, Api
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.workdir.scripts import check_scripts
from cluster.testing.chaos.plan.by_kind import STRETCH, Planner
from cluster.testing.chaos.plan.programs import server_of
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.expectations import OF_WRITES
from cluster.testing.chaos.scenario.files import is_shipped, load
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from node.config import ELECTION_MS, OWN_BROKER_SESSION_MS

_INTERVAL_S_MIN: Final = 2
_TITLE: Final = "The verdict covers the command and the cluster."
_FAILOVER_S: Final = {"etcd": 3, "kafka": 12}
"""With the real timeouts: etcd elects a leader after 1 to 2 s, and Kafka fences a broker after 9 s."""


class Service(NamedTuple):
    """What a cluster offers to a command."""

    apis: list[Api]
    """The recipe of a server may have none."""
    is_slow: bool
    """Whether a failover takes as long as in the real system."""
    failover_s: float
    """About how long the cluster needs to serve again after it has lost a leader."""


def service_of(
    scenario: Scenario, program: NodeProgram | None, given: Mapping[str, Any]
) -> Service:
    """Return the service of a scenario's cluster. `given` has fields of `ClusterSpec`."""
    if server := server_of(program):
        apis = [server[1]] if server[1] else []
    else:
        apis = [x for x in APIS if given.get(x)] or [x for x in APIS if x == scenario.workload.api]
    failover_ms = given.get("failover_ms", scenario.cluster.failover_ms)
    if program or (given.get("realistic", scenario.cluster.realistic) and not failover_ms):
        return Service(apis, True, _FAILOVER_S[stand_in(apis).api])
    own_ms = OWN_BROKER_SESSION_MS if "kafka" in apis else ELECTION_MS[0]
    return Service(apis, False, 1 + 2 * (failover_ms or own_ms) / 1000)


def stand_in(apis: Sequence[Api | None]) -> Traffic:
    """Return a workload that never runs. It only tells the checks of a scenario which API the clients use."""
    return Traffic("log", api="kafka") if "kafka" in apis else Traffic("register", api="etcd")


def scenario_for(command: Sequence[str], where: str | Path | None) -> Scenario:
    """Load a scenario. Without one, return an empty scenario that outlasts the command. Raises `UsageError`."""
    if where is None:
        return Scenario(
            _TITLE,
            name=Path(command[0]).name,
            seconds=SECONDS_MAX,
            cluster=ScenarioCluster(nodes=3),
        )
    scenario = load(where)
    if scenario.cluster.hold or scenario.has_guests:
        raise UsageError(f"{scenario.name} controls the nodes itself; run it with: raftdeck test")
    return scenario


def check_command(command: Sequence[str]) -> None:
    """Raise `UsageError` if the command cannot be started, before a cluster is."""
    if not command:
        raise UsageError("name a command after --, as in: raftdeck run --etcd -- npm test")
    if shutil.which(word := command[0]):
        check_scripts(command)
        return
    if os.path.isfile(word):
        remedy = f"write ./{word}" if os.access(word, os.X_OK) else "make it executable"
        raise UsageError(f"{word}: this file is not a command; {remedy}, or name its interpreter")
    if " " in word or "=" in word:
        line = shlex.quote(" ".join(command))
        raise UsageError(f"{word}: command not found; for a shell's syntax, write: -- sh -c {line}")
    raise UsageError(f"{word}: command not found; install it, or give its path")


def adapted(written: Scenario, request: TestRequest, planner: Planner) -> Scenario:
    """Return a scenario in which the command replaces the workload. Raises `UsageError`."""
    service = service_of(written, request.program, request.settings)
    _check_cluster(written, request, service)
    traffic, scenario = stand_in(service.apis), planner.adapt(written, request)
    if not request.program and service.is_slow and is_shipped(scenario):
        scenario = scenario.lasting(STRETCH[traffic.api] * scenario.seconds)
    if unused := written.chosen("workload", without=("api",)):
        scenario = scenario.noting(f"the command replaces {', '.join(unused.values())}")
    nemesis = scenario.nemesis
    if not nemesis.faults:  # a shorter fault would rarely cause a failover
        nemesis = replace(nemesis, interval_s=max(_INTERVAL_S_MIN, service.failover_s))
    return replace(
        _without_checks_of_writes(scenario, is_own=not is_shipped(written)),
        workload=traffic,
        nemesis=nemesis,
    )


def _check_cluster(written: Scenario, request: TestRequest, service: Service) -> None:
    if server := server_of(request.program):
        for api in APIS:
            if request.settings.get(api) and api != server[1]:
                raise UsageError(f"the server {server[0]} lacks {api}'s API; leave out --{api}")
    elif written.cluster.server:
        raise UsageError(f"{written.name} is for a real server; name it with --server")
    elif not service.apis:
        raise UsageError("choose what the command connects to: --etcd, --kafka or --server")


def _without_checks_of_writes(scenario: Scenario, *, is_own: bool) -> Scenario:
    """A limit that the user has set stays, and keeps the run from passing."""
    unchecked = sorted({f'expect = "{x.expect}"' for x in scenario.step if x.expect in OF_WRITES})
    if scenario.invariants.gap_s_max is not None and not is_own:
        unchecked.append("invariants.gap_s_max")
        scenario = replace(scenario, invariants=replace(scenario.invariants, gap_s_max=None))
    if not unchecked:
        return scenario
    change = f"not checked, because raftdeck writes nothing: {', '.join(unchecked)}"
    return scenario.noting(change)
