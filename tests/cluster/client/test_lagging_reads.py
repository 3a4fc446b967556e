"""Reads from a node that gets no entries."""

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.common.exits import Exit
from dashboard.cli.main import main

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


def test_a_read_that_times_out_exits_with_6_and_blocks_no_local_read(home, capfd):
    with LocalCluster.launch(ClusterSpec("lag", home / "d")) as cluster, cluster.client() as client:
        client.put(b"k", b"old", 60)
        cluster.wait_for("caughtup=all", 60)
        (node,) = cluster.net.cut("follower", messages="Append", seconds=600).nodes
        client.put(b"new", b"value", 60)
        get = ["kv", "get", "new", "--cluster", "lag", "--node", f"n{node}", "--timeout"]
        assert main([*get, "0.5", "--mode", "follower"]) == Exit.NO_QUORUM
        assert main([*get, "60"]) == Exit.FAILED
        assert "is absent" in capfd.readouterr().err
