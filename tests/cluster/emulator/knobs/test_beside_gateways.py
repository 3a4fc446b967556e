"""Timers and preferred leaders beside a gateway: the real server's are the defaults, and a given one wins."""

import json

import pytest

from cluster.emulator.knobs.nodes import changed
from cluster.emulator.knobs.timers import timers_of, usual_timers
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec, prepare_data_dir
from cluster.emulator.status.knobs import Knobs
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.fixture import Deck
from dashboard.cli.everyday.up import chosen_spec
from dashboard.cli.main import main
from node.hardware.notation import texts_of

OWN, ETCD = (50, 150, 300), (50, 1_000, 2_000)
WAIT_S = 60


@pytest.mark.parametrize(
    ("given", "timers"),
    [({}, ETCD), ({"election_ms_min": 150}, OWN), ({"election_ms_max": 300}, OWN)],
)
def test_a_given_default_timeout_reaches_the_nodes_also_after_the_next_up(tmp_path, given, timers):
    data = tmp_path / "data"
    data.mkdir()
    prepare_data_dir(chosen_spec({"data": data, "etcd": True, **given}))
    for spec in (load_spec(data), chosen_spec({"data": data})):
        assert spec.timers == spec.node_config(1, tmp_path).timers == timers


@pytest.mark.parametrize(
    ("keys", "timers"),
    [("", ETCD), ("election_ms = 150", OWN), ("realistic = false", OWN)],
)
def test_the_timeout_of_a_scenario_wins(tmp_path, keys, timers):
    path = tmp_path / "mine.toml"
    path.write_text(f'title = "Mine"\nworkload.api = "etcd"\n[cluster]\n{keys}', encoding="utf-8")
    assert plan_test(TestRequest(scenario=path)).spec(1, tmp_path).timers == timers


def test_etcds_timeout_follows_only_hardware_that_needs_a_longer_one(tmp_path):
    spec = ClusterSpec("deck", tmp_path, etcd=True)
    knobs, seen = Knobs(**spec.timers._asdict()), []
    for trip in ("80ms", "600ms", "80ms"):
        texts = texts_of(spec) | {"regions": "a:2,b:1", "round_trips": f"a:b={trip}"}
        knobs = changed(knobs, texts, spec.wal, usual_timers(spec))
        seen.append(timers_of(knobs))
    assert seen == [ETCD, (300, 1_800, 3_600), ETCD]


@pytest.mark.process
@pytest.mark.long(30)
def test_the_leader_of_etcd_moves_to_preferred_nodes_and_its_timers_can_be_tuned(home, capfd):
    spec = ClusterSpec(
        "beside", home / "data", etcd=True, etcd_port=0, preferred_leader=2, regions="us:2,eu:1"
    )
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_for(lambda x: x.leader() == 2, WAIT_S)
        cluster.node.lead(1)
        term = cluster.wait_for(lambda x: x.leader() == 1, WAIT_S).node(1).group(0).term
        cluster.wait_for(lambda x: x.leader() == 2 and x.node(2).group(0).term > term, WAIT_S)
        cluster.tune(leader_region="eu")
        cluster.wait_for(lambda x: x.leader() == 3, WAIT_S)
        assert timers_of(cluster.tune(slow=True)) == OWN  # so 3 to 6 s, as without a gateway
        assert timers_of(cluster.tune(slow=False)) == ETCD
        assert cluster.tune(election_ms_min=500).election_ms_max == 1_000
        cluster.wait_for(lambda x: x.knobs.election_ms_min == 500, WAIT_S)
        main(["status", "--cluster", "beside"])
        assert "timers: election timeout 0.5 s" in capfd.readouterr().err


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("given", "relaxed"),
    [
        ({}, []),
        ({"realistic": False, "strict": False}, ["--no-realistic", "--no-strict"]),
        ({"failover_ms": 200}, ["--failover-ms 200"]),
    ],
)
def test_a_result_names_the_options_that_relax_a_gateway(home, given, relaxed):
    deck = Deck(home / "runs")
    with deck.etcd(1, **given):
        pass
    (result,) = deck.results
    document = json.loads((result.directory / "results.json").read_text(encoding="utf-8"))
    assert document.get("relaxed", []) == relaxed
    for text in (str(result), (result.directory / "report.html").read_text(encoding="utf-8")):
        assert (f"relaxed: {', '.join(relaxed)}; " in text) is bool(relaxed)
