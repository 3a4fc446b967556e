"""Where the knob `load` writes to on a real server."""

from __future__ import annotations

from cluster.load.etcd import EtcdTarget
from cluster.load.live import Target
from cluster.local import LocalCluster


def load_target(cluster: LocalCluster) -> Target:
    """Connect to the servers. Raises `CommandError` if the load does not speak their API."""
    return EtcdTarget(list(cluster.etcd_endpoints().values()))
