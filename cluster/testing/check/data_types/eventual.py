"""Sets and counters that converge: a read may be stale, but the final reads must be complete.

The models `set` and `counter` demand linearizability, which gossip and CRDTs do not offer.
"""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import pairwise
from typing import Any, Final

from cluster.testing.check.anomalies import failure, final_reads, require_functions, unconverged
from cluster.testing.check.finding import Anomaly, Finding, Topic, Verdict
from cluster.testing.check.history import History, HistoryError, Operation, Status
from cluster.testing.check.linearizable.models import CounterModel
from wal.common.quantiles import quantile

_SET: Final = "eventual-set"
_COUNTER: Final = "eventual-counter"
_QUANTILES: Final = (0, 0.5, 0.95, 0.99, 1)
_SPAN_MAX: Final = 1 << 24
"""Sums that a counter may have. Each is one bit, so that an unknown add costs a shift of 2 MiB at most."""


def quantiles_ms(durations_ns: Sequence[int]) -> dict[str, float]:
    """Return the minimum, the median, p95, p99 and the maximum, named "0" to "1"; empty without values."""
    ordered = sorted(durations_ns)
    found = {str(fraction): quantile(ordered, fraction) for fraction in _QUANTILES}
    return {name: round(ns / 1e6, 1) for name, ns in found.items() if ns is not None}


def check_eventual_set(history: History) -> Finding:
    """Check that the final reads hold every known element, and that no read holds an invented one.

    An element is known once its add was acknowledged or a read returned it. Its stable latency is
    the time from then until the last read that lacks it began.
    """
    require_functions(history, _SET, "add", "broadcast", "read")
    answered = [op for op in history.operations if op.status is Status.OK]
    known: dict[Hashable, Operation] = {}
    for op in sorted(answered, key=lambda op: op.ret):
        for element in _elements(op) if op.f == "read" else (op.argument,):
            known.setdefault(element, op)
    finals, silent = final_reads(history)
    anomalies = [*_invented(history, known), *_lost(known, finals, answered)]
    facts: dict[str, Any] = {"elements": len(known)}
    if anomalies:
        return failure(_SET, anomalies, facts, topic=Topic.CONVERGENCE)
    doubt = unconverged(finals, silent) or _unsettled_set(known, finals)
    if doubt:
        return Finding(_SET, Verdict.UNKNOWN, doubt, [], facts)
    delays = _stable_latencies_ns(known, [op for op in answered if op.f == "read"])
    reason = f"all {len(known):,} elements are in all {len(finals)} final reads"
    if stable := quantiles_ms(delays):
        facts["stale"] = sum(delay > 0 for delay in delays)
        reason += (
            f"; stable latency: median {stable['0.5']:,.0f} ms, p95 {stable['0.95']:,.0f} ms,"
            f" p99 {stable['0.99']:,.0f} ms, maximum {stable['1']:,.0f} ms"
        )
    return Finding(_SET, Verdict.PASS, reason, [], facts).with_facts(
        stable_latencies_ms=stable or None
    )


def _unsettled_set(known: Mapping[Hashable, Operation], finals: Sequence[Operation]) -> str | None:
    """Return why final reads that have lost nothing still do not show convergence, or None."""
    for read in finals:
        held = set(_elements(read))
        for element, op in known.items():
            if element not in held:
                return (
                    f"a final read lacks {element!r:.80}, which may have been added after it began:"
                    f" {read} and {op}; read again later"
                )
    return None if known else "no element was added"


def _elements(read: Operation) -> Sequence[Hashable] | frozenset[Hashable]:
    if read.result is None:
        return ()
    if not isinstance(read.result, (tuple, frozenset)):
        raise HistoryError(read.line, f"a read returned {read.result!r}; expected a list or a set")
    return read.result


def _invented(history: History, known: Mapping[Hashable, Operation]) -> Iterator[Anomaly]:
    adds: dict[Hashable, Operation] = {}
    for op in history.operations:
        if op.f != "read" and (op.argument not in adds or adds[op.argument].status is Status.FAIL):
            adds[op.argument] = op
    for element, op in known.items():
        add = adds.get(element)
        if add is None or add.call > op.ret:
            yield Anomaly(
                "invented", f"a read contains {element!r:.80}, which no client had added", [op]
            )
        elif add.status is Status.FAIL:
            text = f"a read contains {element!r:.80}, although its add got a definite error"
            yield Anomaly("failed-add", text, [op, add])


def _lost(
    known: Mapping[Hashable, Operation], finals: Sequence[Operation], answered: Sequence[Operation]
) -> Iterator[Anomaly]:
    vanished = cache(partial(_vanished, answered))
    last_seen = cache(partial(_last_seen, answered))
    held = [(read, set(_elements(read))) for read in finals]
    for element, op in known.items():
        lacking = [read for read, has in held if element not in has and op.ret < read.call]
        if lacking:
            how = "read" if op.f == "read" else "acknowledged"
            text = f"{element!r:.80} was {how}, but {len(lacking)} of {len(finals)} final reads lack it"
            between = vanished(lacking[0].process).get(element)
            if between is None and op.f == "read" and element not in last_seen(op.process):
                between = vanished(op.process).get(element)  # a dirty read may have one witness
            yield Anomaly("lost", text, [op, lacking[0]], between=between)


