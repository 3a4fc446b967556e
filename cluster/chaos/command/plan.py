"""What a command runs against: the cluster, and a scenario without its workload."""

from __future__ import annotations

import dataclasses
import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from cluster.chaos.client_apis import check_apis
from cluster.chaos.plan import spec_of
from cluster.chaos.scenario import (
    SECONDS_MAX,
    Scenario,
    ScenarioCluster,
    Traffic,
    check,
    load,
    names,
)
from cluster.kinds.server.fitting import STRETCH, adapted, fitted
from cluster.kinds.server.settings import server_of, sized
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.endpoints import APIS, Api
from cluster.system.exits import UsageError
from wal import SyncPolicy

_INTERVAL_S_MIN: Final = 2
_TITLE: Final = "The verdict covers the command and the cluster."
_FAILOVER_S: Final = {"etcd": 3, "kafka": 12}
"""With the real timeouts: etcd elects a leader after 1 to 2 s, and Kafka fences a broker after 9 s."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything about a run except its seed."""

    command: Sequence[str]
    limit_s: float
    scenario: Scenario
    settings: Mapping[str, Any]
    """Fields of `ClusterSpec`."""
    server: NodeProgram | None = None

    @property
    def apis(self) -> list[Api]:
        """The APIs that the command can use. The recipe of a server may have none."""
        if server := server_of(self.server):
            return [server[1]] if server[1] else []
        chosen = [api for api in APIS if self.settings.get(api)]
        return chosen or [api for api in APIS if api == self.scenario.workload.api]

    @property
    def is_slow(self) -> bool:
        """Whether a failover takes as long as in the real system."""
        return bool(
            self.server or (self._setting("realistic") and not self._setting("failover_ms"))
        )

    @property
    def failover_s(self) -> float:
        """About how long the cluster needs to serve again after it has lost a leader."""
        if self.is_slow:
            return _FAILOVER_S["kafka" if "kafka" in self.apis else "etcd"]
        return 1 + 2 * self._setting("failover_ms") / 1000

    def spec(self, seed: int, directory: Path) -> ClusterSpec:
        """Return the cluster, with the defaults of `Deck.etcd` and `Deck.kafka`. Raises `UsageError`."""
        spec, shape = spec_of(self.scenario, seed, directory), self.scenario.cluster
        defaults: dict[str, Any] = {api: api in self.apis for api in APIS}
        defaults |= {"etcd_port": 0, "kafka_port": 0, "server": shape.server}
        defaults |= {"registry_port": 0} if self.settings.get("registry") else {}
        defaults |= {
            "name": spec.name.replace("test", "run"),
            "power_loss": spec.power_loss or not self.server,
        }
        if shape.segment_kib == ScenarioCluster().segment_kib:
            defaults["wal"] = SyncPolicy()
        return dataclasses.replace(spec, **{**defaults, **self.settings})

    def _setting(self, name: str) -> int:
        return int(self.settings.get(name, getattr(self.scenario.cluster, name)))


def scenario_for(command: Sequence[str], where: str | None) -> Scenario:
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
        return
    if os.path.isfile(word):
        remedy = f"write ./{word}" if os.access(word, os.X_OK) else "make it executable"
        raise UsageError(f"{word}: this file is not a command; {remedy}, or name its interpreter")
    if " " in word or "=" in word:
        line = shlex.quote(" ".join(command))
        raise UsageError(f"{word}: command not found; for a shell's syntax, write: -- sh -c {line}")
    raise UsageError(f"{word}: command not found; install it, or give its path")


def completed(plan: Plan, nodes: int | None, nemesis: Mapping[str, Any]) -> Plan:
    """Fit the scenario to the cluster, and apply the options that replace its keys. Raises `UsageError`."""
    _check_cluster(plan)
    api: Api = "kafka" if "kafka" in plan.apis else "etcd"
    # The workload never runs. It only tells the checks of a scenario which API the clients use.
    traffic = Traffic(kind="log" if api == "kafka" else "register", api=api)
    scenario = plan.scenario
    if plan.server:
        scenario = adapted(scenario, api, traffic=traffic)
    elif plan.is_slow and scenario.name in names() and scenario == load(scenario.name):
        scenario = scenario.lasting(STRETCH[api] * scenario.seconds)
    if unused := plan.scenario.chosen("workload", without=("api",)):
        scenario = scenario.noting(f"the command replaces {', '.join(unused.values())}")
    if not scenario.nemesis.faults:  # a shorter fault would rarely cause a failover
        nemesis = {"interval_s": max(_INTERVAL_S_MIN, plan.failover_s), **nemesis}
    scenario = replace(
        _without_checks_of_writes(scenario),
        workload=traffic,
        cluster=replace(scenario.cluster, nodes=nodes or scenario.cluster.nodes),
        nemesis=replace(scenario.nemesis, **nemesis),
    )
    if server := server_of(plan.server):
        scenario = fitted(sized(scenario, plan.server), server[0], api)
    check(scenario)
    if len(plan.apis) == 1:
        check_apis(scenario)
    return dataclasses.replace(plan, scenario=scenario)


def _check_cluster(plan: Plan) -> None:
    if server := server_of(plan.server):
        for api in APIS:
            if plan.settings.get(api) and api != server[1]:
                raise UsageError(f"the server {server[0]} lacks {api}'s API; leave out --{api}")
    elif plan.scenario.cluster.server:
        raise UsageError(f"{plan.scenario.name} is for a real server; name it with --server")
    elif not plan.apis:
        raise UsageError("choose what the command connects to: --etcd, --kafka or --server")


def _without_checks_of_writes(scenario: Scenario) -> Scenario:
    unchecked = sorted({f'expect = "{x.expect}"' for x in scenario.step if "writes" in x.expect})
    unchecked += ["invariants.gap_s_max"] * (scenario.invariants.gap_s_max is not None)
    if not unchecked:
        return scenario
    change = f"not checked, because raftdeck writes nothing: {', '.join(unchecked)}"
    return replace(scenario, invariants=replace(scenario.invariants, gap_s_max=None)).noting(change)
