"""Divides a table of parameters between the default run, CI and the other long suites."""

import pytest

EXTENDED = pytest.mark.long("extended")


def first_by_default(values, count=1):
    """Run the first values by default, and the others in the suite `extended`."""
    values = list(values)
    return [*values[:count], *(pytest.param(value, marks=EXTENDED) for value in values[count:])]


def core_in_ci(values, core):
    """Add the values in `core` to the suite `extended`, for a test of a suite that CI does not run."""
    assert set(core) <= set(values)
    return [pytest.param(value, marks=[EXTENDED] if value in core else []) for value in values]
