"""The workload cas."""

from random import Random
from typing import override

from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.built_in.register import Register
from cluster.testing.chaos.workloads.requests import Batch, Get
from cluster.testing.chaos.workloads.store import ask
from node.kv.commands import cas


class CompareAndSet(Register):
    """Registers that change only if they still have the value that a client has read."""

    model = "cas"
    requests = "compare-and-set and reads of single keys"
    promise = f"{Register.promise} A compare-and-set is refused only if the key has another value."

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Read a register, and replace that value."""
        which, number = self._skewed(rng), next(self._numbers)
        item = (yield Get(self._key(which))).item
        old = None if item is None else item.value
        swap = cas(self._key(which), old, self._value(number))
        pair = (None if old is None else self._name(old), number)
        return (yield from self._write("cas", which, pair, ask(Batch([swap]))))
