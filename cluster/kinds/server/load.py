"""Where the knob `load` writes to on a real server."""

from __future__ import annotations

from cluster.kinds.server.clients.load import ClientTarget
from cluster.kinds.server.clients.program import client_of
from cluster.load.etcd import EtcdTarget
from cluster.load.live import Target
from cluster.local import LocalCluster


def load_target(cluster: LocalCluster) -> Target:
    """Connect to the servers. Raises `CommandError` if the load does not speak their API."""
    if (client := client_of(cluster.run_dir)) is not None:
        return ClientTarget(cluster, client)
    if cluster.spec.kafka:  # its library is an extra
        from cluster.load.kafka import KafkaTarget

        return KafkaTarget(cluster.kafka_bootstrap())
    return EtcdTarget(list(cluster.etcd_endpoints().values()), run_dir=cluster.run_dir)
