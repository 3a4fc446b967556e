"""A queue: each value that goes in comes out once. The order is not checked.

After Jepsen's total-queue. `enqueue` adds a value. `dequeue` returns one, or nil if the queue was
empty. `drain` returns all that are left. The failures are:

* lost: acknowledged, but it never came out, although the queue was emptied
* duplicated: it came out more often than it went in
* unexpected: it never went in

The queue was emptied if, after the last acknowledged enqueue, a drain succeeded or a dequeue found
nothing (nil, or an error that gives no other reason). A dequeue of unknown outcome that began
before may have removed one value, and such a drain any number of values.

A queue that delivers at least once may repeat a value, and may hide one until it is due for redelivery. So it
counts as emptied only if a *final* dequeue found nothing.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import FINAL, History, HistoryError, Operation, Status

NAME: Final = "queue"
_KNOWN: Final = ("enqueue", "dequeue", "drain")
_EMPTY: Final = ("empty", "exhausted", "nothing")
"""Words in the error of a dequeue which failed because the queue was empty."""


def check_queue(history: History) -> Finding:
    """Check a queue that delivers each value once. Raises HistoryError for an unknown operation."""
    return _check(history, may_repeat=False)


def check_deliveries(history: History) -> Finding:
    """Check a queue that delivers each value at least once. Raises HistoryError for an unknown operation."""
    return _check(history, may_repeat=True)


def _check(history: History, *, may_repeat: bool) -> Finding:
    ins: dict[Hashable, list[Operation]] = {}
    """Per value, its enqueues that may have happened."""
    acked: Counter[Hashable] = Counter()
    outs: dict[Hashable, list[Operation]] = {}
    takers: list[Operation] = []
    last_enqueue = -1
    for op in history.operations:
        if op.f not in _KNOWN:
            raise HistoryError(
                op.line, f"{op.f!r} is not a queue operation; expected one of: {', '.join(_KNOWN)}"
            )
        if op.f != "enqueue":
            takers.append(op)
            for value in _values(op):
                outs.setdefault(value, []).append(op)
        elif op.status is not Status.FAIL:
            ins.setdefault(op.argument, []).append(op)
            if op.status is Status.OK:
                acked[op.argument] += 1
                last_enqueue = max(last_enqueue, op.ret)
    wrong = [one for value in outs for one in _wrongly_out(value, ins.get(value, []), outs[value])]
    out = Counter({value: len(ops) for value, ops in outs.items()})
    repeated = sum(one.name == "duplicate" for one in wrong)
    missing = acked - out
    emptied = [op for op in takers if op.call > last_enqueue and _found_it_empty(op)]
    if may_repeat:
        wrong = [one for one in wrong if one.name != "duplicate"]
        emptied = [op for op in emptied if op.argument == FINAL and op.status is Status.OK]
    emptied.sort(key=lambda op: op.ret)
    doubt = _doubt(takers, emptied[0].ret if emptied else None, missing.total())
    if doubt is None:
        for value in missing:
            enqueue = next(op for op in reversed(ins[value]) if op.status is Status.OK)
            text = f"lost: {value!r}, acknowledged and never seen again"
            wrong.append(Anomaly("lost", text, [enqueue, emptied[0]]))
    verdict = Verdict.PASS
    reason = f"{out.total()} of {acked.total()} acknowledged values were dequeued"
    facts = {"enqueued": acked.total(), "dequeued": out.total(), "left": missing.total()}
    if may_repeat:
        facts["repeated"] = repeated
        reason = f"all {acked.total():,} acknowledged values came out, {repeated:,} of them more than once"
    if wrong:
        return listed(NAME, wrong, facts)
    if missing:
        verdict = Verdict.UNKNOWN
        reason = f"{missing.total()} acknowledged values were not dequeued: {doubt}"
    elif not any(op.status is Status.OK for op in takers):
        verdict, reason = Verdict.UNKNOWN, "nothing was dequeued"
    elif not out:
        reason = "the queue was always empty: no enqueue was acknowledged"
    return Finding(NAME, verdict, reason, [], facts)


def _wrongly_out(
    value: Hashable, ins: Sequence[Operation], outs: Sequence[Operation]
) -> list[Anomaly]:
    """Return what is wrong with how often a value came out, and when."""
    if not ins:
        return [Anomaly("unexpected", f"unexpected: {value!r} in {op}", [op]) for op in outs]
    by_end = sorted(outs, key=lambda op: op.ret)
    wrong = [
        Anomaly("unexpected", f"dequeued before it was enqueued: {value!r} in {op}", [op, put])
        for put, op in zip(ins, by_end, strict=False)
        if op.ret < put.call
    ]
    if len(ins) < len(outs):
        text = f"duplicated: {value!r} was enqueued {len(ins)} times and dequeued {len(outs)} times"
        wrong.append(Anomaly("duplicate", text, [*reversed(by_end), *ins]))
    return wrong


def _doubt(takers: Sequence[Operation], emptied_at: int | None, missing: int) -> str | None:
    """Return why missing values may not be lost; None if they certainly are."""
    if emptied_at is None:
        return "the queue was never emptied"
    crashed = [op for op in takers if op.status is Status.INFO and op.call < emptied_at]
    if any(op.f == "drain" for op in crashed) or len(crashed) >= missing:
        return f"{len(crashed)} dequeues or drains got no answer"
    return None


def _found_it_empty(op: Operation) -> bool:
    """Tell whether an operation shows that the queue was empty afterwards."""
    if op.f == "drain" or op.status is Status.INFO:
        return op.status is Status.OK
    if op.status is Status.OK:
        return op.result is None
    said = [text.lower() for text in (op.result, op.error) if isinstance(text, str)]
    return not said or any(word in text for word in _EMPTY for text in said)


def _values(op: Operation) -> tuple[Hashable, ...]:
    """Return the values that an operation certainly removed."""
    if op.status is not Status.OK:
        return ()
    if op.f == "drain":
        if op.result is not None and not isinstance(op.result, tuple | frozenset):
            raise HistoryError(op.line, f"a drain returned {op.result!r}; expected a list")
        return tuple(op.result or ())
    return () if op.result is None else (op.result,)
