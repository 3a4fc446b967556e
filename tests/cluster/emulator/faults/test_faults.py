"""Faults on a real cluster: each strikes, ends by itself, and gets along with the others."""

import contextlib
import os
import re
import secrets
import signal

import psutil
import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.types import ClientError
from cluster.common.exits import CommandError
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.kind.declared import DECLARED
from dashboard.presenter.pages.links import link_cell
from tests.support.dlog import SMALL
from tests.support.steps import fault_parts

pytestmark = pytest.mark.process

WAIT_S = 60
OWN_LINES = {
    "disk-full": "disk full leader",
    "churn": "node churn all",
}
TIMED = [x for x in ACTIONS if "for_ms" in x.options and x.group != "client" and x.name != DECLARED]
"""The others need a client of an API, or a recipe: see test_client_faults.py and test_declared_faults.py."""


@pytest.mark.long(3)
def test_a_cut_is_shown_survives_a_restart_and_holds_for_a_new_node(raftdeck):
    with raftdeck.cluster(3) as cluster:
        (lonely,) = cluster.net.isolate("follower", seconds=600).nodes
        cluster.node.restart(lonely)
        cluster.add_nodes()
        cluster.node.lead(4)
        frame = cluster.frame()
        assert link_cell(frame, 4, lonely)[0] == link_cell(frame, lonely, 4)[0] == "CUT"
        assert {link.heard_ago_ns for link in frame.node(lonely).snapshot.links} == {-1}
        with pytest.raises(CommandError, match="affects no link"):
            cluster.net.partition("all")
        with pytest.raises(TypeError, match=r"'bye'; the method is .*seconds=.*by="):
            cluster.net.delay("all", bye=1)


@pytest.mark.long(10, core=["net-jam", "net-bandwidth", "net-hold"])
@pytest.mark.parametrize("action", TIMED, ids=lambda action: action.name)
def test_a_fault_strikes_and_ends_by_itself(raftdeck, action):
    line = OWN_LINES.get(action.name, action.example.partition(" --seed")[0])
    _, selector, options = fault_parts(line)
    with raftdeck.cluster(5 if action.word == "ring" else 3, workload="register") as cluster:
        if action.word == "snapshot":
            cluster.node.burst("all", seconds=WAIT_S)
            cluster.wait_for(lambda f: all(n.snapshot.snapshots_taken for n in f.nodes), WAIT_S)
            cluster.node.heal("all")
        needs_bulk = action.word in ("full", "memory", "descriptors")
        cluster.act(action.name, selector, **{**options, "for_ms": 4_000 if needs_bulk else 1_500})
        if needs_bulk:
            cluster.node.burst("all", seconds=3)
        cluster.wait_for(lambda f: not f.faults and len(f.healthy()) == len(f.nodes), WAIT_S)
        assert [one.strikes > 0 for one in cluster.faults() if one.action == action.name] == [True]


@pytest.mark.long(3)
def test_the_end_of_a_fault_does_not_undo_a_later_one(raftdeck):
    with raftdeck.cluster(3) as cluster:
        cluster.node.throttle(1, seconds=2)
        cluster.node.pause(1)
        cluster.node.kill(2, seconds=2)
        cluster.file.wipe(2, seconds=600)
        frame = cluster.wait_for(lambda frame: len(frame.faults) == 2, WAIT_S)
        assert [part.process.state.value for part in frame.nodes] == [
            "frozen",
            "crashed",
            "running",
        ]
        with pytest.raises(CommandError, match="first: raftdeck file heal n2"):
            cluster.node.start(2)
        cluster.node.heal("all")
        cluster.wait_for("healthy=all", WAIT_S)


@pytest.mark.long(3)
def test_node_lead_asks_again_if_the_node_needs_longer_than_one_transfer(home):
    # A transfer ends after 2 s, also on a busy machine. The command waits for 6 s.
    spec = ClusterSpec("lead", home / "data", 3, election_ms_min=1_500, election_ms_max=2_000)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"old", WAIT_S)
        late = cluster.wait_ready(WAIT_S).leader() % 3 + 1
        cluster.disk.stall(late, seconds=3.5)
        client.put(b"key", b"new", WAIT_S)
        assert cluster.node.lead(late).notes == (f"n{late} leads now",)


@pytest.mark.long(3)
def test_a_node_without_a_descriptor_for_its_next_segment_says_so_and_loses_nothing(home):
    spec = ClusterSpec("descriptors", home / "data", 1, wal=SMALL)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"first", b"", WAIT_S)
        cluster.node.descriptors(1, seconds=10 * WAIT_S)
        acknowledged = []
        while cluster.frame().node(1).process.state.alive:
            with contextlib.suppress(ClientError):
                client.put(key := secrets.token_bytes(8), bytes(20_000), 2)
                acknowledged.append(key)
        said = cluster.frame().node(1).process.last_log
        assert re.search("Too many open files.* check the limit of open files", str(said))
        cluster.node.heal("all")
        assert all(client.get(key, WAIT_S).item for key in (b"first", *acknowledged))


@pytest.mark.long(1)
def test_overlapping_limits_end(home):
    with LocalCluster.launch(ClusterSpec("limits", home / "data", 1)) as cluster:
        process = psutil.Process(cluster.wait_ready(WAIT_S).node(1).process.pid)
        usual = process.rlimit(psutil.RLIMIT_NOFILE)
        cluster.node.descriptors(1, seconds=1)
        cluster.node.descriptors([1], seconds=2)
        cluster.wait_for(lambda frame: not frame.faults, WAIT_S)
        assert process.rlimit(psutil.RLIMIT_NOFILE) == usual


@pytest.mark.long(3)
@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL])
def test_damaged_files_return_although_the_supervisor_ends(home, end):
    spec = ClusterSpec("files", home / "data", 1)
    with LocalCluster.launch(spec) as cluster:
        with cluster.client() as client:
            client.put(b"key", b"value", WAIT_S)
        cluster.file.wipe("all", seconds=600)
        os.kill(cluster.supervisor_pid, end)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        assert client.get(b"key", WAIT_S).item is not None
    assert not (spec.data_dir / "intact").exists()
