"""Rates from what is remembered of each node's answers."""

from collections import deque

import pytest

from cluster.emulator.status.rates import (
    HISTORY_MAX,
    Seen,
    outdate,
    parting_rates,
    rates_of,
    remember,
)
from node.status.metrics import (
    GroupSnapshot,
    LaneSnapshot,
    NodeSnapshot,
    TrafficSnapshot,
    WalSnapshot,
)


def seen_at(at_s: float) -> Seen:
    """An answer of a node that syncs 100 times a second."""
    wal = WalSnapshot(fsyncs=round(at_s * 100), entries=round(at_s * 1_000))
    return Seen(at_s, NodeSnapshot(1, 1, 4711, 0, wal=wal))


@pytest.mark.parametrize("interval_s", [0.002, 0.005, 0.025, 0.1])
def test_rates_are_known_however_often_a_node_is_asked(interval_s: float) -> None:
    """A running command polls every few ms, and the rates must stay on the screen meanwhile."""
    history: deque[Seen] = deque(maxlen=HISTORY_MAX)
    for step in range(round(3 / interval_s) + 1):
        remember(history, seen_at(step * interval_s))
        if step * interval_s >= 1.5:
            rates = rates_of(history)
            assert rates is not None
            assert rates.fsyncs_per_s == pytest.approx(100, rel=0.05)


def test_snapshots_that_no_frame_will_show_keep_only_what_the_rates_need():
    def seen(step):
        groups = (GroupSnapshot(n, "leader", 1, 1, 1, 0, 0, n * step, 0, 0) for n in range(100))
        return Seen(step / 10, NodeSnapshot(1, 1, 4711, 0, tuple(groups)))

    whole = [*map(seen, range(HISTORY_MAX))]
    outdate(history := deque(whole), whole[-4].at_s + 0.05)
    assert [len(x.snapshot.groups) for x in history] == [1] * (HISTORY_MAX - 4) + [100] * 4
    assert rates_of(history) == rates_of(whole)
    assert rates_of(whole).applied_per_s == 49_500


def test_a_restarted_node_has_rates_from_its_first_report_on() -> None:
    def caught_up(uptime_s: float) -> Seen:
        wal = WalSnapshot(fsyncs=4, entries=8_000, bytes_written=30_000_000)
        return Seen(uptime_s, NodeSnapshot(1, 2, 4711, int(uptime_s * 1e9), wal=wal))

    history = [caught_up(uptime_s) for uptime_s in (0.2, 0.9, 1.3)]
    assert [rates_of(history[:n]).wal_bytes_per_s for n in (1, 2, 3)] == [30e6, 30e6, 0]
    assert rates_of(history[:1]).entries_per_fsync == 2_000
    assert rates_of([caught_up(60)]) is None, "the mean of a minute is not the rate of now"


def test_what_a_node_did_before_it_died_counts_until_it_leaves_the_window() -> None:
    history = [seen_at(step / 10) for step in range(10, 31)]
    found = [parting_rates(history, now_s) for now_s in (2.9, 3, 3.25, 3.9, 4)]
    assert [rates and rates.fsyncs_per_s for rates in found] == [100, 100, 75, 10, None]
    assert parting_rates((), 3) is None


def test_the_newest_answer_is_always_kept() -> None:
    history: deque[Seen] = deque(maxlen=HISTORY_MAX)
    for step in range(50):
        seen = seen_at(step * 0.005)
        remember(history, seen)
        assert history[-1] is seen


def test_the_traffic_of_a_node_leaves_out_the_polling_of_its_status() -> None:
    def seen(at_s: int) -> Seen:
        rates = {"control": 100, "client": 20, "admin": 18_000}
        lanes = tuple(LaneSnapshot(name, at_s * n, 2 * at_s * n) for name, n in rates.items())
        return Seen(at_s, NodeSnapshot(1, 1, 4711, 0, traffic=TrafficSnapshot(lanes=lanes)))

    rates = rates_of([seen(1), seen(2)])
    assert rates is not None
    assert (rates.received_bytes_per_s, rates.sent_bytes_per_s) == (120, 240)


@pytest.mark.parametrize(
    "uptimes",
    [
        pytest.param((0.4, 0.7, 1.1, 1.2, 1.5), id="a slow start"),
        pytest.param((2.8, 3.1, 3.4, 3.9), id="a very slow start"),
        pytest.param((9.0, 9.5, 10.0, 10.3, 10.8, 11.3), id="late answers"),
    ],
)
def test_the_peak_rate_is_the_size_of_a_burst_whenever_the_reports_come(uptimes) -> None:
    def seen(at_s: float) -> Seen:
        wal = WalSnapshot(bytes_written=1_000 if at_s >= uptimes[-3] else 0)
        return Seen(at_s, NodeSnapshot(1, 2, 4711, int(at_s * 1e9), wal=wal))

    history = [seen(at_s) for at_s in uptimes]
    rates = [rates_of(history[: n + 1]) for n in range(len(history))]
    assert max(x.wal_bytes_per_s for x in rates if x) == 1_000