def _last_seen(answered: Sequence[Operation], process: Hashable) -> set[Hashable]:
    """Return the elements in the last read of a client that has read."""
    reads = (op for op in reversed(answered) if op.f == "read" and op.process == process)
    return set(_elements(next(reads)))


def _vanished(
    answered: Sequence[Operation], process: Hashable
) -> dict[Hashable, tuple[Operation, Operation]]:
    """Return for each element that a client has stopped seeing its last read with it, and the next one."""
    reads = [op for op in answered if op.f == "read" and op.process == process]
    return {
        element: (before, read)
        for before, read in pairwise(reads)
        for element in set(_elements(before)).difference(_elements(read))
    }


def _stable_latencies_ns(
    known: Mapping[Hashable, Operation], reads: Sequence[Operation]
) -> list[int]:
    """Walk the reads backwards: the first that lacks an element is the last that did."""
    last_absent_ns: dict[Hashable, int] = {}
    pending = set(known)
    for read in reversed(reads):
        absent = pending.difference(_elements(read))
        pending -= absent
        last_absent_ns.update(dict.fromkeys(absent, read.call_ns or 0))
    return [
        max(0, last_absent_ns.get(element, op.ret_ns) - op.ret_ns)
        for element, op in known.items()
        if op.ret_ns is not None
    ]


def _unsettled_counter(adds: Sequence[Operation], finals: Sequence[Operation]) -> str | None:
    """Return why final reads of possible sums still do not show convergence, or None."""
    first = min(finals, key=lambda read: read.call)
    acked = [CounterModel.number(op, op.argument) for op in adds if op.status is Status.OK]
    is_complete, ended = first.result == sum(acked), min(read.ret for read in finals)
    for op in adds:
        if op.call > ended or (op.status is Status.OK and op.ret > first.call and not is_complete):
            return f"the final reads began before {op} ended; read again later"
    for read in finals:
        if read.result != first.result:
            return (
                f"the final reads differ: {first} and {read}; the nodes do not converge, or an add of"
                " unknown outcome took effect between them"
            )
    return None if acked or first.result else "nothing was added"


def _first_fall(history: History, final: Operation) -> tuple[Operation, Operation] | None:
    """Return the first two reads in a row of one client of which the second is lower."""
    reads = [
        op
        for op in history.operations
        if (op.process, op.f, op.status, type(op.result)) == (final.process, "read", Status.OK, int)
    ]
    for before, read in pairwise(reads):
        if CounterModel.number(read, read.result) < CounterModel.number(before, before.result):
            return before, read
    return None


def check_eventual_counter(history: History) -> Finding:
    """Check that each final read is the sum of the acknowledged adds and of some unknown ones."""
    require_functions(history, _COUNTER, "add", "read")
    finals, silent = final_reads(history)
    began = min((read.call for read in finals), default=0)
    adds = [op for op in history.operations if op.f == "add" and op.status is not Status.FAIL]
    certain = sum(CounterModel.number(op, op.argument) for op in adds if op.ret < began)
    possible = [CounterModel.number(op, op.argument) for op in adds if op.ret >= began]
    lowest, span = certain + sum(min(0, delta) for delta in possible), sum(map(abs, possible))
    if span > _SPAN_MAX:
        return Finding(_COUNTER, Verdict.UNKNOWN, "the adds of unknown outcome allow too many sums")
    sums = 1  # bit n is set if the counter may be lowest + n
    for delta in possible:
        sums |= sums << abs(delta)
    expected = f"the acknowledged adds sum to {certain}"
    if possible:
        expected += (
            f", and {len(possible)} of unknown outcome allow sums from {lowest} to {lowest + span}"
        )
    anomalies = []
    only_grows = all(CounterModel.number(op, op.argument) >= 0 for op in adds)
    for read in finals:
        above = CounterModel.number(read, read.result) - lowest
        if not (0 <= above <= span and sums >> above & 1):
            text = (
                f"a final read returned {read.result}, which no combination of adds explains:"
                f" {expected}"
            )
            fall = _first_fall(history, read) if only_grows else None
            anomalies.append(Anomaly("wrong-sum", text, [read], between=fall))
    facts = {"acknowledged_sum": certain, "final_reads": [read.result for read in finals]}
    if anomalies:
        return failure(_COUNTER, anomalies, facts, topic=Topic.CONVERGENCE)
    doubt = unconverged(finals, silent) or _unsettled_counter(adds, finals)
    if doubt:
        return Finding(_COUNTER, Verdict.UNKNOWN, doubt, [], facts)
    return Finding(
        _COUNTER, Verdict.PASS, f"all {len(finals)} final reads are valid: {expected}", [], facts
    )
