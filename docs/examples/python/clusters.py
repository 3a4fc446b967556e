"""Start three nodes. The end of the block stops them, and a second run continues with their data."""

from pathlib import Path

from raftdeck import ClusterSpec, LocalCluster

with LocalCluster.launch(ClusterSpec("shop", Path("shop-data"), nodes=3)) as cluster:
    frame = cluster.wait_ready()
    print(frame.voters())  # (1, 2, 3)
    print(cluster.tune(sync="naive").sync)  # naive
