"""Transactions over registers: `[["w", key, value], ["r", key, value] …]`, with unique values per key.

A read tells who wrote its value, but unlike a list it does not tell the order of the writes. Only a
transaction that both reads and writes a key does: it has overwritten a value that it read before its last
write, and a value that it read afterwards has overwritten its own.

    read-uncommitted   forbids G0 (a cycle of such overwrites), unwritten values, and internal anomalies
    read-committed     also G1a, G1b and G1c
    serializable       a serial order must explain every read
    strict-…           and that order must respect real time

The dependencies that can be inferred give a short proof of most failures. They cannot prove that a
serial order exists, so the two strong levels pass only if `serial_order` finds one. The names of the
anomalies are explained in `list_append`.
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final, override

from cluster.testing.check.anomalies import changed_steps, failure, require_functions
from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import (
    WORDS,
    Consistency,
    Graph,
    Kind,
    forbidden_cycles,
)
from cluster.testing.check.data_types.serial_order import (
    INITIAL,
    Access,
    SerialSearch,
    TooHardError,
)
from cluster.testing.check.finding import Anomaly, Dependency, Finding, Verdict
from cluster.testing.check.history import BEFORE, NEVER, History, HistoryError, Operation, Status

NAME: Final = "rw-register"
LEVELS: Final = tuple(level for level in Consistency if level is not Consistency.SNAPSHOT)
"""The levels that this check can decide."""
_SERIAL: Final = (Consistency.SERIALIZABLE, Consistency.STRICT)
_GUESS_STEPS: Final = 500
"""Steps per transaction for a search under stricter rules than were asked for."""
_OBSTACLES_MAX: Final = 4
_WHY: Final = {
    Kind.WW: "wrote a value that the next overwrote",
    Kind.WR: "wrote a value that the next read",
    Kind.RW: "read a value that the next overwrote",
    Kind.TIME: "ended before the next began",
}


@dataclass(slots=True)
class _Transaction:
    op: Operation
    steps: list[tuple[str, Hashable, Hashable]]
    writes: dict[Hashable, list[Hashable]] = field(default_factory=dict)
    reads: list[tuple[Hashable, Hashable, bool]] = field(default_factory=list)
    """Its reads of values that it did not write: key, value, and whether it writes the key later."""
    number: int = INITIAL
    """Its place among the transactions that happened."""

    @override
    def __str__(self) -> str:
        return f"T{self.op.number} (line {self.op.line})" if self.op.line else f"T{self.op.number}"


def check_rw_register(history: History, consistency: Consistency, budget: Budget) -> Finding:
    """Check a history of transactions. Raises HistoryError and OutOfBudgetError."""
    if consistency not in LEVELS:
        known = ", ".join(level.value for level in LEVELS)
        raise HistoryError(0, f"{NAME} cannot check {consistency.value}; it supports {known}")
    require_functions(history, NAME, "txn")
    registers = _Registers([_transaction(op) for op in history.operations], consistency)
    anomalies = list(registers.check_reads()) or list(registers.check_cycles())
    if not anomalies and consistency in _SERIAL:
        anomalies = list(registers.check_order(budget))
    count = len(registers.known)
    facts: dict[str, Any] = {"consistency": consistency.value, "transactions": count}
    if anomalies:
        finding = failure(NAME, anomalies, facts)
        return finding.changed(reason=f"not {consistency.value}: {finding.reason}")
    if not any(t.reads for t in registers.known):
        return Finding(
            NAME, Verdict.UNKNOWN, "nothing was read, so nothing can be checked", [], facts
        )
    shown = "have a valid order" if consistency in _SERIAL else "show no anomaly"
    reason = f"{count:,} transactions {shown} ({consistency.value})"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def _transaction(op: Operation) -> _Transaction:
    steps = op.result if op.status is Status.OK else op.argument
    if not isinstance(steps, tuple):
        raise HistoryError(op.line, f"expected a list of [f key value], got {steps!r}")
    found = _Transaction(op, [])
    for step in steps:
        if not isinstance(step, tuple) or len(step) != 3:
            raise HistoryError(op.line, f"expected [f key value], got {step!r}")
        f, key, value = str(step[0]).removeprefix(":"), step[1], step[2]
        if f not in ("r", "w") or (f == "w" and value is None):
            raise HistoryError(
                op.line, f"invalid step {step!r} in a transaction; expected r, or w with a value"
            )
        found.steps.append((f, key, value))
        if f == "w":
            found.writes.setdefault(key, []).append(value)
    return found


class _Registers:
    """Everything that follows from the reads. Exhaust `check_reads` first."""

    def __init__(self, found: list[_Transaction], consistency: Consistency) -> None:
        self._all = found
        self._consistency = consistency
        self._writer: dict[tuple[Hashable, Hashable], _Transaction] = {}
        self.known: list[_Transaction] = []
        for t in found:
            for f, key, value in t.steps:
                if f == "w":
                    if (key, value) in self._writer:
                        text = f"{value!r} is written to {key!r} again; values must be unique"
                        raise HistoryError(t.op.line, text)
                    self._writer[key, value] = t

    def check_reads(self) -> Iterator[Anomaly]:
        """Check each read by itself, and number the transactions that happened."""
        seen: set[int] = set()
        is_dirty = self._consistency is Consistency.READ_UNCOMMITTED
        for t in self._all:
            if t.op.status is Status.OK:
                yield from self._check_internal(t)
                if changed := changed_steps(t.op):
                    yield Anomaly("internal", f"{t} {changed}", [t.op])
            for key, value, _ in t.reads:
                if value is None:
                    continue
                writer, read = self._writer.get((key, value)), f"{t} read {key} = {value!r:.60}"
                if writer is None or writer.op.call > t.op.ret:
                    yield Anomaly("unwritten", f"{read}, which nobody had written", [t.op])
                elif is_dirty:
                    continue  # the writer may still have aborted
                elif writer.op.status is Status.FAIL:
                    yield Anomaly("G1a", f"{read} from {writer}, which failed", [t.op, writer.op])
                elif writer.writes[key][-1] != value:
                    text = f"{read}, which {writer} overwrote before it committed"
                    yield Anomaly("G1b", text, [t.op, writer.op])
                else:
                    seen.add(writer.op.number)
        self.known = [t for t in self._all if t.op.status is Status.OK or t.op.number in seen]
        for number, t in enumerate(self.known):
            t.number = number

    def _check_internal(self, t: _Transaction) -> Iterator[Anomaly]:
        """Check a transaction against itself, and collect its reads of what others wrote.

        At the weak levels, others may write between any two steps. Even so, a read after a write
        returns nothing older than that write. Only read-uncommitted lets it return a newer value.
        """
        is_dirty = self._consistency is Consistency.READ_UNCOMMITTED
        seen: dict[Hashable, list[Hashable]] = {}
        current: dict[Hashable, Hashable] = {}
        written: dict[Hashable, Hashable] = {}
        replaced: set[tuple[Hashable, Hashable]] = set()
        for f, key, value in t.steps:
            if f == "w":
                replaced |= {(key, old) for old in (None, *seen.pop(key, ()))}
                current[key] = written[key] = value
                continue
            is_own = self._writer.get((key, value)) is t
            if (
                (is_own and written.get(key) != value)
                or (key, value) in replaced
                or (not is_dirty and written.get(key, value) != value)
                or (self._consistency in _SERIAL and current.get(key, value) != value)
            ):
                text = f"{t} read {key} = {value!r:.60}, which contradicts its own steps"
                yield Anomaly("internal", text, [t.op])
                return
            if not is_own:
                t.reads.append((key, value, written.get(key) != t.writes.get(key, [None])[-1]))
            current[key] = value
            seen.setdefault(key, []).append(value)

    def _source(self, key: Hashable, value: Hashable) -> int:
        return INITIAL if value is None else self._writer[key, value].number

    def check_cycles(self) -> Iterator[Anomaly]:
        """Find the cycles among the dependencies that are certain."""
        graph = Graph(len(self.known))
        overwriters: dict[tuple[Hashable, Hashable], list[int]] = {}
        for t in self.known:
            for key in t.writes:
                overwriters.setdefault((key, None), []).append(t.number)
            for key, value, is_overwritten in t.reads:
                if (source := self._source(key, value)) != INITIAL:
                    graph.add(source, t.number, Kind.WR)
                    is_last = self.known[source].writes[key][-1] == value
                    if is_overwritten and is_last:
                        graph.add(source, t.number, Kind.WW)
                        overwriters.setdefault((key, value), []).append(t.number)
                    elif key in t.writes and not is_overwritten:
                        graph.add(t.number, source, Kind.WW)
        if self._consistency in _SERIAL:
            for t in self.known:
                for key, value, _ in t.reads:
                    for overwriter in overwriters.get((key, value), ()):
                        graph.add(t.number, overwriter, Kind.RW)
        if self._consistency is Consistency.STRICT:
            graph.add_time(
                [(t.op.call, None if t.op.ret == NEVER else t.op.ret) for t in self.known]
            )
        for cycle in forbidden_cycles(graph, self._consistency):
            steps = "; ".join(f"{self.known[e.from_]} {_WHY[e.kind]}" for e in cycle.edges)
            members = [self.known[edge.from_].op for edge in cycle.edges]
            links = [
                Dependency(op, self.known[e.to].op, WORDS[e.kind], f"it {_WHY[e.kind]}")
                for op, e in zip(members, cycle.edges, strict=True)
            ]
            yield Anomaly(cycle.name, f"a cycle: {steps}", members, cycle=links)

    def check_order(self, budget: Budget) -> Iterator[Anomaly]:
        """Search for a serial order."""
        accesses = [
            Access(
                t.op.call,
                t.op.ret,
                {key: self._source(key, value) for key, value, _ in t.reads},
                list(t.writes),
            )
            for t in self.known
        ]
        if self._consistency is Consistency.SERIALIZABLE:
            if _has_likely_order(accesses, budget):
                return
            accesses = [replace(access, call=BEFORE, ret=NEVER) for access in accesses]
        obstacles = (SerialSearch(accesses, budget).run() or [])[:_OBSTACLES_MAX]
        if obstacles:
            reasons = [
                f"{self.known[x.blocked]} cannot come next, since {self.known[x.other]} must first"
                f" {'write' if x.other_writes else 'read'} {x.key}"
                for x in obstacles
            ]
            members = dict.fromkeys(t for x in obstacles for t in (x.other, x.blocked))
            text = (
                f"no order explains every read; after the longest valid order, {'; '.join(reasons)}"
            )
            yield Anomaly("no-order", text, [self.known[t].op for t in members])


def _has_likely_order(accesses: list[Access], budget: Budget) -> bool:
    """Try the order of real time, in which transactions that only read may use an old snapshot.

    Most serializable systems have such an order, and it is found much faster than an arbitrary one.
    """
    relaxed = []
    for access in accesses:
        calls = [accesses[writer].call for writer in access.reads.values() if writer != INITIAL]
        relaxed.append(
            access if access.writes else replace(access, call=max(calls, default=BEFORE))
        )
    try:
        return SerialSearch(relaxed, budget).run(_GUESS_STEPS * len(accesses)) is None
    except TooHardError:
        return False
