"""Carries the requests of a workload to a user's nodes."""

from pathlib import Path
from typing import Any, override

from cluster.external.maelstrom.client import GuestClient
from cluster.external.maelstrom.wire import guest_numbers
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.workloads.base import Client, Delivery, Workload
from cluster.testing.chaos.workloads.messages import MessageWorkload


class GuestTransport(Transport):
    """See `workloads.messages` for its replies."""

    delivery = Delivery(
        restart_note="A kill erases a node's memory; files in $RAFTDECK_NODE_DIR survive it."
    )

    def __init__(self, run_dir: Path, nodes: int) -> None:
        self._numbers = guest_numbers(nodes)
        self._link = GuestClient(run_dir, nodes)

    @override
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """See `Transport`."""
        assert isinstance(workload, MessageWorkload)
        node = self._numbers[client.node]
        try:
            return self._link.call(node, request, name=client.name, timeout_s=workload.timeout_s)
        except TimeoutError:
            return None

    @override
    def close(self) -> None:
        """Disconnect. Open calls end as if they had timed out."""
        self._link.close()

    cancel = close
