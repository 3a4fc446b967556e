"""The default scenario of a user's program, and the check that a scenario can say something about one."""

from typing import get_args, override

from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.status.logs import ExpectedLogs
from cluster.testing.chaos.plan.by_kind import Planner, without_steps
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.checks import check_commands
from cluster.testing.chaos.scenario.expectations import OF_WRITES, Directed, Sent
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


def check_scenario(scenario: Scenario) -> None:
    """Refuse the faults that cannot strike a user's program, and the checks that any program would pass."""
    check_commands(scenario)
    workload, has_written, has_sessions = scenario.workload, False, False
    if workload.retries and not workload.rate:
        raise UsageError("--retries needs requests, but there are none at rate 0")
    if not workload.rate and scenario.invariants.availability_min is not None:
        raise UsageError("--availability needs requests, but there are none at rate 0")
    for number, step in enumerate(scenario.step, 1):
        sent = step.send.kind if step.send else None
        if not has_written and (
            sent is Sent.READ or (step.expect is Directed.READS and sent is not Sent.WRITE)
        ):
            raise UsageError(
                f"step {number}: there is nothing to read; send a write in an earlier step"
            )
        if step.expect in OF_WRITES and not workload.rate and workload.kind != "lin-kv":
            raise UsageError(f"step {number}: {workload.kind} makes no writes at rate 0")
        has_sessions |= step.expect in (Directed.SESSIONS, Directed.SESSIONS_TWICE)
        if step.expect is Directed.ONCE and not has_sessions:
            raise UsageError(
                f'step {number}: there is nothing to retry; expect "sessions" in an earlier step'
            )
        if isinstance(step.expect, ExpectedLogs):
            raise UsageError(f"step {number}: {str(step.expect)!r} needs raftdeck's own nodes")
        has_written |= sent is Sent.WRITE or step.expect in OF_WRITES
