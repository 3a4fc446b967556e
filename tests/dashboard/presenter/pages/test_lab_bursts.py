"""Engines write in bursts, so the spread of the amplification is taken over seconds."""

from types import SimpleNamespace

from cluster.emulator.status.figures import Figures
from dashboard.presenter.pages.lab.effects import Change, reading

BURSTS = [3, 3, 3, 3, 63] * 4


def history_of(amplifications, writes=200):
    rates = {"writes_per_s": writes, "user_bytes_per_s": 1}
    samples = [
        SimpleNamespace(unix_ms=500 * at, batching=1, figures=Figures(**rates, all_bytes_per_s=x))
        for at, x in enumerate(amplifications)
    ]
    return SimpleNamespace(between=lambda a, b: [x for x in samples if a <= x.unix_ms <= b])


def test_regular_bursts_are_a_difference_and_no_noise():
    change = Change(1, 10_000, 10_000, {"engine": ("memory", "lmdb")}, 0)
    comparison = change.compared(history_of([3] * 25 + BURSTS), 22_000)
    assert comparison.differences[5] == ("differs", 5)


def test_a_nearly_idle_cluster_has_no_amplification():
    assert reading(history_of([2e6] * 10, writes=1), 5_000)[5] is None
