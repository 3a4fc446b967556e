"""What a kind of node decides in the plan of a test. Its `Planner` writes the scenario, and its `Setup` knows the nodes."""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final

from cluster.common.exits import UsageError
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.testing.chaos.plan.programs import server_of
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS, GUEST_WORKLOADS, WORKLOADS
from cluster.testing.chaos.workloads.catalog import short_name
from cluster.testing.profile_lookup import load_profile

STRETCH: Final = {"etcd": 2, "kafka": 5}
"""For the scenarios that come with raftdeck: etcd elects a leader after 1 to 2 s, and Kafka fences a broker after 9 s."""


class Planner:
    """Needs a scenario or a nemesis, and takes it as it is written. Each method may raise `UsageError`."""

    default_nodes = ScenarioCluster().nodes
    """Of a test that names no scenario."""

    def traffic(self, request: TestRequest, _nodes: int, /) -> Traffic:
        """Return the `[workload]` of a test that names no scenario."""
        return Traffic(kind=request.overrides.kind or "register")

    def blank(self, request: TestRequest, /) -> Scenario:
        """Return the scenario of `raftdeck test` if it names none."""
        if (workload := request.overrides.kind) in GUEST_WORKLOADS:
            raise UsageError(f"the workload {workload} needs your own node; name it with --bin")
        if workload in CLIENT_WORKLOADS and workload not in WORKLOADS:
            raise UsageError(f"the workload {workload} needs --server and --client")
        if request.overrides.faults is None:
            raise UsageError("name a scenario, a file, or all; see: raftdeck test --list")
        name, _ = server_of(request.program, request.cluster) or ("raftdeck", None)
        nodes = len(request.cluster.spec.node_ids) if request.cluster else self.default_nodes
        shape = ScenarioCluster(request.overrides.nodes or nodes)
        return without_steps(name, shape, self.traffic(request, shape.nodes))

    def adapt(self, scenario: Scenario, _request: TestRequest, /) -> Scenario:
        """Return a loaded scenario for these nodes, before the options replace its keys."""
        return scenario

    def fit_cluster(self, scenario: Scenario, _request: TestRequest, /) -> Scenario:
        """Replaces `Setup.fit` if no workload runs."""
        return scenario

    def unsuited(self, _scenario: Scenario, _request: TestRequest, /) -> str:
        """Say why right nodes may not pass a scenario that comes with raftdeck; "" if they must."""
        return ""


class Setup:
    """How a test gets its nodes. They need no settings and no options, and may be running already."""

    settings: ClassVar[Mapping[str, Any]] = {}
    """Fields of `ClusterSpec` for every cluster that a test starts."""
    needs_new_nodes = False
    """A test cannot use a running cluster, because its nodes have state."""
    measures_processes = True
    """The memory and the descriptors of a node's process say something about the node."""
    wraps_program = False
    """A node's process is raftdeck's wrapper, so its descendants are measured in its place."""

    def fit(
        self, scenario: Scenario, _program: NodeProgram | None, _cluster: LocalCluster | None, /
    ) -> Scenario:
        """Return the scenario for a program or a running cluster of this kind. Raises `UsageError`."""
        if scenario.cluster.server:
            raise UsageError(f"{scenario.name} is for a real server; name it with --server")
        return scenario

    def options(self, _program: NodeProgram, /) -> Sequence[str]:
        """Return the end of the command line that repeats a run of this program."""
        return ()

    def arguments(self, _program: NodeProgram, /) -> list[str]:
        """Return the options that change this program, without secrets."""
        return []

    def client_libraries(self, _program: NodeProgram, /) -> Mapping[str, str] | None:
        """Return the known versions of what a user's client imports; None without such a client."""
        return None


def setup_for(kind: NodeKind) -> Setup:
    """Return the setup of a kind of node. Raises `UnsupportedFaultError`."""
    return load_profile(kind).setup


def without_steps(system: str, shape: ScenarioCluster, traffic: Traffic, end: str = "") -> Scenario:
    """Return a scenario for `Planner.blank`. It lasts as long as a test of Maelstrom."""
    title = f"{system} on {shape.nodes} node{('s' if shape.nodes > 1 else '')}{end}"
    return Scenario(title, short_name(traffic.kind), seconds=60, cluster=shape, workload=traffic)
