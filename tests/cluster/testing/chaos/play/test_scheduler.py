"""The scheduler and the workloads in virtual time: no thread, no socket and no sleep."""

import heapq
import io
import subprocess
import sys
from functools import partial

import pytest

from cluster.client.types import IndefiniteError, Range
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.scheduler import Scheduler, recorder_for
from cluster.testing.chaos.scenario.script import Scenario, Traffic
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import WORKLOADS
from cluster.testing.chaos.workloads.base import Pause
from cluster.testing.chaos.workloads.requests import Get, Put
from cluster.testing.check.judge import JUDGES
from cluster.testing.kinds.built_in.transport import call_store
from tests.cluster.testing.chaos.memory import Memory


class VirtualRun:
    """Works for two virtual seconds. Each request takes `latency_s`."""

    def __init__(self, kind, answer, *, seed=1, latency_s=0.001, **traffic):
        self.now, self.answer, self.latency_s, self.requests = 0.0, answer, latency_s, []
        self.evidence = Evidence(Scenario("", workload=Traffic(kind, **traffic)), seed)
        self.history, options = io.StringIO(), options_of(self.evidence.scenario, seed)
        recorder = recorder_for(options, self.history, lambda: round(self.now * 1e9))
        self.scheduler = Scheduler(
            self.evidence, WORKLOADS[kind](options, recorder), lambda: self.now
        )
        self.play(self.scheduler.set_up)
        self.play(self.scheduler.work)

    def play(self, phase):
        due = [(self.now, one.number, one, phase(one), Pause(0)) for one in self.scheduler.clients]
        while due:
            self.now, number, client, routine, request = heapq.heappop(due)
            assert self.now < 100, "it does not end"
            if self.now >= 2:
                self.scheduler.stop()
            try:
                request = self.resume(client, routine, request)
            except StopIteration:
                continue
            seconds = request.seconds if isinstance(request, Pause) else self.latency_s
            heapq.heappush(due, (self.now + seconds, number, client, routine, request))

    def resume(self, client, routine, request):
        if isinstance(request, Pause):
            return next(routine)
        self.requests.append((client.node, request))
        reply = self.answer(request)
        return routine.throw(reply) if isinstance(reply, Exception) else routine.send(reply)

    def finish(self, tell=lambda _: None):
        self.requests.clear()
        for phase in self.scheduler.ending(tell):
            self.play(phase)
        return [(one.verdict, one.reason) for one in self.evidence.found]


def store():
    return partial(call_store, Memory(forgetful=False))


def echo():
    return lambda body: body | {"type": "echo_ok"}


@pytest.mark.parametrize(("kind", "nodes"), [("register", store), ("echo", echo)])
def test_one_seed_gives_one_history_at_the_chosen_rate(kind, nodes):
    runs = [VirtualRun(kind, nodes(), seed=seed, rate=100) for seed in (1, 1, 2)]
    assert [verdict for run in runs for verdict, _ in run.finish()] == ["pass"] * 3
    first, second, other = (run.history.getvalue() for run in runs)
    assert first == second != other
    assert (runs[0].evidence.sent, runs[0].evidence.unsent) == (pytest.approx(200, rel=0.1), 0)
    assert runs[0].scheduler.newest_write > 1.8


def test_turns_that_no_client_can_take_are_counted():
    evidence = VirtualRun("echo", echo(), latency_s=0.5, rate=100, concurrency=1).evidence
    assert (evidence.sent, evidence.unsent) == (4, pytest.approx(186, abs=5))


def test_rate_0_is_a_closed_loop_for_a_store_and_sends_a_program_nothing():
    assert VirtualRun("set", store(), latency_s=0.25, rate=0, concurrency=1).evidence.sent == 7
    assert VirtualRun("echo", None, rate=0).finish() == [
        ("unknown", "at rate 0 there is nothing to check")
    ]


def test_each_node_of_a_store_has_a_reader_of_its_own():
    asked = {(node, type(one)) for node, one in VirtualRun("register", store()).requests if node}
    assert asked == {(f"n{node}", Get) for node in range(1, 6)}


def test_registers_are_read_before_and_after_the_last_write():
    run = VirtualRun("register", store(), keys=2)
    run.finish()
    assert [type(request) for _, request in run.requests] == [Get, Get, Put, Get, Get]


@pytest.mark.parametrize("kind", ["register", "counter", "set"])
@pytest.mark.parametrize(
    ("refused", "words"), [(Put, "does not accept writes"), (Get | Range, "does not answer reads")]
)
def test_a_healed_store_that_does_not_answer_fails(kind, refused, words):
    run = VirtualRun(kind, answer := store(), rate=10, keys=1_000)
    run.answer = lambda one: IndefiniteError("late") if isinstance(one, refused) else answer(one)
    assert run.finish() == [("fail", f"the healed cluster {words}")]
    assert 22 < run.now < 23


def test_a_node_that_was_down_gets_its_topology_again_before_any_operation():
    replies = iter([*[{"type": "topology_ok"}] * 5, ConnectionError("down")])
    run = VirtualRun("broadcast", lambda _: next(replies, None), concurrency=1)
    assert {body["type"] for _, body in run.requests[6:]} == {"topology"}
    assert run.finish()[0] == ("fail", "n0 must answer `topology` with `topology_ok`: timeout")


@pytest.mark.parametrize("faults", [{}, {1: "a cut"}])
def test_a_flood_ends_the_wait_for_the_final_reads_unless_it_follows_a_fault(faults):
    run = VirtualRun("g-set", lambda _: None, rate=5)
    run.evidence.faults = faults
    found = run.finish(lambda _: run.scheduler.give_up())
    assert bool(found) == ("final" in run.history.getvalue()) == (run.now > 3) == bool(faults)


def test_every_workload_has_a_judge():
    assert {workload.model for workload in WORKLOADS.values()} <= set(JUDGES)


@pytest.mark.long(1, core=True)
def test_the_names_of_the_workloads_are_known_without_importing_one():
    program = "import sys, cluster.testing.chaos.scenario.script; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert [name for name in modules if "workloads." in name] == [
        "cluster.testing.chaos.workloads.catalog"
    ]
