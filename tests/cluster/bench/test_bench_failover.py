"""The parts of `bench failover` that need no cluster: the rows and the limits."""

from cluster.bench.failover.outage import Outage
from cluster.bench.failover.run import ratios, row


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
