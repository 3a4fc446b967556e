"""The workload g-set."""

from typing import override

from cluster.testing.chaos.workloads.base import Client
from cluster.testing.chaos.workloads.messages import array
from cluster.testing.chaos.workloads.simple import Converging


class GSet(Converging):
    """A set that only grows."""

    model = "eventual-set"
    requests = "`add {element}`, `read` → `{value}`"
    promise = "No acknowledged element is lost."
    _change = ("add", "element")
    _read = ("value", array)

    @override
    def _argument(self, client: Client) -> int:
        return next(self._numbers)
