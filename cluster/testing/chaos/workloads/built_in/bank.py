"""The workload bank."""

from collections.abc import Collection
from random import Random
from typing import ClassVar, Final, override

from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.requests import Batch
from cluster.testing.chaos.workloads.store import Seen, StoreWorkload, ask
from node.kv.commands import cas

BALANCE: Final = 100
"""What each account of the bank has at first."""


class Bank(StoreWorkload):
    """Transfers between accounts. Their sum must never change."""

    model = "bank"
    requests = "transfers, and reads of all accounts"
    promise = "No transaction is partly applied."
    apis: ClassVar[Collection[str]] = ("raftdeck", "etcd")
    needs_one_group = True
    needs_few_keys = True

    @override
    def pick(self, rng: Random) -> int:
        """There is one bank."""
        return 0

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Move some money, if both accounts have not changed since they were read."""
        stored = yield from self._parts(0)
        source = self._skewed(rng)
        target = (source + rng.randrange(1, self.options.keys)) % self.options.keys
        amount = rng.randint(0, max(0, int(stored.get(source, BALANCE))))
        moves = [
            cas(self._key(0, one), stored.get(one), b"%d" % (int(stored.get(one, BALANCE)) + by))
            for one, by in ((source, -amount), (target, amount))
        ]
        return (yield from self._write("transfer", 0, (source, target, amount), ask(Batch(moves))))

    @override
    def _look(self, which: int) -> Routine[Seen]:
        stored = yield from self._parts(0)
        return tuple(int(stored.get(one, BALANCE)) for one in range(self.options.keys)), None
