"""Send a record, and read it in a group. The group commits, so each run reads only its new record."""

from contextlib import suppress
from pathlib import Path

from raftdeck import Admin, ClusterSpec, GroupConsumer, LocalCluster, LogExistsError, Producer

with LocalCluster.launch(ClusterSpec("logs", Path("logs-data"), nodes=1)) as cluster:
    cluster.wait_ready()
    endpoints = cluster.endpoints()
    with Admin(endpoints) as admin, suppress(LogExistsError):
        admin.create("orders", partitions=2)
    with Producer(endpoints, "orders") as producer:
        producer.send(b"pizza", key=b"table-4")
    with GroupConsumer(endpoints, "orders", "kitchen", follow=False) as consumer:
        while not consumer.has_ended:
            for entry in consumer.poll():
                print(entry.key, entry.value)  # b'table-4' b'pizza'
            consumer.commit()
