"""The model of costs, and the simulator that pays them."""

import json
from dataclasses import replace
from itertools import product

import pytest

from cluster.bench.page import as_text
from cluster.bench.scale.model import LoadCase, cost_of, fit
from cluster.bench.scale.run import Hosts, scale, sections
from cluster.common.exits import CommandError
from cluster.testing.sim.world.priced import Price, PricedWorld, Prices
from tests.support.paths import ROOT

LEADER = [300, 2, 1.5, 120, 0.25]
SHAPES = [LoadCase(*x) for x in product((1, 3, 5), (1, 16, 250), (100, 1 << 10, 1 << 20))]
FREE = Price(0, 0, 0)
FAST = Prices(FREE, FREE, FREE, network_bytes_per_s=1e12, one_way_ns=1_000, sync_ns=1_000)


def test_a_fit_finds_the_weights_again():
    assert fit([(x, cost_of(LEADER, x)) for x in SHAPES], range(5)) == pytest.approx(LEADER)


def test_no_weight_is_negative():
    assert min(fit([(x, 10 - 5 / x.batch) for x in SHAPES], range(5))) == 0


@pytest.mark.long(1)
def test_the_errors_come_from_rows_that_were_not_fitted(tmp_path):
    rows = []
    for shape in SHAPES:
        left_out = shape.nodes == 3 or shape.value_bytes == 1 << 10
        ours = {
            "ops_per_s": 1e4, "cpu_leader": cost_of(LEADER, shape) * (1 + left_out), "cpu_follower": 1,
            "cpu_client": 1, "wal_mb_per_s": shape.value_bytes / 100, "messages_per_op": (shape.nodes - 1) / shape.batch,
        }  # fmt: skip
        head = {"nodes": shape.nodes, "batch": shape.batch, "value_bytes": shape.value_bytes}
        rows.append({"section": "matrix", "ours": ours, **head})
    path = tmp_path / "report.json"
    path.write_text(
        json.dumps({"bench": "replication", "rows": rows, "machine": {}, "commit": None})
    )
    report = scale(path, Hosts(network_gbit=1), [3], print)
    leader, (small, *_, large) = report.section("costs")[0], report.section("predicted")
    assert list(leader["weights"].values()) == pytest.approx(LEADER)
    assert (leader["fitted"], leader["checked"], leader["median_error"]) == (
        12,
        15,
        pytest.approx(0.5),
    )
    assert (large["limit"], large["ops_per_s"]) == ("network", pytest.approx(1e9 / 8 / 2 / 2**20))
    assert small["limit"] == "processor"
    assert small["simulated"]["ops_per_s"] == pytest.approx(small["ops_per_s"], rel=0.3)
    assert "predicted, not measured" in as_text(sections(report))


@pytest.mark.long(1)
def test_one_node_has_no_follower_and_a_slow_disk_is_not_simulated():
    path = ROOT / "docs/reference/replication.json"
    rows = scale(path, Hosts(disk_mb_per_s=1), [1], print).section("predicted")
    assert [(x["follower_us"], x["limit"], x["simulated"]) for x in rows] == [(0, "disk", {})] * 4


@pytest.mark.parametrize(
    "text", ["", "[]", '{"bench": "replication", "rows": [], "machine": {}, "commit": ""}']
)
def test_a_useless_report_is_refused_with_the_remedy(tmp_path, text):
    (tmp_path / "report").write_text(text)
    with pytest.raises(CommandError, match="make a report with"):
        scale(tmp_path / "report", Hosts(), [3], print)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("prices", "ops_per_s"),
    [
        (replace(FAST, leading=Price(0, 1e5, 0)), 10_000),
        (replace(FAST, following=Price(0, 2e5, 0)), 5_000),
        (replace(FAST, sending=Price(0, 1e5, 0)), 2_500),
        (replace(FAST, network_bytes_per_s=4 * 1_054 * 4_000), 4_000),
    ],
)
def test_the_slowest_part_sets_the_simulated_speed(prices, ops_per_s):
    speed = PricedWorld(5, prices, batch=10, value_bytes=1_000).measure()
    assert speed.ops_per_s == pytest.approx(ops_per_s, rel=0.15)
    assert not speed.elections
