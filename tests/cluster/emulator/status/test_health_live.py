"""Health and the lying disk on real processes."""

import json

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.emulator.status.obstacles import Obstacle
from dashboard.cli.main import main
from tests.support.hand import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.long(3, core=True)]
WAIT_S = 60


def test_a_follower_that_gets_no_appends_is_not_healthy_until_they_arrive(home, capsys):
    with LocalCluster.launch(ClusterSpec("cut", home / "data", 3, **PATIENT)) as cluster:
        cluster.wait_for("caughtup=all", WAIT_S)
        with cluster.client() as client:
            (node,) = cluster.net.cut("follower", messages="Append", seconds=10 * WAIT_S).nodes
            client.put(b"key", b"value", WAIT_S)
        cluster.wait_for(lambda frame: frame.obstacle(node) is Obstacle.NO_PROGRESS, WAIT_S)
        assert main(["status", "--wait", "healthy=all", "--timeout", "1", "--json"]) == 6
        assert node not in json.loads(capsys.readouterr().out)["healthy"]
        cluster.net.heal("all")
        cluster.wait_for("healthy=all,caughtup=all", WAIT_S)


def test_a_clean_stop_keeps_what_lying_disks_have_cached(home):
    spec = ClusterSpec("lie", home / "data", 1, power_loss=True)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        client.put(b"key", b"old", WAIT_S)
        cluster.disk.lie("n1", seconds=10 * WAIT_S)
        client.put(b"key", b"new", WAIT_S)
        cluster.wait_for(lambda frame: frame.node(1).snapshot.wal.unsynced_bytes > 0, WAIT_S)
        cluster.node.stop("n1")
        cluster.node.start("n1")
        assert client.get(b"key", WAIT_S).item.value == b"new"
