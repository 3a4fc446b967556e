"""The word "same" is a claim too, and needs a measurement that could have shown a difference."""

import pytest

from cluster.emulator.status.significance import Spread, compare


@pytest.mark.parametrize(
    ("before", "after", "outcome"),
    [
        ((0.23, 0.38, 1.4), (0.28, 0.41, 0.67), "noise"),
        ((99, 100, 101), (0, 105, 110), "noise"),
        ((40, 100, 101), (109, 110, 111), "noise"),
        ((80, 100, 120), (85, 105, 130), "same"),
    ],
)
def test_close_medians_are_the_same_only_if_the_spreads_are_narrow(before, after, outcome):
    assert compare(Spread(*before), Spread(*after)).outcome == outcome
    assert compare(Spread(*after), Spread(*before)).outcome == outcome
