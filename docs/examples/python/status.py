"""Wait for a condition of your own, and look at a node and at the events."""

from pathlib import Path

from raftdeck import ClusterSpec, LocalCluster

with LocalCluster.launch(ClusterSpec("status", Path("status-data"))) as cluster:
    cluster.wait_ready()
    cluster.node.kill(3)
    frame = cluster.wait_for(lambda frame: frame.leader() in (1, 2))
    print(frame.node(3).process.state.value)  # killed
    print([event.node for event in cluster.events() if event.kind == "killed"][-1])  # 3
