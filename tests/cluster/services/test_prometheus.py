"""From frames to Prometheus's text. tests/cluster/services/test_exporter.py has the real processes."""

import json
import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from cluster.common.exits import CommandError
from cluster.emulator.spec import ClusterSpec
from cluster.services.metrics.exporter import page_of
from cluster.services.metrics.families import (
    DEVICE_BUSY,
    HOST_BEHIND,
    STOPPED,
    Point,
    all_points,
    family_of,
    text_of,
)
from node.status.metrics import CATALOGUE, LaneSnapshot, TrafficSnapshot, WalSnapshot
from tests.support.paths import ROOT
from tests.support.tools import need

RULES = ROOT / "cluster/services/metrics/alerts.yml"


def values_in(frame, **labels):
    """Return the value of each metric that has exactly these labels."""
    families = text_string_to_metric_families(text_of(all_points(frame)).decode())
    return {x.name: x.value for family in families for x in family.samples if x.labels == labels}


def changed(part, **fields):
    return replace(part, snapshot=replace(part.snapshot, **fields))


@pytest.fixture
def busy_frame(make_frame, make_node):
    """n1 leads, and the disk of n2 is full."""
    # One sync below 2 µs, two from 512 to 1,023 µs, and one of a minute.
    syncs = (0, 1, *[0] * 8, 2, *[0] * 15, 1)
    lanes = (
        LaneSnapshot("control", 1, 2),
        LaneSnapshot("data", 10, 20),
        LaneSnapshot("admin", 7, 7),
    )
    leader = changed(
        make_node(1, role="leader", leaders_seen=2),
        wal=WalSnapshot(sync_latency_us=syncs, fsync_ns=60_001_500_000),
        traffic=TrafficSnapshot(lanes),
        clock_offset_ns=-1,
    )
    leader = replace(leader, process=replace(leader.process, rss_bytes=1 << 20))
    return make_frame(leader, changed(make_node(2), wal=WalSnapshot(disk_full=True)), make_node(3))


def promtool(*arguments, text=None):
    need("promtool")
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()


def test_values_have_prometheus_units_and_etcd_names(busy_frame):
    found = values_in(busy_frame, node="n1")
    assert found["raftdeck_process_uptime_seconds"] == 1
    assert found["raftdeck_clock_offset_seconds"] == -1e-9
    assert found["etcd_server_is_leader"] == found["etcd_server_has_leader"] == 1
    assert found["etcd_server_proposals_committed_total"] == 20
    assert found["etcd_server_leader_changes_seen_total"] == 2
    assert found["etcd_network_peer_sent_bytes_total"] == 22, "the admin lane has no peers"
    assert values_in(busy_frame, node="n2")["etcd_server_is_leader"] == 0


def test_the_histogram_counts_each_sync_below_its_bound(busy_frame):
    name = "etcd_disk_wal_fsync_duration_seconds"
    for bound, count in {"0.000512": 1, "0.001024": 3, "16.777216": 3, "+Inf": 4}.items():
        assert values_in(busy_frame, node="n1", le=bound)[f"{name}_bucket"] == count
    assert values_in(busy_frame, node="n1")[f"{name}_sum"] == 60.0015


def test_what_is_unknown_is_absent(busy_frame):
    assert "raftdeck_wal_fsync_latency_p99_seconds" not in values_in(busy_frame, node="n3")
    assert "process_resident_memory_bytes" not in values_in(busy_frame, node="n3")
    assert "raftdeck_raft_led_at_seconds" not in values_in(busy_frame, node="n3", group="0")


@pytest.mark.parametrize(
    ("state", "age_ms", "why"),
    [("killed", 5, "killed"), ("frozen", 5, "frozen"), ("running", 2_500, "silent")],
)
def test_a_leader_that_does_not_answer_does_not_look_healthy(
    make_frame, make_node, state, age_ms, why
):
    frame = make_frame(make_node(1, state, "leader", age_ms=age_ms), make_node(2), make_node(3))
    assert values_in(frame, node="n1") == {"raftdeck_node_up": 0, "raftdeck_node_starts_total": 1}
    assert values_in(frame, node="n1", group="0") == {"raftdeck_node_healthy": 0}
    assert values_in(frame, group="0")["raftdeck_group_has_leader"] == 0
    status, _, text = page_of(frame, "/metrics/n1", "host:1")
    assert (status, text) == (503, f"n1 is {why}\n".encode())


