"""What a verdict quotes of a history must not mislead."""

import re

import pytest

from cluster.testing.check.history import shown


@pytest.mark.parametrize("first", [1, 7, 95, 998, 123_456_789])
@pytest.mark.parametrize("length", [30, 31, 107])
def test_a_long_list_is_cut_between_its_elements(first, length):
    values = tuple(range(first, first + 3 * length, 3))
    text = shown(values)
    assert {int(x) for x in re.findall(r"\d+", text)} <= set(values)
    assert re.fullmatch(rf"\[{first}, (\d+, )*…(, \d+)*, {values[-1]}\]", text)
    assert len(text) <= 60


def test_a_long_text_is_cut_anywhere():
    assert shown("x" * 100) == f"'{'x' * 39}…{'x' * 15}'"
