"""The workload pn-counter."""

from __future__ import annotations

from cluster.chaos.workloads.base import Client
from cluster.chaos.workloads.guest.g_counter import GCounter


class PnCounter(GCounter):
    """A counter that also shrinks."""

    def _argument(self, client: Client) -> int:
        return client.rng.randint(-5, 4)
