"""Bugs of the distributed log. Each replaces one piece of text in a function of the product."""

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from types import CodeType
from typing import Any
from unittest.mock import patch

from cluster.client.dlog import reader, writer
from cluster.client.dlog.percolator.timestamps import Timestamps
from cluster.client.dlog.percolator.transaction import Transaction
from cluster.client.dlog.transactions import Transactions
from cluster.testing.sim.world.plan import Profile
from node.dlog import cleaner
from node.dlog.partition_table import PartitionTable
from node.dlog.quorums import Placement
from node.dlog.recovery import Recovery
from node.dlog.repair import Repair
from node.dlog.retention import Retention
from node.dlog.sequencer import Sequencer
from node.dlog.storage import Storage

Edit = tuple[Any, str, str]

BUGS: dict[str, Edit] = {
    "the seal is answered before it is durable": (Storage.seal, "group in self._sealing", "False"),
    "a restart forgets the seal": (Storage.__init__, "group.term", "0"),
    "a late write after the seal": (Storage.store, "self.seals.get(group, 0)", "0"),
    "too few nodes sealed for scattered copysets": (Placement.can_seal, "all(", "any("),
    "one node too few is sealed": (Placement.can_seal, ") < self", ") <= self"),
    "an ack below the write quorum": (Sequencer._replicate, "replication.w", "replication.w // 3 + 1"),
    "an ack before the sync": (Storage.store, "await written", "pass"),
    "an ack behind a hole": (Sequencer._replicate, "self._release()", "self._release(); flight.answer.set(Done(flight.head.offset))"),
    "appends before recovery": (Sequencer._close, "recovery.tail(await recovery.seal())", "[]"),
    "recovery goes past a hole": (Recovery.tail, "break", "pass"),
    "recovery makes no copies": (Recovery.complete, "while weak", "while False"),
    "a returning node serves excluded records": (Storage.batch, "self._find(partition, epoch, offset)", "next(filter(None, (self._find(partition, each, offset) for each in range(epoch + 1))), None)"),
    "a new sequencer forgets the producers": (Sequencer._run, "self._producers.states()", "()"),
    "a duplicate is answered before its quorum": (Sequencer.append, "if flight is None", "if True"),
    "a timeout counts as a refusal": (writer._Pipeline._send, " and reply.problem.is_definite", ""),
    "compaction keeps the oldest record": (cleaner._Keys.without_older, "reversed(", "("),
    "nobody takes over from a removed node": (Repair._check, "with_substitutes(found.head.copyset, host.members, copyset_size)", "found.head.copyset"),
}  # fmt: skip
TRANSACTION_BUGS: dict[str, Edit] = {
    "a consumer gets aborted records": (reader._Ahead.extend, "self._skipped |= offsets", "pass"),
    "a consumer does not wait for the marker": (reader._Ahead.extend, "self._undecided.add(head.offset)", "pass"),
    "a consumer aborts what is committing": (Transactions.settle, "if is_known", "if False"),
    "a consumer aborts what is open": (Transactions.settle, 'is_newest and state.phase == "open"', "False"),
    "a consumer commits an earlier transaction": (Transactions.settle, "if is_known", "if state.outcome"),
    "the next transaction does not wait for the markers": (Transactions._finish, "await self._map.loop.gather(marks)", "await self._map.loop.gather(__import__('itertools').islice(marks, 1))"),
    "an expired transaction commits": (Transactions._time_out, "fenced, \"abort\"", "state, \"commit\""),
    "a checkpoint forgets open transactions": (Sequencer.producers, "tuple(self._producers.open.values())", "()"),
    "a partition ends with an open transaction": (vars(Sequencer)["_should_end"].fget, "self._accepted.open or self._producers.open", "False"),
    "compaction counts aborted records": (cleaner._Keys.without_older, "is_committed and ", ""),
    "a read ignores locks": (Transaction.get, "row.lock is not None", "False"),
    "the last committer wins": (Transaction._prewrite, "row.newest >= self._start", "False"),
    "a lock is rolled back although its primary has committed": (Transaction._resolve, "key, other, primary.commit_of(other)", "key, other, None"),
    "a rolled back transaction commits": (Transaction.commit, "row.commit_of(self._id) is not None", "True"),
    "a late prewrite ignores the rollback record": (Transaction._prewrite, "(self._start, self._id) in row.rollbacks", "False"),
    "a commit ignores the readers": (Transaction.commit, ", *reader_starts)", ")"),
    "commit wait is too short": (Timestamps.take, "self._skew_ms + 1", "0"),
}  # fmt: skip
SETTINGS_BUGS: dict[str, Edit] = {
    "retention trusts an old catalog": (Retention.run, "await host.confirm()", "pass"),
    "compaction trusts an old catalog": (cleaner.Cleaner._run_pass, "await self._confirm(storage)", "pass"),
    "a new epoch trusts an old catalog": (Sequencer._confirm, "await self._host.confirm()", "pass"),
    "a node keeps the partitions of an old catalog": (PartitionTable.apply_catalog, "keys() - listed", "keys() & removed"),
    "a short copyset never grows": (Repair._step, "or is_short ", ""),
}  # fmt: skip
PROFILES: dict[str, Profile] = {
    **dict.fromkeys(BUGS, "dlog"),
    **dict.fromkeys(TRANSACTION_BUGS, "transactions"),
    **dict.fromkeys(SETTINGS_BUGS, "settings"),
}


def edited(function: Any, old: str, new: str) -> AbstractContextManager[object]:
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{function.__qualname__} has changed; plant the bug again"
    module = compile(source.replace(old, new), "<planted>", "exec")
    (code,) = (
        x for x in module.co_consts if isinstance(x, CodeType) and x.co_name == function.__name__
    )
    return _with_code(function, code)


@contextmanager
def _with_code(function: Any, code: CodeType) -> Iterator[None]:
    original, function.__code__ = function.__code__, code
    try:
        yield
    finally:
        function.__code__ = original


@contextmanager
def planted(name: str) -> Iterator[None]:
    with ExitStack() as stack:
        stack.enter_context(edited(*(BUGS | TRANSACTION_BUGS | SETTINGS_BUGS)[name]))
        if name == "a returning node serves excluded records":  # it also has not deleted them
            stack.enter_context(patch.object(Storage, "_prune", lambda *_: None))
        yield
