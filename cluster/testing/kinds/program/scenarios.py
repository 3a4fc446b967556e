"""The default scenario of a user's program."""

from typing import get_args, override

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.testing.chaos.plan.by_kind import Planner, without_steps
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.kinds import GuestKind
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.workloads import GUEST_WORKLOADS, WORKLOADS


class ProgramPlanner(Planner):
    """The defaults are Maelstrom's."""

    @override
    def traffic(self, request: TestRequest, nodes: int, /) -> Traffic:
        """See `Planner`."""
        return Traffic(kind=request.overrides.kind or "lin-kv", concurrency=nodes)

    @override
    def blank(self, request: TestRequest, /) -> Scenario:
        """See `Planner`."""
        shape = ScenarioCluster(request.overrides.nodes or 5)
        traffic = replace(self.traffic(request, shape.nodes), rate=5)
        if (kind := traffic.kind) not in GUEST_WORKLOADS:
            needs = "raftdeck's own nodes" if kind in WORKLOADS else "--server and --client"
            raise UsageError(
                f"the workload {kind} needs {needs}{choices(kind, get_args(GuestKind))}"
            )
        return without_steps(request.bin[0], shape, traffic)
