"""Write to a cluster whose only node is dead."""

from pathlib import Path

from raftdeck import ClientError, ClusterSpec, DefiniteError, LocalCluster

with LocalCluster.launch(ClusterSpec("errors", Path("errors-data"), nodes=1)) as cluster:
    cluster.wait_ready()
    cluster.node.kill("all")
    with cluster.client() as client:
        try:
            client.put(b"order/1", b"pizza", timeout=0.1)
        except ClientError as error:
            print("safe to repeat:", isinstance(error, DefiniteError))  # safe to repeat: True
