"""The benchmarks' traffic keeps its callers or its rate, and reports failures."""

import threading
import time
from itertools import pairwise

import pytest

from cluster.bench.children import ChildError
from cluster.bench.replication import traffic
from cluster.bench.replication.traffic import Load, Traffic


def measure(load, error=None):
    now_s = time.monotonic()
    return Traffic(lambda _, done: done(error), load).measure(now_s, now_s + 0.2), now_s + 0.2


def test_each_caller_waits_for_its_answer_and_goes_on_until_the_end():
    samples, _ = measure(Load(1, callers=3))
    assert {x.caller for x in samples} == {0, 1, 2}
    for caller in range(3):
        own = [x for x in samples if x.caller == caller]
        assert all(one.ended_s == two.began_s for one, two in pairwise(own))


def test_operations_at_a_fixed_rate_begin_when_they_are_due():
    samples, until_s = measure(Load(1, per_s=1000))
    for one, two in pairwise(samples):
        assert two.began_s - one.began_s == pytest.approx(0.001, abs=1e-6)
    assert all(x.began_s <= min(x.ended_s, until_s) for x in samples)


def test_a_fixed_rate_waits_for_a_slow_operation_of_the_span():
    def send(_key, done):
        if timers:
            done(None)
        else:
            timers.append(threading.Timer(0.6, done, (None,)))
            timers[0].start()

    timers, now_s = [], time.monotonic()
    samples = Traffic(send, Load(1, per_s=200)).measure(now_s, now_s + 0.1)
    timers[0].join()
    assert max(x.ended_s - x.began_s for x in samples) >= 0.6


def test_a_failed_operation_ends_a_measurement():
    with pytest.raises(ChildError, match="an operation failed: no leader"):
        measure(Load(1, callers=2), "no leader")


def test_a_system_that_never_answers_ends_a_run(monkeypatch):
    monkeypatch.setattr(traffic, "ANSWER_TIMEOUT_S", 0)
    with pytest.raises(ChildError, match="no answer"):
        Traffic(lambda *_: None, Load(1, callers=1)).run()
