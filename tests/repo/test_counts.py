"""A request costs a node no more calls than tests/repo/counts.json says."""

import msgspec
import pytest

from cluster.bench.counts.exact import Count
from scripts.counts import COMMAND, STORED, Counts, growth, measure


def counts(python="cpython-311", turn=50, built_in=100):
    return Counts(
        python, [Count("put", "leader", 10, {"turn": turn, "send": 50}, {"len": built_in})]
    )


@pytest.mark.long(3, core=True)
@pytest.mark.process
def test_no_count_has_grown_by_more_than_two_percent(monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "0")
    now = measure()
    assert all(count.functions and count.others for count in now.counts)
    if grown := list(growth(msgspec.json.decode(STORED.read_bytes(), type=Counts), now)):
        advice = f"Remove these calls, or store the new counts: {COMMAND}"
        pytest.fail("\n".join([*grown, advice]), pytrace=False)


def test_growth_above_the_limit_names_the_functions_that_grew():
    assert not list(growth(counts(), counts(turn=52)))
    assert list(growth(counts(), counts(turn=53))) == [
        "put, leader: calls of functions grew from 10 to 10.3",
        "  +0.3 turn",
    ]


def test_built_ins_are_compared_only_within_one_version_of_python():
    assert "  +1 len" in growth(counts(), counts(built_in=110))
    assert not list(growth(counts(), counts("cpython-315", built_in=110)))
    assert "  +1 turn" in growth(counts(), counts("cpython-315", turn=60))
