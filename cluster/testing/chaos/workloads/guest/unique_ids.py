"""The workload unique-ids."""

from typing import override

from cluster.testing.chaos.workloads.base import Client
from cluster.testing.chaos.workloads.messages import Request
from cluster.testing.chaos.workloads.simple import Answering


class UniqueIds(Answering):
    """`generate` returns any JSON value that was never returned before."""

    model = "unique-ids"
    requests = "`generate` → `{id}`"
    promise = "No id is given twice."
    _final_requests = 10
    """A counter that starts again may first repeat ids whose replies were lost."""

    @override
    def _request(self, client: Client) -> Request:
        return Request({"type": "generate"}, result="id")

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`. One node is enough, since it may be the leader of the others."""
        return "" if self._answered else "no node returned an id"
