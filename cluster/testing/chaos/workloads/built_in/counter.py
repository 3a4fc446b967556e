"""The workload counter."""

from random import Random
from typing import override

from cluster.client.types import GetResult
from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.requests import Get, Put
from cluster.testing.chaos.workloads.store import Seen, StoreWorkload, ask


class Counter(StoreWorkload):
    """The version of a key counts its puts. So a put that is applied twice shows."""

    model = "counter"
    requests = "puts, and reads of a key's version"
    promise = "No write is applied twice."
    apis = ("raftdeck", "etcd")

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Add 1."""
        which, value = self._skewed(rng), self._value(next(self._numbers))
        return (yield from self._write("add", which, 1, ask(Put(self._key(which), value))))

    @override
    def _look(self, which: int) -> Routine[Seen]:
        least = self._added[which]
        found: GetResult = yield Get(self._key(which))
        total = 0 if found.item is None else found.item.version
        self.has_missed_write |= total < least
        return total, found.revision
