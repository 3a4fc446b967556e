"""A step that names an impossible region or node is refused before the run."""

import pytest

from cluster.common.exits import UsageError
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import Overrides, TestRequest

SCENARIO = """\
title = "Mine."
seconds = 3
cluster = { nodes = 3, regions = "us:3,asia:0" }
workload = { kind = "register" }
"""


def plan(directory, *steps, **overrides):
    tables = (f'[[step]]\ndo = "{x}"\noptional = {str("?" in x).lower()}\n' for x in steps)
    (path := directory / "mine.toml").write_text(SCENARIO + "".join(tables).replace("?", ""))
    return plan_test(TestRequest(scenario=path, overrides=Overrides(**overrides)))


@pytest.mark.parametrize(
    ("steps", "named"),
    [
        (["node add --region asai"], "step 1.*'asai'.*asia"),
        (["node add --region eu", "tune --regions us,eu"], "step 1.*'eu'"),
        (["tune --regions us,eu", "node add --region asia"], "step 2.*'asia'"),
        (["node add", "node kill region:asai"], "step 2.*'asai'"),
        (["tune --leader-region asai"], "step 1.*'asai'"),
        (["tune --load-regions us,asai"], "step 1.*'asai'"),
        (["tune --disk region:asai=1MB/s"], "step 1.*asai"),
        (["node kill n1,n4"], "step 1.*n4"),
        (["net partition n1 --peer 4"], "step 1.*n4"),
        (["tune --leader-region n4"], "step 1.*n4"),
        (["tune --disk n4=1MB/s"], "step 1.*n4"),
    ],
)
def test_an_unknown_region_or_node_is_refused_with_its_step(tmp_path, steps, named):
    with pytest.raises(UsageError, match=named):
        plan(tmp_path, *steps)


@pytest.mark.parametrize(
    "steps",
    [
        ["node add --region asia", "node kill region:asia", "tune --leader-region n4"],
        ["tune --regions us,eu", "node add --region eu"],
        ["tune --hardware global", "tune --leader-region eu --load-regions all"],
        ["tune --regions us,eu?", "node add --region eu"],
        ["tune --disk leader=1MB/s", "tune --leader-region none"],
        ["node add --region asai?"],
        ["node kill n4?"],
        ["node replace n1", "node kill n4"],
        ["node churn all --for 1s", "node kill n4"],
        ["tune --nodes 4", "node kill n4"],
    ],
)
def test_a_step_that_is_optional_or_can_work_is_accepted(tmp_path, steps):
    assert len(plan(tmp_path, *steps).scenario.step) == len(steps)


def test_the_options_of_a_test_can_provide_a_region_and_a_node(tmp_path):
    plan(tmp_path, "tune --leader-region eu", "node kill n4", regions="us:2,eu:2")
