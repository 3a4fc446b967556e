"""Hardware as settings: presets, files, changes, places and timers."""

import json
from dataclasses import replace
from random import Random

import pytest

from cluster.client.api import timeout_for
from cluster.client.connections import Endpoints
from cluster.common.exits import UsageError
from cluster.common.files.network import write_network
from cluster.emulator.knobs.hardware import fitted_spec, hardware_of, unfitted_spec, with_hardware
from cluster.emulator.knobs.nodes import changed, changes_to
from cluster.emulator.knobs.placement import pinned, places_of_new, seated
from cluster.emulator.knobs.presets import PRESETS, texts_in
from cluster.emulator.knobs.table import read_changes
from cluster.emulator.knobs.timers import fitting_timers, timer_warning, timers_of
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.status.knobs import Knobs
from cluster.services.backup.restore import new_cluster
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.chaos.scenario.files import as_toml, load
from dashboard.cli.everyday.up import chosen_spec
from node.hardware.notation import SETTINGS, read_hardware
from wal import SyncPolicy

FILE = """
preset = "global"
regions = "us:2,eu:1"
[region.eu]
nic = "1MB/s"
[node.n2]
disk = "10ms"
region = "eu"
"""


def turned(knobs, **changes):
    return changed(knobs, read_changes(changes), SyncPolicy())


def test_a_change_for_one_node_keeps_the_others_and_can_be_turned_back():
    one = turned(Knobs(), disk="n1=1MB/s")
    two = turned(one, disk="n2=2MB/s")
    assert [hardware_of(two).disk(node).bytes_per_s for node in (1, 2, 3)] == [10**6, 2 * 10**6, 0]
    assert turned(two, disk="5ms").disk == "5ms"
    states = Knobs(), one, two, turned(two, hardware="global", client_region="eu")
    for wanted in (*states, *(turned(x, election_ms_min=700) for x in states)):
        for now in states:
            assert turned(now, **changes_to(wanted, now)) == wanted


def test_what_names_a_region_goes_with_it():
    knobs = turned(Knobs(), regions="us,eu", nic="1MB/s;region:eu=2MB/s", round_trips="9ms,us:eu=5ms", client_region="eu")  # fmt: skip
    moved = turned(knobs, regions="us,asia")
    assert (moved.nic, moved.round_trips, moved.client_region) == ("1MB/s", "9ms", "")
    assert turned(knobs, regions="none", nic="none") == Knobs()
    apart = turned(Knobs(), regions="us", client_region="moon", round_trips="us:moon=1s")
    assert not turned(apart, client_region="us").round_trips


def test_default_timers_follow_the_hardware_and_chosen_ones_get_a_warning(tmp_path):
    far = turned(Knobs(), hardware="global")
    assert (far.hardware, far.election_ms_min) == ("global", 700)
    chosen = turned(turned(Knobs(), election_ms_min=200), hardware="global")
    assert "200 ms is too short" in timer_warning(timers_of(chosen), hardware_of(chosen))
    for hardware in (read_hardware(**texts_in(name)) for name in PRESETS):
        assert not timer_warning(fitting_timers(hardware), hardware)
    spec = ClusterSpec("far", tmp_path, **texts_in("global"))
    assert timers_of(fitted_spec(spec, None)) == timers_of(far)
    assert unfitted_spec(fitted_spec(spec, None)) == spec
    assert fitted_spec(replace(spec, election_ms_min=200), None).election_ms_min == 200
    assert timers_of(fitted_spec(replace(spec, heartbeat_ms=40), None)) == (40, 700, 1_400)
    given = {"data": tmp_path, "hardware": "global", "election_ms_min": 150}
    assert fitted_spec(chosen_spec(given), None).election_ms_min == 150


def test_the_default_timeout_of_a_client_allows_for_distance(tmp_path):
    endpoints = Endpoints(bytes(16), {1: ""}, run_dir=tmp_path)
    assert timeout_for(endpoints) == 5
    write_network(tmp_path, {"regions": "us,eu", "round_trips": "2s"})
    assert timeout_for(endpoints) == 21


def test_a_cluster_without_hardware_stores_empty_texts(tmp_path):
    spec = fitted_spec(ClusterSpec("plain", tmp_path, disk="none"), None)
    assert {json.loads(spec.to_json())[name] for name in SETTINGS} == {""}


def test_the_regions_count_the_nodes_of_a_new_cluster(tmp_path):
    assert with_hardware({"regions": "us:2,eu:2,asia:1"})["nodes"] == 5
    for texts, problem in (({"regions": "us:2,eu:2"}, "counts 4 nodes"), ({"disk": "n4=1ms"}, "no node n4")):  # fmt: skip
        with pytest.raises(UsageError, match=problem):
            fitted_spec(ClusterSpec("three", tmp_path, **texts), None)


