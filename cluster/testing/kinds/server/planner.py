"""What a real server decides in the plan of a test, with raftdeck's clients or with a user's."""

from typing import override

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import Api
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.clients.program import client_of
from cluster.kinds.server.find import DEFAULT_NODES
from cluster.kinds.server.launch import server_in
from cluster.testing.chaos.plan.by_kind import Planner, without_steps
from cluster.testing.chaos.plan.command import stand_in
from cluster.testing.chaos.plan.programs import server_of
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.kinds.server.clients.scenarios import check_scenario, for_client, traffic_for
from cluster.testing.kinds.server.fitting import KAFKA_PACE, adapted, fitted, unsuited
from cluster.testing.kinds.server.settings import sized


class ServerPlanner(Planner):
    """The API of the server decides the workload."""

    default_nodes = DEFAULT_NODES

    @override
    def traffic(self, request: TestRequest, nodes: int, /) -> Traffic:
        """See `Planner`."""
        pace = KAFKA_PACE if _api(request) == "kafka" else {}
        return replace(super().traffic(request, nodes), **pace)

    @override
    def blank(self, request: TestRequest, /) -> Scenario:
        """See `Planner`."""
        if request.program and (request.overrides.kind in GUEST_WORKLOADS or not _api(request)):
            raise UsageError(
                "name your client of this server with --client (docs/how-to/test-with-a-client.md)"
            )
        scenario = super().blank(request)
        if _api(request) == "kafka" and request.overrides.kind is None:
            return replace(scenario, name="log", workload=replace(scenario.workload, kind="log"))
        return scenario

    @override
    def adapt(self, scenario: Scenario, request: TestRequest, /) -> Scenario:
        """See `Planner`. A command may speak any protocol, and then gets the pace of etcd."""
        api = _api(request)
        if request.command:
            return adapted(scenario, api or "etcd", traffic=stand_in([api]))
        return adapted(scenario, api)

    @override
    def fit_cluster(self, scenario: Scenario, request: TestRequest, /) -> Scenario:
        """See `Planner`."""
        if request.program is None:  # a scenario has only named this kind
            return scenario
        scenario, name = sized(scenario, request.program), server_in(request.program).name
        kind_name = request.program.kind_name
        if not request.command:
            return scenario.for_kind(kind_name)
        return fitted(scenario, name, _api(request) or "etcd", kind_name=kind_name)

    @override
    def unsuited(self, scenario: Scenario, request: TestRequest, /) -> str:
        """See `Planner`."""
        return unsuited(scenario, _api(request))


class ClientPlanner(ServerPlanner):
    """The methods of a user's client decide the workload."""

    @override
    def traffic(self, request: TestRequest, nodes: int, /) -> Traffic:
        """See `Planner`. A block has a workload only if it names one."""
        assert request.program is not None
        if request.block is not None and request.overrides.kind is None:
            return super().traffic(request, nodes)
        return traffic_for(request.program, request.overrides.kind, nodes)

    @override
    def blank(self, request: TestRequest, /) -> Scenario:
        """See `Planner`."""
        assert request.program is not None
        server = server_in(request.program)
        nodes = request.overrides.nodes or server.size or DEFAULT_NODES
        shape, traffic = ScenarioCluster(nodes, server=server.name), self.traffic(request, nodes)
        return without_steps(server.name, shape, traffic, ", with your client")

    @override
    def adapt(self, scenario: Scenario, request: TestRequest, /) -> Scenario:
        """See `Planner`."""
        assert request.program is not None
        return for_client(scenario, request.program, request.overrides.kind)


def fit(scenario: Scenario, program: NodeProgram | None, cluster: LocalCluster | None) -> Scenario:
    """See `Setup.fit`."""
    name, api = server_of(program, cluster) or ("", None)
    kind_name = cluster.spec.kind_name if cluster else program.kind_name if program else ""
    if scenario.kind.uses_client:
        if cluster is not None or program is None or (client := client_of(program)) is None:
            raise UsageError(
                f"the workload {scenario.workload.kind} needs new servers and your client;"
                " name them with --server and --client"
            )
        check_scenario(scenario, program, client)
        return fitted(sized(scenario, program), name, None, kind_name=kind_name)
    scenario = sized(scenario, program, cluster)
    if api is None:
        raise UsageError(
            f"no workload speaks the protocol of {name}; test it with your own client: add --client FILE"
            " (docs/how-to/test-with-a-client.md)"
        )
    knobs = None if cluster is None else cluster.frame().knobs
    may_watch = knobs is None or knobs.power_loss
    return fitted(scenario, name, api, may_watch=may_watch, kind_name=kind_name)


def _api(request: TestRequest) -> Api | None:
    _, api = server_of(request.program, request.cluster) or ("", None)
    return api
