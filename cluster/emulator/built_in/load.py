"""Where the knob `load` writes to on raftdeck's own nodes."""

from dataclasses import replace

from cluster.client.api import SLOW_TIMEOUT_S, Client
from cluster.client.types import ClientConfig
from cluster.common.files.network import read_machines
from cluster.emulator.load.live import OwnTarget, Target
from cluster.emulator.local import LocalCluster
from node.wire.client import UNMETERED


def load_target(cluster: LocalCluster) -> Target:
    """Return the cluster's key-value store as the target of the load. Raises `CommandError`."""

    def open_auditor() -> Client | None:
        """Return a client that reads the keys back and bypasses the emulated NICs; None if no hardware is emulated."""
        if not read_machines(cluster.run_dir):
            return None
        # Each reply waits for a round trip to the quorum, so ask for all 1,024 keys at once: 32 × 32.
        config = ClientConfig(request_operations=1, request_queries=32, requests_in_flight=32)
        return Client(replace(cluster.endpoints(), region=UNMETERED), SLOW_TIMEOUT_S, config=config)

    def connect(region: str, config: ClientConfig) -> Client:
        """Open a client for the load's writers in one region."""
        return Client(replace(cluster.endpoints(), region=region), config=config)

    return OwnTarget(cluster.client(), open_auditor=open_auditor, connect=connect)
