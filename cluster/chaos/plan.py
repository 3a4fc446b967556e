"""Plans a test: fits a scenario to its nodes, and derives their cluster."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from cluster.chaos.profiles import profile_for, profile_of
from cluster.chaos.scenario import Scenario, parse_command
from cluster.chaos.traffic import unused_keys
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.endpoints import APIS
from cluster.system.features import require
from cluster.system.kinds.names import DEFAULT_KIND
from node.system.features import lacking, refusal
from wal import SyncPolicy

_OF_ANY_CLUSTER: Final = ("nodes", "nodes_min", "groups", "server", "kind")
"""The keys of `[cluster]` that are fitted to a running cluster."""
ONLY_OWN_CLIENTS: Final = (
    "only raftdeck's own clients were judged; for a verdict on your program, use: raftdeck run"
)


def omissions(scenario: Scenario, cluster: LocalCluster | None, on: str) -> Iterator[str]:
    """Name what a run on real processes leaves out. Raises as `check_features` does."""
    yield from (f"left out: {text}" for text in check_features(scenario))
    if unused := unused_keys(scenario):
        yield f"the workload {scenario.workload.kind} ignores {', '.join(unused)}"
    if cluster is not None and (own := scenario.chosen("cluster", without=_OF_ANY_CLUSTER)):
        yield (
            "the running cluster keeps its own settings, and ignores these:"
            f" {', '.join(own.values())}"
        )
    if (on or (cluster and cluster.spec.on)) and scenario.invariants.descriptors_max is not None:
        yield "invariants.descriptors_max is not checked for nodes on other hosts"


def for_nodes(
    scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None = None
) -> Scenario:
    """Fit a scenario to the nodes of a program or a running cluster. Raises `UsageError`."""
    if cluster is None:
        own = scenario.kind if scenario.cluster.kind else DEFAULT_KIND
        kind = own if program is None else program.kind
    else:
        kind = cluster.spec.kind
        scenario = scenario.for_kind(cluster.spec.kind_name)
    return profile_for(kind).fit(scenario, program, cluster)


def check_features(scenario: Scenario) -> list[str]:
    """Raise `CommandError` if this system lacks the fault of a step. Return why optional faults are left out."""
    needed = {parse_command(x.do).verb.command for x in scenario.step if x.fault and not x.optional}
    for command in sorted(needed.intersection(lacking())):
        require(command, f"{scenario.name}: {command}")
    used = {parse_command(line).verb.command for line in scenario.faults}
    return [f"{scenario.name}: {refusal(command)}" for command in lacking() if command in used]


def spec_of(scenario: Scenario, seed: int, directory: Path) -> ClusterSpec:
    """Return the cluster of a scenario. Its name is unique, so that many can run at once."""
    shape = scenario.cluster
    segment_bytes = shape.segment_kib << 10
    wanted: dict[str, Any] = {
        "latency_ms": shape.latency_ms,
        "latency_dist": shape.latency_dist,
        "groups": shape.groups,
        "engine": shape.engine,
        "history_bytes": shape.history_kib << 10,
        "heartbeat_ms": min(50, shape.election_ms // 3),
        "election_ms_min": shape.election_ms,
        "election_ms_max": 2 * shape.election_ms,
        "wal": SyncPolicy(
            segment_bytes=segment_bytes, fill_step_bytes=min(segment_bytes, 256 << 10)
        ),
        "slow": shape.slow,
        "realistic": shape.realistic,
        "failover_ms": shape.failover_ms,
        "hold": shape.hold,
        "pre_vote": shape.pre_vote,
        "append_batches": shape.append_batches,
        "power_loss": scenario.needs_power_loss,
    }
    if (api := scenario.workload.api) in APIS:
        wanted |= {api: True, f"{api}_port": 0}
    settings = {name: value for name, value in wanted.items() if name in scenario.kind.settings}
    return ClusterSpec(
        name=f"test-{secrets.token_hex(4)}",
        data_dir=directory / "data",
        nodes=shape.nodes,
        seed=seed % (1 << 64),
        kind_name=shape.kind,
        **{**settings, **profile_of(scenario).settings},
    )
