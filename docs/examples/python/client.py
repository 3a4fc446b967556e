"""Write a key, change two keys atomically, and read a range."""

from pathlib import Path

from raftdeck import ClusterSpec, LocalCluster, OutcomeCode, Range, cas, prefix_end, put

spec = ClusterSpec("keys", Path("keys-data"), nodes=1)
with LocalCluster.launch(spec) as cluster, cluster.client() as client:
    cluster.wait_ready()
    client.put(b"stock/pizza", b"5")
    sale = [cas(b"stock/pizza", b"5", b"4"), put(b"order/1", b"pizza")]
    print(OutcomeCode(client.batch(sale).code).name)  # OK
    print(OutcomeCode(client.batch(sale).code).name)  # BATCH_ABORTED
    print(client.get(b"order/1", node=1).item is not None)  # True
    for item in client.scan(Range(b"stock/", prefix_end(b"stock/"))):
        print(item.key, item.value)  # b'stock/pizza' b'4'
