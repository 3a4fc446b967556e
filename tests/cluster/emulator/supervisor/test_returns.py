"""Real nodes return, and the events, `status`, a scenario and its report tell the same figures."""

import json
import time
from types import SimpleNamespace

import pytest

from cluster.client.api import Client
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.catch_up import CAUGHT_UP, outcome_text
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.catch_up import CatchUpWatch
from node.status import catch_up
from node.status.metrics import NodeSnapshot
from tests.support.commands import call_raftdeck
from tests.support.waiting import wait_until
from wal.policy import SyncPolicy

WAIT_S = 90
SCENARIO = """
title = "A follower returns."
seconds = 2
cluster = { nodes = 3 }
step = [
    { at = 0.1, do = "node kill n3", name = "away", expect = "writes" },
    { at = 1, do = "node start away", expect = "caught up away by entries within 60s" },
]
"""


def test_a_return_counts_from_the_spawn_or_the_end_of_a_fault_and_is_told_once():
    watch = CatchUpWatch(events := EventLog(), {1}, None)
    phases = (catch_up.ReturnPhase(catch_up.FETCHING_ENTRIES, 10**9, 500, 5),)

    def report(node, number, began_s, thawed_s=0):
        own = catch_up.ReturnSnapshot(number, int(began_s * 1e9), phases)
        watch.take(NodeSnapshot(node, 1, 4711, 0, return_report=own), 0, thawed_s * 10**9)

    for node in (1, 2):  # the first is born with the cluster
        watch.forget(SimpleNamespace(node=node, alive=True, spawned_ns=10 * 10**9))
        report(node, 1, 10.2)
        report(node, 1, 10.2)
    watch.healed({2}, 20 * 10**9)
    report(2, 2, 20.5)
    report(2, 3, 22)
    report(2, 4, 30.3, thawed_s=30)
    report(2, 5, 32, thawed_s=30)
    assert [x.text for x in events.since(0)] == [
        f"n2 caught up in {s} s" for s in (1.2, 1.5, 1.0, 1.3, 1.0)
    ]


def way_of(cluster, node, phase=""):
    def is_there(frame):
        return (way := frame.node(node).way_back) is not None and way.phase == phase

    return cluster.wait_for(is_there, WAIT_S).node(node).way_back


def told(cluster, node):
    return [
        f"{x.text}: {x.effect}" for x in cluster.events(0) if (x.kind, x.node) == (CAUGHT_UP, node)
    ]


@pytest.mark.process
@pytest.mark.long(10, core=True)
def test_a_return_waits_for_a_leader_dies_with_its_process_and_a_new_member_gets_a_snapshot(
    tmp_path,
):
    wal = SyncPolicy(segment_bytes=1 << 18, fill_step_bytes=1 << 16)
    with LocalCluster.launch(ClusterSpec("back", tmp_path / "data", groups=2, wal=wal)) as cluster:
        cluster.wait_ready(WAIT_S)
        with Client(cluster.endpoints(), WAIT_S) as client:

            def is_compacted():
                for key in range(8):
                    client.put(b"%d" % key, bytes(30_000))
                return all(
                    x.figure("start") and x.figure("start", 1) for x in cluster.frame().nodes
                )

            assert wait_until(is_compacted, WAIT_S)
        cluster.act("kill", "all")
        earlier = len(told(cluster, 3))
        cluster.act("start", "n3")
        way_of(cluster, 3, catch_up.WAITING)
        cluster.act("kill", "n3")
        assert cluster.frame().node(3).way_back is None

        asked_s = time.monotonic()
        cluster.act("start", "n3")
        started_s = time.monotonic()
        way_of(cluster, 3, catch_up.WAITING)
        alone_s = time.monotonic() - started_s
        cluster.act("start", "n1,n2")
        way = way_of(cluster, 3)
        assert f"n3 {outcome_text(way)}" in told(cluster, 3)[earlier:]
        assert alone_s <= way.seconds <= time.monotonic() - asked_s
        assert way.spent(catch_up.READING_SNAPSHOT).bytes >= 8 * 30_000
        assert way.spent(catch_up.READING_WAL).bytes

        cluster.wait_ready(WAIT_S)
        cluster.tune(nodes=4)
        assert wait_until(lambda: told(cluster, 4), WAIT_S)
        assert "snapshots of" in told(cluster, 4)[0]


@pytest.mark.process
@pytest.mark.long(10)
def test_a_scenario_expects_a_return_and_its_report_has_the_phases(tmp_path):
    (path := tmp_path / "back.toml").write_text(SCENARIO)
    print(call_raftdeck("test", str(path), "--out", str(tmp_path / "runs")))
    (results,) = tmp_path.rglob("results.json")
    document = json.loads(results.read_text())
    assert document["verdict"] == "pass"
    assert any(line.startswith("n3 caught up in") for line in document["statement"])
    assert any(way["node"] == 3 and way["entries"] for way in document["returns"])
    assert "fetching entries" in results.with_name("report.html").read_text()
