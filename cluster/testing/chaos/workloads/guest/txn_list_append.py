"""The workload txn-list-append."""

from collections.abc import Hashable
from typing import Any, override

from cluster.testing.chaos.workloads.guest.txn_rw_register import RwRegister
from cluster.testing.chaos.workloads.messages import array
from cluster.testing.check.data_types.cycles import Consistency


class ListAppend(RwRegister):
    """Each step reads a list or appends to it."""

    model = "list-append"
    levels = tuple(Consistency)
    _write = "append"

    @override
    def _check_read(self, value: Any) -> None:
        array(value)

    @override
    def _shown(self, value: Any) -> list[Hashable]:
        return [element for element in array(value) if isinstance(element, int | float)]
