"""The workload percolator."""

from collections.abc import Iterable
from random import Random
from typing import override

from cluster.testing.chaos.workloads.base import Exchange, Routine
from cluster.testing.chaos.workloads.built_in.bank import BALANCE, Bank
from cluster.testing.chaos.workloads.requests import Begin, Commit, OpenPercolator, ReadSnapshot
from cluster.testing.chaos.workloads.store import Seen
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome


class PercolatorBank(Bank):
    """The bank, in transactions with snapshot isolation. Its accounts may be in different groups."""

    apis = ("raftdeck",)
    requests = "transfers across groups"
    promise = "Each transaction reads a snapshot, and none is partly applied."
    needs_one_group = False
    asks_each_node = False

    @override
    def _open(self) -> Exchange:
        yield OpenPercolator()

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Move 1, unless the account is empty."""
        source, target = rng.sample(range(self.options.keys), 2)
        return (
            yield from self._write(
                "transfer", 0, (source, target, 1), self._transfer(source, target)
            )
        )

    def _transfer(self, source: int, target: int) -> Routine[Outcome]:
        left, right = yield from self._balances((source, target))
        if not left:
            return Outcome(OutcomeCode.CONFLICT, 0)
        yield Commit(
            {self._key(source): b"%d" % (left - 1), self._key(target): b"%d" % (right + 1)}
        )
        return Outcome(OutcomeCode.OK, 0)

    def _balances(self, accounts: Iterable[int]) -> Routine[tuple[int, ...]]:
        yield Begin()
        balances = []
        for account in accounts:
            value = yield ReadSnapshot(self._key(account))
            balances.append(int(value or BALANCE))
        return tuple(balances)

    @override
    def _look(self, which: int) -> Routine[Seen]:
        balances = yield from self._balances(range(self.options.keys))
        yield Commit({})
        return balances, None