def test_no_member_moves_when_others_join_and_leave():
    rng, text = Random(1), "us:2,eu:2,asia:1"
    places = {node: read_hardware(regions=text).region(node) for node in range(1, 6)}
    for new in range(6, 60):
        if len(places) > 2 and rng.random() < 0.5:
            del places[rng.choice(list(places))]
        else:
            places |= places_of_new(read_hardware(regions=text), [new], list(places), [])
        text = pinned(text, places)
        assert {node: read_hardware(regions=text).region(node) for node in places} == places
        assert seated(text, list(places)) == text


def test_a_restored_cluster_has_the_same_machines_or_the_same_regions(tmp_path):
    old = ClusterSpec("old", tmp_path, 5, members=(1, 3, 4, 5, 9), regions="us:2,eu:2,asia:1;n9=us", disk="1ms;n9=9ms;n2=2ms")  # fmt: skip
    same, small = (new_cluster(old, "new", tmp_path, nodes) for nodes in (5, 3))
    assert same.hardware.by_region(range(1, 6)) == {"us": (1, 5), "eu": (2, 3), "asia": (4,)}
    assert (same.disk, small.disk) == ("1ms;n5=9ms", "1ms")
    assert len(fitted_spec(small, small).hardware.by_region((1, 2, 3))) == 3


def test_a_scenario_finds_its_file_and_stores_the_figures(tmp_path):
    (tmp_path / "machines.toml").write_text(FILE)
    (path := tmp_path / "far.toml").write_text('title = "far"\ncluster.hardware = "machines.toml"')
    path.write_text(as_toml(load(path)))
    (tmp_path / "machines.toml").unlink()
    spec = plan_test(TestRequest(scenario=path)).spec(1, tmp_path)
    assert spec.hardware.by_region(spec.node_ids) == {"us": (1,), "eu": (2, 3)}
    assert (spec.hardware.card(2).in_bytes_per_s, spec.hardware.disk(2).sync_ns) == (10**6, 10**7)
    slow = plan_test(TestRequest(scenario=path, overrides=Overrides(hardware="slow"))).scenario
    assert (slow.cluster.disk, slow.cluster.regions) == (PRESETS["slow"]["disk"], spec.regions)


def test_a_scenario_is_refused_without_its_regions_and_allows_for_their_distance():
    with pytest.raises(UsageError, match="region-loss needs nodes in eu"):
        plan_test(TestRequest(scenario="region-loss", overrides=Overrides(regions="us,asia")))
    assert (load("region-loss").answer_s, load("random").answer_s) == (0.385, 0)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('disks = "1ms"', "unknown key 'disks'"),
        ("nic = 2", "expected a text"),
        ('region = "eu"', "expected tables"),
        ('[node.three]\ndisk = "1ms"', "not a node"),
        ('[node.n1]\nnic = "2Mb"', "no clear unit"),
    ],
)
def test_a_mistake_in_a_file_names_the_file(tmp_path, text, problem):
    (tmp_path / "m.toml").write_text(text)
    with pytest.raises(UsageError, match=f"m.toml: .*{problem}"):
        texts_in("m.toml", tmp_path)


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_hardware_survives_heal_new_members_and_a_new_start(tmp_path):
    def machines(cluster):
        frame = cluster.wait_for("healthy=all", 60)
        assert all(part.snapshot.hardware.disk for part in frame.nodes)
        return frame.knobs.disk, frame.hardware.by_region(part.node for part in frame.nodes)

    spec = ClusterSpec("machines", tmp_path / "data", regions="us:2,eu:1", round_trips="4ms")
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        cluster.tune(disk="1ms;minority=2ms")
        with pytest.raises(UsageError, match="no node n9"):
            cluster.tune(nic="n9=1MB/s")
        with pytest.raises(UsageError, match="counts 4 nodes"):
            cluster.tune(regions="us:2,eu:2")
        with pytest.raises(UsageError, match="no region 'asia'"):
            cluster.node.kill("region:asia")
        assert cluster.node.kill("region:eu").nodes == (3,)
        cluster.node.replace("region:eu")
        cluster.net.partition("region:eu")
        cluster.node.heal("all")
        assert (before := machines(cluster)) == ("1ms;n3=2ms", {"us": (1, 2), "eu": (4,)})
    with LocalCluster.launch(load_spec(spec.data_dir)) as cluster:
        assert machines(cluster) == before
        cluster.tune(nodes=2)
        assert list(machines(cluster)[1]) == ["us", "eu"]
