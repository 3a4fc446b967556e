"""The workload echo."""

from typing import override

from cluster.testing.chaos.workloads.base import Client
from cluster.testing.chaos.workloads.messages import Request
from cluster.testing.chaos.workloads.simple import Answering


class Echo(Answering):
    """`echo` returns its payload."""

    model = "echo"
    requests = "`echo {echo}` → `{echo}`"
    promise = "Each request gets its own payload back. With `--bin`, an answer may be missing only in a run with a fault."

    @override
    def _request(self, client: Client) -> Request:
        text = f"ping {next(self._numbers)} from {client.name}"
        return Request({"type": "echo", "echo": text}, text, result="echo")

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`. Every node must answer."""
        silent = [node for node in self.options.nodes if node not in self._answered]
        return f"{','.join(silent)} returned no echo" if silent else ""
