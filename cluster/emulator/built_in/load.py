"""Where the knob `load` writes to on raftdeck's own nodes."""

from dataclasses import replace

from cluster.client.api import SLOW_TIMEOUT_S, Client
from cluster.client.types import ClientConfig
from cluster.common.files.network import read_machines
from cluster.emulator.load.live import OwnTarget, Target
from cluster.emulator.local import LocalCluster
from node.wire.client import UNMETERED


def load_target(cluster: LocalCluster) -> Target:
    """Connect to the replicated map. Raises `CommandError`."""

    def open_auditor() -> Client | None:
        """Return a client that checks the writes without using emulated bandwidth; None without emulated machines."""
        if not read_machines(cluster.run_dir):
            return None
        # Each reply waits for a round trip to the quorum, so all keys are asked for at once.
        config = ClientConfig(request_operations=1, request_queries=32, requests_in_flight=32)
        return Client(replace(cluster.endpoints(), region=UNMETERED), SLOW_TIMEOUT_S, config=config)

    def connect(region: str, config: ClientConfig) -> Client:
        return Client(replace(cluster.endpoints(), region=region), config=config)

    return OwnTarget(cluster.client(), open_auditor=open_auditor, connect=connect)
