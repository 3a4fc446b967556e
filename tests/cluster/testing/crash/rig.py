"""Runs a crash test for its result, whatever the verdict."""

import sys

import pytest

from cluster.testing.fixture import VerdictError, crash_test
from tests.support.refusals import need_tracing


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    need_tracing()
    monkeypatch.chdir(tmp_path)


def result_of(command, check, setup="echo old > f", seed=1, **options):
    try:
        return crash_test(command, check=check, setup=setup, seed=seed, **options)
    except VerdictError as error:
        return error.result


def python(source):
    return [sys.executable, "-S", "-c", source]


def text_of(result):
    return " ".join(str(result).split())


def doubt(result):
    assert result.verdict == "unknown", result
    return " ".join(one.reason for one in result.problems)
