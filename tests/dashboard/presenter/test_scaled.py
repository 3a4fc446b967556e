"""A number in a narrow column."""

import pytest

from dashboard.presenter.text import scaled


@pytest.mark.parametrize(("value", "text"), [(99_000, "99k"), (200_000, "###"), (2_000_000, "2M")])
def test_a_large_number_is_never_shown_as_zero(value, text):
    assert scaled(value, 3) == text
