"""The workload pn-counter."""

from typing import override

from cluster.testing.chaos.workloads.base import Client
from cluster.testing.chaos.workloads.guest.g_counter import GCounter


class PnCounter(GCounter):
    """A counter that also shrinks."""

    @override
    def _argument(self, client: Client) -> int:
        return client.rng.randint(-5, 4)
