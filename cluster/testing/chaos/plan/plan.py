"""A planned test, and the cluster that it needs. `cluster.testing.chaos.plan.planning` makes it."""

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster.common.files.endpoints import APIS, SERVICES
from cluster.common.text.masking import masked
from cluster.emulator.knobs.timers import names_timeouts, with_fitting_timers
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.plan.by_kind import setup_for
from cluster.testing.chaos.plan.command import Service, service_of
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from node.config import NodeSettings
from wal import SyncPolicy


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything about a run except its seed."""

    scenario: Scenario
    """It is fitted to the nodes, and has the options of the request."""
    program: NodeProgram | None = None
    """What runs in the nodes. None: raftdeck's own."""
    bin: Sequence[str] = ()
    """A user's program as the user has named it, for the report."""
    cluster: LocalCluster | None = None
    """A running cluster. Without one, the run starts `spec`."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `ClusterSpec`, which replace those of the scenario."""
    command: Sequence[str] = ()
    """A user's command, which replaces the workload and may take `limit_s`."""
    limit_s: float = 0
    notes: Sequence[str] = ()
    """What the run leaves out, for its verdict."""

    @property
    def service(self) -> Service:
        """What the cluster offers to the command."""
        return service_of(self.scenario, self.program, self.settings)

    def evidence(self, seed: int) -> Evidence:
        """Return the evidence with which a run begins."""
        arguments = setup_for(self.scenario.kind).arguments(self.program) if self.program else []
        return Evidence(
            self.scenario, seed, command=masked(self.bin), arguments=arguments, notes=[*self.notes]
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
            **setup_for(self.scenario.kind).settings,
        }
        if self.command:  # the defaults of `Deck.etcd` and `Deck.kafka`
            chosen |= for_outside_clients(self.scenario, self.settings)
            chosen |= {api: api in self.service.apis for api in APIS}
            chosen |= {"etcd_port": 0, "kafka_port": 0}
            if shape.segment_kib == ScenarioCluster().segment_kib:
                chosen["wal"] = SyncPolicy()
        given = with_fitting_timers(self.settings, NodeSettings(**shape.timers._asdict()))
        return ClusterSpec(**{**chosen, **given})


def for_outside_clients(scenario: Scenario, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `ClusterSpec` for a command or a block.

    They may cut the power without notice. But a watched server is slower, so that is a choice.
    """
    server = scenario.cluster.server
    ports = {f"{name}_port": 0 for name in SERVICES if given.get(name)}
    return {"server": server, "power_loss": not server or scenario.needs_power_loss, **ports}


def _settings_of(scenario: Scenario) -> dict[str, Any]:
    """Return the fields of `ClusterSpec` that a scenario chooses, as far as its kind of node has them."""
    wanted = scenario.cluster.settings() | {"power_loss": scenario.needs_power_loss}
    if (api := scenario.workload.api) in APIS:
        wanted |= {api: True, f"{api}_port": 0}
    return {name: value for name, value in wanted.items() if name in scenario.kind.settings}
