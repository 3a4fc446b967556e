"""The workload broadcast."""

from typing import override

from cluster.testing.chaos.workloads.base import Client, Exchange, SetUpError
from cluster.testing.chaos.workloads.guest.g_set import GSet
from cluster.testing.chaos.workloads.messages import Request, array, outcome_of
from cluster.testing.chaos.workloads.options import neighbours


class Broadcast(GSet):
    """Every message must reach every node. The nodes are told a topology, which they may ignore."""

    requests = "`topology {topology}`, `broadcast {message}`, `read` → `{messages}`"
    promise = "No acknowledged message is lost."
    _change = ("broadcast", "message")
    _read = ("messages", array)

    @override
    def set_up(self, client: Client) -> Exchange:
        """See `Workload.set_up`."""
        topology = neighbours(self.options.topology, self.options.nodes)
        request = Request({"type": "topology", "topology": topology})
        error = outcome_of(request, (yield from self._call(client, request))).error
        if error is not None:
            raise SetUpError(f"{client.node} must answer `topology` with `topology_ok`: {error}")
