"""The project's definition of a quantile."""

from __future__ import annotations

import pytest

from wal.common.quantiles import quantile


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