def test_a_node_with_a_full_disk_is_up_but_not_healthy(busy_frame):
    assert values_in(busy_frame, node="n2")["raftdeck_node_up"] == 1
    assert values_in(busy_frame, node="n2", group="0")["raftdeck_node_healthy"] == 0
    assert values_in(busy_frame, node="n2", group="0", reason="disk full")
    assert values_in(busy_frame, group="0")["raftdeck_group_healthy_voters"] == 2


def test_with_several_groups_no_node_is_the_leader_in_the_sense_of_etcd(busy_frame):
    found = values_in(replace(busy_frame, groups=2), node="n1")
    assert not [name for name in found if name.startswith(("etcd_server", "etcd_debugging"))]
    assert "etcd_disk_wal_fsync_duration_seconds_count" in found


def test_each_node_is_a_target_and_no_metric_comes_from_two_jobs(busy_frame):
    names = {}
    for target in json.loads(page_of(busy_frame, "/targets", "tunnel:7")[2]):
        assert target["targets"] == ["tunnel:7"]
        labels = target["labels"]
        text = page_of(busy_frame, labels["__metrics_path__"], "")[2].decode()
        names[labels["job"], labels["instance"]] = set(re.findall(r"^\w+", text, re.M))
    assert list(names) == [("raftdeck", "deck"), *(("etcd-deck", f"n{n}") for n in (1, 2, 3))]
    assert "etcd_server_has_leader" in names["etcd-deck", "n1"]
    assert not names["etcd-deck", "n1"] & names["raftdeck", "deck"]
    assert page_of(busy_frame, "/metrics/n4", "")[0] == 404


def test_rules_and_docs_name_only_metrics_that_exist(busy_frame):
    exported = {point.family.name + point.suffix for point in all_points(busy_frame)}
    exported |= {point.family.name for point in all_points(busy_frame)}
    exported |= {family_of(spec).name for spec in CATALOGUE}
    exported |= {x.name for x in (STOPPED, DEVICE_BUSY, HOST_BEHIND)}  # need logs, or hardware
    page = (ROOT / "docs/how-to/metrics.md").read_text(encoding="utf-8")
    assert set(re.findall(r"raftdeck_\w+", RULES.read_text() + page)) <= exported
    of_etcd = {point.family.name for point in all_points(busy_frame)} - {
        n for n in exported if n.startswith("raftdeck_")
    }
    assert [name for name in of_etcd if f"`{name}`" not in page] == []


def test_promtool_accepts_every_name(busy_frame):
    declared = [Point(family_of(spec), {"node": "n9"}, 1) for spec in CATALOGUE]
    promtool("check", "metrics", text=text_of([*all_points(busy_frame), *declared]))


@pytest.mark.long(1, core=True)
def test_promtool_accepts_the_rules_and_each_one_fires_in_its_case():
    promtool("check", "rules", str(RULES))
    cases = Path(__file__).with_name("alert_cases.yml")
    promtool("test", "rules", str(cases))
    assert all(name in cases.read_text() for name in re.findall(r"alert: (\w+)", RULES.read_text()))


def test_the_exporter_listens_on_loopback_unless_a_host_is_given(tmp_path):
    for given, address in (("9464", ("127.0.0.1", 9464)), ("0.0.0.0:0", ("0.0.0.0", 0))):
        assert ClusterSpec(name="a", data_dir=tmp_path, metrics=given).metrics_address == address
    for wrong in ("yes", ":80", "65536", "a:b:1"):
        with pytest.raises(CommandError, match="metrics: "):
            ClusterSpec(name="a", data_dir=tmp_path, metrics=wrong)
