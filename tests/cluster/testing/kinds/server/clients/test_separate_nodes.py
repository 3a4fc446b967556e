"""A server that does not replicate, tested on several nodes."""

import io

import pytest

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.scheduler import Scheduler, recorder_for
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.base import Pause, drive
from cluster.testing.check.budget import Budget
from cluster.testing.check.formats.detect import read_history
from cluster.testing.kinds.server.clients.judges import judge_history
from cluster.testing.kinds.server.clients.transport import ClientTransport


@pytest.mark.parametrize(("shared", "hint"), [(0, "with -n 1"), (5, "raise --settle")])
def test_the_hint_tells_separate_nodes_from_a_replica_that_lags(shared, hint):
    """Only the first `shared` writes reach the other node."""
    shape, traffic = ScenarioCluster(2, server="toy"), Traffic("g-set", concurrency=4, settle_s=1)
    evidence = Evidence(Scenario("", cluster=shape, workload=traffic), 1)
    options, stream, now, writes = options_of(evidence.scenario, 1), io.StringIO(), [0.0], []
    workload = WORKLOADS["g-set"](options, recorder_for(options, stream, lambda: int(now[0] * 1e9)))

    def answer(node, request):
        now[0] += request.seconds if isinstance(request, Pause) else 0.001
        if isinstance(request, Pause):
            return None
        if request["type"] == "add":
            writes.append((node, request["element"]))
            return {"type": "add_ok"}
        seen = [x for place, (at, x) in enumerate(writes) if at == node or place < shared]
        return {"type": "read_ok", "value": seen}

    def run(phase):
        for client in workload.clients:
            drive(phase(client), lambda request, node=client.node: answer(node, request))

    for _ in range(30):
        run(workload.operate)
    workload.delivery = ClientTransport.delivery
    for phase in Scheduler(evidence, workload, lambda: now[0]).ending(lambda _: None):
        run(phase)
    history = read_history(io.BytesIO(stream.getvalue().encode()))
    findings = judge_history(evidence, history, Budget()).findings
    [failed] = [one for one in findings if one.verdict == "fail"]
    assert hint in failed.advice
    assert failed.notes[0].startswith("the replicas have diverged: n1 lacks ")
