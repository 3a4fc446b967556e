"""Where the knob `load` writes to on a real server."""

from cluster.emulator.load.etcd import EtcdTarget
from cluster.emulator.load.live import Target
from cluster.emulator.local import LocalCluster
from cluster.kinds.server.clients.program import client_of


def load_target(cluster: LocalCluster) -> Target:
    """Connect to the servers. Raises `CommandError` if the load does not speak their API."""
    if (client := client_of(cluster.run_dir)) is not None:
        # A user's client knows only the requests of the test workloads.
        from cluster.testing.kinds.server.clients.load import ClientTarget

        return ClientTarget(cluster, client)
    if cluster.spec.kafka:  # its library is an extra
        from cluster.emulator.load.kafka import KafkaTarget

        return KafkaTarget(cluster.kafka_bootstrap())
    return EtcdTarget(list(cluster.etcd_endpoints().values()), run_dir=cluster.run_dir)
