"""The parts of `bench failover` that need no cluster: the writer's times, the rows and the limits."""

from __future__ import annotations

import threading

import pytest

from cluster.bench.failover.run import ratios, row
from cluster.bench.failover.writer import Outage, Writer


@pytest.fixture
def stepped():
    """A writer whose puts succeed or fail one by one, as the test says."""
    wanted, done = threading.Semaphore(0), threading.Semaphore(0)
    answers: list[bool] = []
    over = threading.Event()

    def put(_: int) -> bool:
        if over.is_set():
            return False
        done.release()
        wanted.acquire()
        return answers.pop(0) if answers else False

    writer = Writer(put)

    def step(*, acked: bool) -> None:
        done.acquire()
        answers.append(acked)
        wanted.release()

    yield writer, step
    over.set()
    wanted.release()
    writer.close()


def test_only_acknowledged_writes_count(stepped):
    writer, step = stepped
    step(acked=True)
    first = writer.first_after(0.0)
    step(acked=False)
    step(acked=True)
    second = writer.first_after(first)
    step(acked=True)
    third = writer.first_after(second)
    assert first < second < third
    assert writer.longest_gap(first, second) == (first, second)
    assert writer.longest_gap(first, third) in ((first, second), (second, third))


def test_a_row_has_the_medians_and_the_tail():
    taken = [Outage(total, total, 1.0, 2.0, 3.0) for total in (10.0, 20.0, 90.0)]
    found = row("kill", "ours", taken)
    assert (found["total_ms"], found["detection_ms"], found["rounds"]) == (20.0, 1.0, 3)
    assert found["total_p90_ms"] == 90.0
    assert row("kill", "etcd", [Outage(5.0, 5.0)])["election_ms"] is None


def test_the_row_and_the_limit_show_the_same_p50():
    taken = [Outage(total, total) for total in (10.0, 20.0, 30.0, 90.0)]
    limit = ratios({("kill", "ours"): taken}, busy=False)[0]
    assert (limit.name, limit.value) == ("sigkill_p50_ms", 20.0)
    assert row("kill", "ours", taken)["total_ms"] == 20.0


def test_a_missed_limit_proves_nothing_on_a_busy_machine():
    slow = {(case, "ours"): [Outage(900.0, 900.0)] * 3 for case in ("kill", "freeze", "transfer")}
    assert {ratio.holds for ratio in ratios(slow, busy=False)} == {False}
    assert {ratio.holds for ratio in ratios(slow, busy=True)} == {None}
    fast = {place: [Outage(40.0, 40.0)] * 3 for place in slow}
    assert {ratio.holds for ratio in ratios(fast, busy=True)} == {True}
