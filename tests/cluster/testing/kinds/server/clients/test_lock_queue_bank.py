"""The workloads lock, queue and bank against right and wrong servers in memory, on virtual time."""

import copy
import heapq
import io
import json
import re
from random import Random

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.status.faults import FaultTruth
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.scheduler import Scheduler, recorder_for
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS
from cluster.testing.chaos.workloads.base import Pause
from cluster.testing.check.budget import Budget
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.recorder import HistoryRecorder
from cluster.testing.kinds.server.clients.chances import with_chances
from cluster.testing.kinds.server.clients.judges import judge_history
from tests.planted.promises.services import LockQueueBank
from tests.support.paths import ROOT

SEEDS = range(2)
CRASH, UNSENT = ({"type": "error", "code": code} for code in (13, 11))


class Run:
    """The server is killed once, for two seconds. It then lacks what it did in the last `loses_s` before that."""

    def __init__(self, kind, seed, *, loses_s=0, drops=0.0, traffic=(), **flaws):
        self.server, self.rng, self.drops = LockQueueBank(**flaws), Random(seed), drops
        self.kill_s = self.rng.uniform(2, 4)
        self.saved_s, self.saved, self.broken = self.kill_s - loses_s, None, set()
        settings = {"rate": 50, "concurrency": 6, "settle_s": 1, "api": "client", **dict(traffic)}
        scenario = Scenario(
            "", cluster=ScenarioCluster(1, server="toy"), workload=Traffic(kind, **settings)
        )
        self.evidence = evidence = Evidence(scenario, seed)
        began = round(1000 * self.kill_s)
        evidence.faults[1] = FaultTruth(1, "kill", (1,), "node kill n1", began, None, None, 1, "")
        options, stream = options_of(scenario, seed), io.StringIO()
        recorder = recorder_for(options, stream, lambda: int(self.server.now * 1e9))
        workload = CLIENT_WORKLOADS[kind](options, recorder)
        self.scheduler = Scheduler(evidence, workload, lambda: self.server.now)
        self.play(self.scheduler.set_up)
        self.play(self.scheduler.work)
        for phase in self.scheduler.ending(lambda _: None):
            self.play(phase)
        self.history = read_history(io.BytesIO(stream.getvalue().encode()))
        self.judgement = judge_history(evidence, self.history, Budget())
        self.verdict = self.judgement.verdict
        self.reasons = "\n".join(one.reason for one in self.judgement.findings)

    def play(self, phase):
        server = self.server
        waiting = [(server.now, x.number, self.client(x, phase(x))) for x in self.scheduler.clients]
        while waiting:
            server.now, number, client = heapq.heappop(waiting)
            if self.saved is None and server.now > self.saved_s:
                self.saved = copy.deepcopy(server.state)
            if self.saved and server.now > self.kill_s:
                server.state, self.saved = self.saved, {}
                if "keeps_connections" not in server.flaws:
                    self.broken = {x.number for x in self.scheduler.clients}
            if server.now > 8:
                self.scheduler.stop()
            if (seconds := next(client, None)) is not None:
                heapq.heappush(waiting, (server.now + seconds, number, client))

    def client(self, client, routine):
        reply = None
        while True:
            try:
                request = routine.send(reply)
            except StopIteration:
                return
            if isinstance(request, Pause):
                reply = yield max(request.seconds, 1e-6)
            else:
                reply = yield from self.answer(client, request)

    def answer(self, client, request):
        request, wanted = dict(request), request.request.result
        yield self.rng.uniform(0.001, 0.002)
        if client.number in self.broken:
            self.broken.remove(client.number)
            return CRASH
        if self.kill_s < self.server.now < self.kill_s + 2:
            return UNSENT
        kind = request.pop("type")
        work = getattr(self.server, kind)(**request)
        try:
            while next(work) is None:
                yield 0.001
                if client.number in self.broken:
                    return CRASH
        except StopIteration as end:
            is_dropped = self.server.now < 8 and self.rng.random() < self.drops
            yield 0.001
            if not wanted:
                end.value.pop("held", None)
            return None if is_dropped else {"type": f"{kind}_ok", **end.value}


def verdicts(kind, **settings):
    return {Run(kind, seed, **settings).verdict for seed in SEEDS}


ONE_LOCK = {"one_lock": True, "traffic": {"key_count": 1}}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("lock", {}),
        ("lock", {"drops": 0.1}),
        ("lock", ONE_LOCK),
        ("lock", {"grant": "session", "keeps_connections": True}),
        ("queue", {}),
        ("queue", {"acks": True, "drops": 0.1}),
        ("bank", {"drops": 0.1}),
    ],
    ids=str,
)
def test_a_right_server_passes(kind, settings):
    assert verdicts(kind, **settings) == {Verdict.PASS}


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("lock", {"loses_s": 99}),
        ("lock", {"loses_s": 99, **ONE_LOCK}),
        ("lock", {"races": True}),
        ("lock", {"races": True, "grant": "session"}),
        ("lock", {"lease_s": 3}),
        ("lock", {"old_tokens": True}),
        ("queue", {"loses_s": 1}),
        ("queue", {"loses_s": 0.5, "acks": True, "drops": 0.1}),
        ("bank", {"races": True}),
        ("bank", {"torn_reads": True}),
        ("bank", {"overdraws": True}),
        ("bank", {"loses_s": 1}),
    ],
    ids=str,
)
def test_a_wrong_server_fails(kind, settings):
    assert verdicts(kind, **settings) == {Verdict.FAIL}


