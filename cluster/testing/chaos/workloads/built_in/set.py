"""The workload set."""

from random import Random
from typing import Final, override

from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.requests import Put
from cluster.testing.chaos.workloads.store import GENERATION, Seen, StoreWorkload, ask

_SET_BYTES_MAX: Final = 4 << 10
"""Of one element. A whole set must fit into one reply."""


class GrowingSet(StoreWorkload):
    """Each element is a key of its own, and is never overwritten. So every lost write shows."""

    model = "set"
    requests = "puts of new keys, and reads of ranges"
    promise = "No acknowledged write is lost."
    apis = ("raftdeck", "etcd")
    needs_one_group = True

    @override
    def pick(self, rng: Random) -> int:
        """Choose the set that grows now."""
        return self._newest

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Add a new element."""
        number = next(self._numbers)
        self._newest = which = number // GENERATION
        key, value = self._key(which, number), self._value(number)[:_SET_BYTES_MAX]
        return (yield from self._write("add", which, number, ask(Put(key, value))))

    @override
    def _look(self, which: int) -> Routine[Seen]:
        least = self._added[which]
        elements = yield from self._parts(which)
        self.has_missed_write |= len(elements) < least
        return tuple(sorted(elements)), None
