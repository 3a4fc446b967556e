"""The workload register."""

from collections.abc import Collection, Hashable
from random import Random
from typing import ClassVar, override

from cluster.client.types import GetResult
from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.requests import Get, Put
from cluster.testing.chaos.workloads.store import Seen, StoreWorkload, ask, digest


class Register(StoreWorkload):
    """Writes and reads of single keys."""

    model = "register"
    requests = "writes and reads of single keys"
    promise = "No read is stale, and no value is damaged."
    apis: ClassVar[Collection[str]] = ("raftdeck", "etcd")
    _overwrites = True

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Write a new number."""
        which, number = self._skewed(rng), next(self._numbers)
        key, value = self._key(which), self._value(number)
        return (yield from self._write("write", which, number, ask(Put(key, value))))

    @override
    def _look(self, which: int) -> Routine[Seen]:
        found: GetResult = yield Get(self._key(which))
        return None if found.item is None else self._name(found.item.value), found.revision

    def _name(self, value: bytes) -> Hashable:
        """Return the number in a value. A damaged value gets a name that nobody has written."""
        digits = value[:20].strip()
        return (
            int(digits) if digits.isdigit() and value == self._value(int(digits)) else digest(value)
        )
