"""Write under a lock. After the lock is released, its guard fences the former holder."""

from pathlib import Path

from raftdeck import ClusterSpec, LocalCluster, Put, Select, Store, Txn

spec = ClusterSpec("locks", Path("locks-data"), nodes=1)
with LocalCluster.launch(spec) as cluster, cluster.client() as client:
    cluster.wait_ready()
    store = Store(client)
    with store.lock(b"printer") as held:
        print(store.do(Txn([held.guard], [Put(b"pages", b"7")])).succeeded)  # True
    print(store.do(Txn([held.guard], [Put(b"pages", b"8")])).succeeded)  # False
    print(store.do(Select(b"pages")).items[0].value)  # b'7'
