"""The workload g-counter."""

from __future__ import annotations

from cluster.chaos.workloads.base import Client
from cluster.chaos.workloads.messages import whole_number
from cluster.chaos.workloads.simple import Converging


class GCounter(Converging):
    """A counter that only grows."""

    model = "eventual-counter"
    requests = "`add {delta}`, `read` → `{value}`"
    promise = "The final reads return the sum."
    _change = ("add", "delta")
    _read = ("value", whole_number)

    def _argument(self, client: Client) -> int:
        return client.rng.randint(0, 4)
