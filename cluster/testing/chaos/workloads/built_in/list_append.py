"""The workload list-append."""

from collections.abc import Hashable, Mapping
from random import Random
from typing import override

from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.requests import Batch
from cluster.testing.chaos.workloads.store import GENERATION, Seen, StoreWorkload, ask
from node.kv.commands import cas


class ListAppend(StoreWorkload):
    """Transactions that read one list and append to another (Elle). They must be serializable."""

    model = "list-append"
    requests = "transactions that read one list and append to another"
    promise = "The transactions fit a serial order."
    apis = ("raftdeck", "etcd")
    needs_one_group = True
    needs_few_keys = True

    @override
    def pick(self, rng: Random) -> int:
        """Choose the lists that grow now."""
        return self._newest

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Read both lists, and commit if they have not changed. The transaction is that commit."""
        number, grown = next(self._numbers), self._skewed(rng)
        self._newest = which = number // GENERATION
        seen = (grown + rng.randrange(1, self.options.keys)) % self.options.keys
        stored = yield from self._parts(which)
        commit = [
            cas(self._key(which, one), stored.get(one), stored.get(one, b"") + more)
            for one, more in ((seen, b""), (grown, b" %d" % number))
        ]
        steps = (_list_read(which, seen, stored), ("append", f"{which}.{grown}", number))
        return (yield from self._write("txn", which, steps, ask(Batch(commit))))

    @override
    def _begin_read(self, which: int, name: str | None) -> int:
        steps = tuple(("r", f"{which}.{one}", None) for one in range(self.options.keys))
        return self._recorder.invoke("txn", which, steps, name=name)

    @override
    def _look(self, which: int) -> Routine[Seen]:
        stored = yield from self._parts(which)
        return tuple(_list_read(which, one, stored) for one in range(self.options.keys)), None


def _list_read(which: int, one: int, stored: Mapping[int, bytes]) -> Hashable:
    return "r", f"{which}.{one}", tuple(map(int, stored.get(one, b"").split()))
