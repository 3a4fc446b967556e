"""Where the knob `load` writes to on raftdeck's own nodes."""

from __future__ import annotations

from cluster.client.api import Client
from cluster.load.live import OwnTarget, Target
from cluster.load.reads import PATIENT
from cluster.local import LocalCluster


def load_target(cluster: LocalCluster) -> Target:
    """Connect to the replicated map. Raises `CommandError`."""
    return OwnTarget(cluster.client(), lambda: Client(cluster.endpoints(), config=PATIENT))
