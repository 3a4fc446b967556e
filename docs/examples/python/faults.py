"""Cut off the leader, write to its successor, and heal the network."""

from pathlib import Path

from raftdeck import ClusterSpec, LocalCluster

with LocalCluster.launch(ClusterSpec("faults", Path("faults-data"))) as cluster:
    cluster.wait_ready()
    isolated = cluster.net.isolate("leader", seconds=60)
    with cluster.client() as client:
        client.put(b"order/1", b"pizza", timeout=30)
    cluster.end_fault(isolated.fault)
    print(cluster.wait_for("healthy=all").healthy())  # (1, 2, 3)
