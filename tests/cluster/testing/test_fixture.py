"""What the report of a run says about the user's test. tests/process has it with real clusters."""

import os

import pytest

from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.files import load
from cluster.testing.check.finding import Verdict
from cluster.testing.fixture import _noting_failure


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (pytest.fail.Exception("DID NOT RAISE"), "Failed: DID NOT RAISE"),
        (AssertionError("a\n\x1b[0m\x1b[94m2\x1b[39;49;00m"), "AssertionError: a\n2"),
        (ValueError(os.fsdecode(b"name \xff")), r"ValueError: name \udcff"),
        (pytest.skip.Exception("later"), None),
        (KeyboardInterrupt(), None),
    ],
    ids=["pytest.fail", "colours", "not UTF-8", "skip", "Ctrl-C"],
)
def test_the_failure_of_a_test_is_saved_as_plain_text(tmp_path, error, reason):
    evidence = Evidence(load("one-way-leader"), 1)
    with pytest.raises(type(error)), _noting_failure(evidence):
        raise error
    evidence.save(tmp_path)
    expected = [] if reason is None else [(Verdict.FAIL, reason)]
    assert [(one.verdict, one.reason) for one in evidence.found] == expected
