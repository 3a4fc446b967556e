"""The table behind `raftdeck check --model`: which function checks which data type."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.answers import check_echo, check_unique_ids
from cluster.testing.check.data_types.bank import check_bank
from cluster.testing.check.data_types.counter import check_counter
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.data_types.eventual import check_eventual_counter, check_eventual_set
from cluster.testing.check.data_types.list_append import check_list_append
from cluster.testing.check.data_types.lock import check_locks
from cluster.testing.check.data_types.mutex import check_mutex
from cluster.testing.check.data_types.polled_log import check_polled_log
from cluster.testing.check.data_types.queue import check_deliveries, check_queue
from cluster.testing.check.data_types.rw_register import check_rw_register
from cluster.testing.check.data_types.set import check_set
from cluster.testing.check.data_types.watch import check_watches
from cluster.testing.check.finding import Finding, Judgement, Verdict, worst
from cluster.testing.check.formats.keyed_values import split_keys
from cluster.testing.check.formats.register_values import check_keys, settle_values
from cluster.testing.check.formats.values import exact
from cluster.testing.check.history import READS, History, Operation, Status
from cluster.testing.check.linearizable.methods import Method, check_linearizable
from cluster.testing.check.linearizable.models import (
    CounterModel,
    KvAppendModel,
    Model,
    RegisterModel,
)
from cluster.testing.check.log import check_recorded_log
from wal.common.system.clock import monotonic

NO_READS: Final = "no read succeeded, so any system would pass; record reads too"


@dataclass(frozen=True, slots=True)
class Rules:
    """The options of a check."""

    budget: Budget
    method: Method = Method.AUTO
    consistency: Consistency = Consistency.STRICT
    total: int | None = None
    needs_reads: bool = False
    """Writes alone are always linearizable. Set this unless something else shows that they were kept."""


def undecided(reason: str) -> Judgement:
    """Return the result of a check that ran out of time or memory."""
    return Judgement([Finding("budget", Verdict.UNKNOWN, reason)])


def judge(history: History, model: str, rules: Rules) -> Judgement:
    """Check a history as the data type `model`. Raises HistoryError for an unknown operation."""
    began = monotonic()
    history = replace(history, operations=list(map(_exact, history.operations)))
    judgement = JUDGES[model](history, rules)
    if len(judgement.findings) == 1:
        return judgement.each(lambda one: one.changed(seconds=monotonic() - began))
    return judgement


def _exact(op: Operation) -> Operation:
    key, argument, result = exact(op.key), exact(op.argument), exact(op.result)
    if (key, argument, result) == (op.key, op.argument, op.result):
        return op
    return replace(op, key=key, argument=argument, result=result)


def _shows_state(op: Operation) -> bool:
    return op.status is Status.OK and (op.f in READS or op.f == "cas")


def _linearizable(model: type[Model]) -> Callable[[History, Rules], Judgement]:
    def run(history: History, rules: Rules) -> Judgement:
        began = monotonic()
        if model is RegisterModel:
            found = settle_values(split_keys(_in_our_words(history)))
        else:
            found = split_keys(history)
        check_keys(found)
        finding, counterexample = check_linearizable(found, model, rules.budget, rules.method)
        # The committed order can be wrong without any read.
        needs_reads = rules.needs_reads and rules.method is not Method.WITNESS
        is_blind = needs_reads and not any(map(_shows_state, found.operations))
        if is_blind and finding.verdict is Verdict.PASS:
            finding = finding.changed(verdict=Verdict.UNKNOWN, reason=NO_READS)
        return Judgement([finding.changed(seconds=monotonic() - began)], counterexample)

    return run


def _counter(history: History, rules: Rules) -> Judgement:
    """Check the bounds of each read first, since that is fast. Then check all reads together."""
    bounds = check_counter(split_keys(history, CounterModel.functions))
    if bounds.verdict is not Verdict.PASS:
        return Judgement([bounds])
    judgement = _linearizable(CounterModel)(history, rules)
    return replace(judgement, findings=[bounds, *judgement.findings])


def _each(history: History, check: Callable[[History], Finding]) -> Judgement:
    """Check the object of each key by itself. Return the worst finding, and name its key."""
    if not history.operations:
        return Judgement([check(history)])
    found = {
        key: check(replace(history, operations=operations))
        for key, operations in history.by_key().items()
    }
    if len(found) == 1:
        return Judgement([next(iter(found.values()))])
    verdict = worst(found.values())
    key, finding = next((key, one) for key, one in found.items() if one.verdict is verdict)
    return Judgement([finding.changed(reason=f"{len(found)} keys; {key!r}: {finding.reason}")])


JUDGES: Final[Mapping[str, Callable[[History, Rules], Judgement]]] = {
    "register": _linearizable(RegisterModel),
    "cas": _linearizable(RegisterModel),
    "kv-append": _linearizable(KvAppendModel),
    "list-append": lambda history, rules: Judgement(
        [check_list_append(history, rules.consistency)]
    ),
    "set": lambda history, _: _each(split_keys(history), check_set),
    "queue": lambda history, _: _each(split_keys(history), check_queue),
    "counter": _counter,
    "bank": lambda history, rules: _each(history, lambda one: check_bank(one, rules.total)),
    "watch": lambda history, _: Judgement([check_watches(history)]),
    "lock": lambda history, _: Judgement([check_locks(history)]),
    "log": lambda history, _: Judgement([check_recorded_log(history)]),
    "rw-register": lambda history, rules: Judgement(
        [check_rw_register(history, rules.consistency, rules.budget)]
    ),
    "eventual-set": lambda history, _: _each(history, check_eventual_set),
    "eventual-counter": lambda history, _: _each(history, check_eventual_counter),
    "kafka": lambda history, _: Judgement([check_polled_log(history)]),
    "echo": lambda history, _: Judgement([check_echo(history)]),
    "unique-ids": lambda history, _: Judgement([check_unique_ids(history)]),
    "mutex": lambda history, _: Judgement([check_mutex(history)]),
    "at-least-once": lambda history, _: _each(split_keys(history), check_deliveries),
}


_WORDS: Final = {
    "r": "read", "get": "read", "w": "write", "put": "write", "compare-and-set": "cas",
}  # fmt: skip
"""Other names for the operations of a register."""


def _in_our_words(history: History) -> History:
    """Rename the operations of a register to read, write and cas."""
    if all(op.f not in _WORDS for op in history.operations):
        return history
    operations = [replace(op, f=_WORDS.get(op.f, op.f)) for op in history.operations]
    return replace(history, operations=operations)