@pytest.mark.parametrize(
    ("kind", "settings", "reason"),
    [
        ("lock", {"traffic": {"concurrency": 1}}, "no client asked for a lock that another held"),
        ("lock", {"loses_s": 99, "grant": "session"}, "no lock was held and then asked for across"),
        ("bank", {"races": True, "traffic": {"concurrency": 1}}, "overlapped a read 0 times"),
        ("queue", {"drops": 0.1}, "dequeues or drains got no answer"),
    ],
    ids=str,
)
def test_a_run_that_cannot_tell_is_unknown(kind, settings, reason):
    run = Run(kind, 1, **settings)
    assert run.verdict is Verdict.UNKNOWN
    assert reason in run.reasons


def test_refusals_prove_nothing_if_the_server_ignores_the_names():
    run = Run("lock", 1, one_lock=True)
    last = with_chances(Judgement([Finding("mutex", Verdict.PASS, "")]), run.evidence, run.history)
    assert (last.verdict, last.findings[-1].advice) == (Verdict.UNKNOWN, "Add --key-count 1.")
    assert Verdict.PASS not in verdicts("lock", loses_s=99, one_lock=True)


@pytest.mark.parametrize("kind", ["lock", "queue"])
def test_a_fault_before_any_state_does_not_allow_a_pass(kind):
    run = Run(kind, 1)
    run.evidence.began_unix_ms = 10_000
    last = judge_history(run.evidence, run.history, Budget()).findings[-1]
    assert last.verdict is Verdict.UNKNOWN
    assert last.reason.endswith("across a fault of the kind kill")


def test_repeated_values_are_counted_and_the_model_queue_forbids_them():
    run = Run("queue", 1, loses_s=0)
    taken = next(op for op in run.history.operations if op.f == "dequeue" and op.result is not None)
    run.history.operations.append(taken)
    lenient, strict = (judge(run.history, x, Rules(Budget())) for x in ("at-least-once", "queue"))
    assert (lenient.verdict, lenient.findings[0].facts["repeated"]) == (Verdict.PASS, 1)
    assert strict.verdict is Verdict.FAIL


@pytest.mark.parametrize(
    ("second_s", "release", "verdict"),
    [
        (8, None, Verdict.FAIL),
        (9.5, None, Verdict.PASS),
        (8, "info", Verdict.PASS),
        (8, "ok", Verdict.PASS),
    ],
)
def test_a_hold_ends_with_its_lease_or_any_release(second_s, release, verdict):
    stream, now = io.StringIO(), [0]
    recorder = HistoryRecorder(stream, lambda: int(now[0] * 1e9), "mutex")
    for now[0], owner, granted in ((0, 1, True), (1, 2, False), (second_s, 3, True)):
        if owner == 3 and release:
            getattr(recorder, release)(recorder.invoke("release", "a", 1), "1")
        recorder.ok(recorder.invoke("acquire", "a", (owner, 10)), granted)
    history = read_history(io.BytesIO(stream.getvalue().encode()))
    assert judge(history, "mutex", Rules(Budget())).verdict is verdict


def test_a_scenario_names_these_workloads_only_for_a_client(tmp_path):
    (path := tmp_path / "jobs.toml").write_text('title = "jobs"\nworkload = { kind = "queue" }\n')
    assert load(path, server="toy").workload.api == "client"
    with pytest.raises(CommandError, match="queue needs --server and --client"):
        load(path)


@pytest.mark.parametrize("kind", CLIENT_WORKLOADS)
def test_the_manual_has_each_request_with_its_fields(kind, monkeypatch):
    page = (ROOT / "docs/reference/workload-messages.md").read_text("utf-8")
    section = page.split(f"\n## {kind}\n")[1].split("\n## ")[0]
    shown = {x["type"]: x for x in map(json.loads, re.findall("→ (.*)", section))}
    sent, answer = set(), Run.answer

    def spy(run, client, request):
        sent.add(request["type"])
        assert request.keys() == shown[request["type"]].keys()
        return answer(run, client, request)

    monkeypatch.setattr(Run, "answer", spy)
    Run(kind, 1)
    assert sent == shown.keys()


@pytest.mark.long(1)
@pytest.mark.parametrize("returns", [True, False])
def test_the_advice_to_add_ack_needs_a_queue_that_was_emptied(returns):
    class Outage(Run):
        def answer(self, client, request):
            reply = yield from super().answer(client, request)
            return reply if returns or self.server.now < self.kill_s else UNSENT

    run = Outage("queue", 1, drops=0.1, acks=not returns)
    unknown = Judgement([Finding("queue", Verdict.UNKNOWN, "")])
    (finding,) = with_chances(unknown, run.evidence, run.history).findings
    assert ("`ack`" in finding.advice) == returns
