"""The project's definition of a quantile."""

import pytest

from wal.common.quantiles import RecentTimes, quantile


def test_a_quantile_is_the_smallest_value_that_covers_its_share_of_the_values():
    for count in (1, 2, 3, 10, 99, 100, 101, 200):
        values = range(count, 0, -1)
        for percent in range(101):
            expected = min(value for value in values if 100 * value >= percent * count)
            assert quantile(values, percent / 100) == expected, (count, percent)


def test_there_is_no_quantile_of_nothing():
    assert quantile([], 0.5) is None


@pytest.mark.parametrize("fraction", [99, -0.1, float("nan")])
def test_a_fraction_outside_0_to_1_is_refused(fraction):
    with pytest.raises(ValueError, match="from 0 to 1"):
        quantile([1.0], fraction)


def test_a_few_slow_syncs_replace_many_fast_ones_within_two_seconds():
    times = RecentTimes()
    assert times.quantiles(0.5) == [0]
    times.add(3_000_000, 0, count=10_000)
    for sync in range(1, 11):
        assert times.quantiles(0.5) == [pytest.approx(3e6, rel=0.016)]
        times.add(200_000_000, sync * 200_000_000)
    assert times.quantiles(0.5) == [pytest.approx(200e6, rel=0.016)]


def test_a_stall_stays_in_the_p99_however_many_batches_follow_in_the_window():
    times = RecentTimes()
    times.add(100, 0, count=50)
    for batch in range(1_000):
        times.add(1, batch * 1_000_000)
    assert times.quantiles(0.5, 0.99) == [1, 100]
