"""Divides a table of parameters or a campaign between the default run and longer ones."""

import os

import pytest


def first_by_default(values, count=1, *, seconds=1, core=False):
    """Run the first values by default, and make the others long tests."""
    values, others = list(values), pytest.mark.long(seconds, core=core)
    return [*values[:count], *(pytest.param(value, marks=others) for value in values[count:])]


def sized(short, full):
    """Return the size of a campaign: `full` only under `--full`."""
    return full if "TEST_FULL" in os.environ else short
