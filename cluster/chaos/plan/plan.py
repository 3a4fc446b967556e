"""A planned test, and the cluster that it needs. `cluster.chaos.plan.planning` makes it."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.plan.programs import server_of
from cluster.chaos.plan.request import TestRequest
from cluster.chaos.profiles import profile_of
from cluster.chaos.scenario.script import Scenario, ScenarioCluster
from cluster.knobs.timers import names_timeouts, with_fitting_timers
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.endpoints import APIS, SERVICES, Api
from node.config import NodeSettings
from node.disk.support import refusal as watcher_refusal
from wal import SyncPolicy

_FAILOVER_S: Final = {"etcd": 3, "kafka": 12}
"""With the real timeouts: etcd elects a leader after 1 to 2 s, and Kafka fences a broker after 9 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(TestRequest):
    """A request whose scenario is fitted, and whose `bin` has become its `program`. A run adds only the seed."""

    scenario: Scenario
    notes: Sequence[str] = ()
    """What the run leaves out, for its verdict."""

    @property
    def apis(self) -> list[Api]:
        """The APIs that a command can use. The recipe of a server may have none."""
        if server := server_of(self.program):
            return [server[1]] if server[1] else []
        chosen = [api for api in APIS if self.settings.get(api)]
        return chosen or [api for api in APIS if api == self.scenario.workload.api]

    @property
    def is_slow(self) -> bool:
        """Whether a failover takes as long as in the real system."""
        is_realistic = self._setting("realistic") and not self._setting("failover_ms")
        return bool(self.program or is_realistic)

    @property
    def failover_s(self) -> float:
        """About how long the cluster needs to serve again after it has lost a leader."""
        if self.is_slow:
            return _FAILOVER_S["kafka" if "kafka" in self.apis else "etcd"]
        return 1 + 2 * self._setting("failover_ms") / 1000

    @property
    def power_loss(self) -> bool:
        """Whether the nodes start in power-loss mode, unless the settings say it.

        A command or a block may cut the power without notice. But a watched server is slower, so that is a choice.
        """
        if not self.command and self.block is None:
            return self.scenario.needs_power_loss and "power_loss" in self.scenario.kind.settings
        is_free = not self.scenario.cluster.server or (self.watches_disks and not watcher_refusal())
        return is_free or self.scenario.needs_power_loss

    @property
    def server(self) -> NodeProgram | None:
        """The name of `program` in earlier releases."""
        return self.program

    def evidence(self, seed: int) -> Evidence:
        """Return the evidence with which a run begins."""
        arguments = profile_of(self.scenario).arguments(self.program) if self.program else []
        return Evidence(
            self.scenario, seed, command=[*self.bin], arguments=arguments, notes=[*self.notes]
        )

    def spec(self, seed: int, directory: Path) -> ClusterSpec:
        """Return the cluster. Its name is unique, so that many can run at once. Raises `UsageError`."""
        shape = self.scenario.cluster
        chosen = _settings_of(self.scenario) | {
            "name": f"{'run' if self.command else 'test'}-{secrets.token_hex(4)}",
            "data_dir": directory / "data",
            "nodes": shape.nodes,
            "seed": seed % (1 << 64),
            "kind_name": shape.kind,
            "keeps_timers": names_timeouts(self.settings) or shape.has_own_timeouts,
            "on": self.on,
            "is_scratch": bool(self.on),
            "power_loss": self.power_loss,
            **profile_of(self.scenario).settings,
        }
        if self.command or self.block is not None:
            chosen["server"] = shape.server
            chosen |= {f"{name}_port": 0 for name in SERVICES if self.settings.get(name)}
        if self.command:  # the defaults of `Deck.etcd` and `Deck.kafka`
            chosen |= {api: api in self.apis for api in APIS} | {"etcd_port": 0, "kafka_port": 0}
            if shape.segment_kib == ScenarioCluster().segment_kib:
                chosen["wal"] = SyncPolicy()
        given = with_fitting_timers(self.settings, NodeSettings(**shape.timers._asdict()))
        return ClusterSpec(**{**chosen, **given})

    def _setting(self, name: str) -> int:
        return int(self.settings.get(name, getattr(self.scenario.cluster, name)))


def spec_of(scenario: Scenario, seed: int, directory: Path) -> ClusterSpec:
    """Return the cluster of a scenario that needs no fitting. See `Plan.spec`."""
    return Plan(scenario=scenario).spec(seed, directory)


def _settings_of(scenario: Scenario) -> dict[str, Any]:
    """Return the fields of `ClusterSpec` that a scenario chooses, as far as its kind of node has them."""
    wanted = scenario.cluster.settings()
    if (api := scenario.workload.api) in APIS:
        wanted |= {api: True, f"{api}_port": 0}
    return {name: value for name, value in wanted.items() if name in scenario.kind.settings}
