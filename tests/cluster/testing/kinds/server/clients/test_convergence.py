"""The final reads of sets and counters through a client, on virtual time."""

import io
import itertools
import math

import pytest

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.scheduler import Scheduler, recorder_for
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.base import Pause, drive
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.kinds.server.clients.judges import judge_history
from cluster.testing.kinds.server.clients.transport import ClientTransport

SETTLE_S = 10


def judged(kind, lag_s=0.0, serves=lambda node, now_s: True, loses_s=math.inf):
    """n2 shows each write `lag_s` late. The writes take 100 s. Return the judgement, the notes and the time."""
    shape, traffic = (
        ScenarioCluster(2, server="toy"),
        Traffic(kind, concurrency=2, settle_s=SETTLE_S),
    )
    evidence = Evidence(Scenario("", cluster=shape, workload=traffic), 1)
    options, stream, now, writes = options_of(evidence.scenario, 1), io.StringIO(), [0.0], []
    workload = WORKLOADS[kind](options, recorder_for(options, stream, lambda: int(now[0] * 1e9)))
    workload.delivery = ClientTransport.delivery
    scheduler = Scheduler(evidence, workload, lambda: now[0])

    def answer(node, request):
        if isinstance(request, Pause):
            now[0] += request.seconds / 2  # the two clients wait at the same time
            return None
        now[0] += 0.001
        if request["type"] == "add":
            writes.append((now[0], request.get("element", request.get("delta"))))
            return {"type": "add_ok"}
        if not serves(node, now[0]):
            return {"type": "error", "code": 11}
        del writes[5 if now[0] >= loses_s else len(writes) :]
        shown = [value for at, value in writes if node == "n1" or at + lag_s <= now[0]]
        return {"type": "read_ok", "value": shown if kind == "g-set" else sum(shown)}

    def run(phase):
        for client in workload.clients:
            drive(phase(client), lambda request, node=client.node: answer(node, request))

    for now[0] in range(100):
        run(workload.operate)
    for phase in scheduler.ending(lambda _: None):
        run(phase)
    history = read_history(io.BytesIO(stream.getvalue().encode()))
    return judge_history(evidence, history, Budget()), evidence.notes, now[0] - 100


@pytest.mark.parametrize("kind", ["g-set", "pn-counter"])
def test_a_replica_may_lag_while_it_makes_progress(kind):
    assert judged(kind, lag_s=9 * SETTLE_S)[0].verdict is Verdict.PASS


def test_nodes_that_agree_are_read_after_the_time_to_settle():
    judgement, notes, seconds = judged("g-set")
    assert (judgement.verdict, notes) == (Verdict.PASS, [])
    assert seconds <= 2 * SETTLE_S


@pytest.mark.parametrize("kind", ["g-set", "g-counter"])
def test_a_loss_fails_although_the_nodes_had_agreed_before_it(kind):
    assert judged(kind, loses_s=100 + SETTLE_S / 2)[0].verdict is Verdict.FAIL


def test_a_replica_that_stands_still_fails_with_a_hint():
    judgement, _, _ = judged("g-set", lag_s=math.inf)
    assert judgement.verdict is Verdict.FAIL
    assert "raise --settle" in judgement.findings[0].advice


def test_a_replica_that_serves_no_reads_is_left_out_and_named():
    judgement, notes, _ = judged("g-set", serves=lambda node, _: node == "n1")
    assert judgement.verdict is Verdict.PASS
    assert notes == ["not checked, as they served no read at the end: n2"]


def test_a_replica_that_comes_back_late_is_judged():
    judgement, _, _ = judged("g-set", math.inf, lambda node, at: node == "n1" or not 99 < at < 130)
    assert judgement.verdict is Verdict.FAIL


def test_nodes_that_do_not_replicate_are_not_taken_for_a_client_without_commits():
    def history(*names):
        recorder = HistoryRecorder(
            stream := io.StringIO(), itertools.count().__next__, "eventual-set"
        )
        for number, name in enumerate(names, 1):
            recorder.ok(recorder.invoke("add", None, number, name=name), number)
        for number, name in enumerate(names, 1):
            recorder.ok(recorder.invoke("read", None, "final", name=name), (number,))
        return read_history(io.BytesIO(stream.getvalue().encode()))

    shape = ScenarioCluster(2, server="toy")
    evidence = Evidence(Scenario("", cluster=shape, workload=Traffic("g-set")), 1)
    assert judge_history(evidence, history("c1@n1", "c2@n2"), Budget()).verdict is Verdict.FAIL
    (finding,) = judge_history(evidence, history("c1@n1", "c2@n1"), Budget()).findings
    assert (finding.judge, finding.verdict) == ("the client", Verdict.UNKNOWN)
    assert "the server stores nothing" in finding.reason


def test_without_any_final_read_the_verdict_is_unknown():
    assert judged("g-set", serves=lambda _, at: at < 99)[0].verdict is Verdict.UNKNOWN
