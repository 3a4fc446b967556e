"""Transactions over lists: finds anomalies (Adya) as Elle does, in linear time.

A transaction is `[["append", key, value], ["r", key, [values]] …]`. Every appended value is unique
in its list. So a read tells who wrote each value of the list, and in which order.

Theory of operation
-------------------
The longest read of a list is its history, and every other read must be a prefix of it. This gives
the order of the writers of each list (ww), who wrote the last value of each read (wr), and who
wrote the next one (rw). If these dependencies have a cycle, no order of the transactions exists:

    G0        ww only                      dirty write
    G1c       ww and wr                    circular information flow
    G-single  exactly one rw               read skew
    G2        more than one rw             write skew
    …-realtime                             a cycle only together with real time

Some anomalies need no graph:

    G1a                 a read of an aborted append
    G1b                 a read of a value that the same transaction overwrote later
    internal            a transaction that contradicts itself
    incompatible-order  two reads, neither of which is a prefix of the other
    duplicate           a read that contains a value twice
    unwritten           a value that nobody appended

An append that no read contains comes after all that were read, if its transaction certainly
happened. A transaction of unknown outcome counts only if a read contains one of its values.

Snapshot isolation also forbids that two writers of one list overlap, even if nobody reads their values:

    lost-update         both read the same state of the list, and appended to it
    write-conflict      other dependencies show the overlap; see `write_conflicts`

Sources: Adya 1999; Kingsbury and Alvaro, "Elle: inferring isolation anomalies", VLDB 2020.
"""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice, pairwise, zip_longest
from typing import Any, Final, override

from cluster.common.text.plain import printable
from cluster.testing.check.anomalies import changed_steps, described, with_culprits
from cluster.testing.check.data_types.cycles import (
    WORDS,
    Consistency,
    Edge,
    Graph,
    Kind,
    forbidden_cycles,
)
from cluster.testing.check.data_types.serial_order import TooHardError
from cluster.testing.check.data_types.write_conflicts import RivalSearch
from cluster.testing.check.finding import Anomaly as ReportedAnomaly
from cluster.testing.check.finding import Dependency, Finding, Verdict
from cluster.testing.check.history import NEVER, History, HistoryError, Operation, Status


@dataclass(frozen=True, slots=True)
class Append:
    """An append of one value to one list."""

    key: Hashable
    value: Hashable


@dataclass(frozen=True, slots=True)
class Read:
    """A read of one list; `values` is None if the client got no answer."""

    key: Hashable
    values: tuple[Hashable, ...] | None


@dataclass(slots=True)
class Transaction:
    """One transaction. `number` counts those that may have happened, from 0; -1: this one did not."""

    operation: Operation
    steps: tuple[Append | Read, ...]
    number: int = -1
    appended: dict[Hashable, list[Hashable]] = field(default_factory=dict)
    """Per list, the values that it appended, in order."""

    @override
    def __str__(self) -> str:
        """Return the transaction as a person reads it."""
        return described(self.operation)


def transactions(history: History) -> list[Transaction]:
    """Return all transactions of a history. Raises HistoryError for any other operation."""
    found = []
    for op in history.operations:
        if op.f not in ("txn", "append", "r", "read", "w"):
            raise HistoryError(
                op.line, f"{op.f!r} is not an operation of model list-append; expected txn"
            )
        value = op.result if op.status is Status.OK else op.argument
        if not isinstance(value, tuple):
            raise HistoryError(op.line, f"expected a list of [f key value], got {value!r}")
        steps = tuple(_step(op, step, is_told=op.status is Status.OK) for step in value)
        transaction = Transaction(op, steps)
        for step in steps:
            if isinstance(step, Append):
                transaction.appended.setdefault(step.key, []).append(step.value)
        found.append(transaction)
    return found


def _step(op: Operation, step: Hashable, *, is_told: bool) -> Append | Read:
    if not isinstance(step, tuple) or len(step) != 3:
        raise HistoryError(op.line, f"expected [f key value], got {step!r}")
    f, key, value = step
    f = f.removeprefix(":") if isinstance(f, str) else f
    if f == "append":
        return Append(key, value)
    if f not in ("r", "read"):
        raise HistoryError(
            op.line, f"unknown function {f!r} in a transaction; expected append or r"
        )
    if not is_told:
        return Read(key, None)
    if value is not None and not isinstance(value, tuple):
        raise HistoryError(op.line, f"a read returned {value!r}; expected a list or nil")
    return Read(key, value or ())


NAME: Final = "list-append"
_ANOMALIES_MAX: Final = 20
_EDGES_SHOWN_MAX: Final = 12
_DEPENDENCIES: Final = Kind.WW | Kind.WR | Kind.RW


@dataclass(frozen=True, slots=True)
class Anomaly:
    """The name of an anomaly, and the lines that show it."""

    name: str
    lines: tuple[str, ...]
    operations: tuple[Operation, ...] = field(default=(), kw_only=True)
    cycle: tuple[Dependency, ...] = field(default=(), kw_only=True)

    def for_report(self) -> ReportedAnomaly:
        """Return it without the lines that only repeat an operation or a dependency."""
        repeated = set(map(described, self.operations))
        lines = [text for line in self.lines if (text := line.strip()) not in repeated]
        text = "" if self.cycle else "\n".join(lines)
        return ReportedAnomaly(self.name, text, self.operations, cycle=self.cycle)


def check_list_append(history: History, consistency: Consistency = Consistency.STRICT) -> Finding:
    """Check a history of transactions. Raises HistoryError for any other operation."""
    inference = _Inference(transactions(history), consistency)
    anomalies = inference.run()
    counts = dict(sorted(Counter(anomaly.name for anomaly in anomalies).items()))
    facts: dict[str, Any] = {
        "consistency": consistency.value,
        "transactions": len(inference.known),
        "lists": len(inference.orders),
    }
    finding = partial(Finding, NAME, facts=facts | {"anomalies": counts})
    if anomalies:
        first = _some_of_each(anomalies)
        lines = [printable(line) for one in first for line in (f"{one.name}:", *one.lines)]
        reason = f"not {consistency.value}: {', '.join(counts)}"
        failed = finding(Verdict.FAIL, reason, lines).changed(
            anomalies=[x.for_report() for x in anomalies]
        )
        return with_culprits(failed, (op for anomaly in first for op in anomaly.operations))
    if not inference.has_read:
        return finding(Verdict.UNKNOWN, "nothing was read, so nothing can be checked")
    if inference.is_undecided:
        reason = (
            "the appends that no read shows have too many possible orders; read every list at the"
            " end"
        )
        return finding(Verdict.UNKNOWN, reason)
    reason = f"{len(inference.known)} transactions have a valid order ({consistency.value})"
    if inference.write_skews:
        facts["write_skews"] = inference.write_skews
        reason = (
            f"{len(inference.known)} transactions satisfy snapshot isolation, but are not"
            f" serializable: write skew in {inference.write_skews} places;"
            " raftdeck check --consistency serializable shows them"
        )
    if unread := len({number for writers in inference.unread.values() for number in writers}):
        reason += f"; {unread:,} of them appended a value that no read shows"
    return finding(Verdict.PASS, reason)


def _some_of_each(anomalies: Sequence[Anomaly]) -> list[Anomaly]:
    """Return the anomalies for the text. The names take turns, so a frequent one hides no other."""
    kinds: dict[str, list[Anomaly]] = {}
    for anomaly in anomalies:
        kinds.setdefault(anomaly.name, []).append(anomaly)
    turns = chain.from_iterable(zip_longest(*kinds.values()))
    return list(islice(filter(None, turns), _ANOMALIES_MAX))


class _Inference:
    """Everything that follows from the reads."""

    def __init__(self, found: Sequence[Transaction], consistency: Consistency) -> None:
        self._all = found
        self._consistency = consistency
        self._anomalies: list[Anomaly] = []
        self._writer: dict[tuple[Hashable, Hashable], Transaction] = {}
        for transaction in found:
            for key, values in transaction.appended.items():
                for value in values:
                    other = self._writer.setdefault((key, value), transaction)
                    if (
                        other.operation.status is Status.FAIL
                    ):  # the failed one certainly did not append the value
                        self._writer[key, value] = transaction
                    elif transaction.operation.status is Status.FAIL:
                        continue
                    elif other is not transaction or values.count(value) > 1:
                        raise HistoryError(
                            transaction.operation.line,
                            f"{value!r} is appended to {key!r} a second time (first in line"
                            f" {other.operation.line}); values must be unique to be traced",
                        )
        self._reads = [
            (transaction, step)
            for transaction in found
            if transaction.operation.status is Status.OK
            for step in transaction.steps
            if isinstance(step, Read)
        ]
        self.write_skews = 0
        """Under snapshot isolation: the cycles that it allows. Those that share a transaction count once."""
        self.is_undecided = False
        self.unread: dict[Hashable, list[int]] = {}
        self.has_read = bool(self._reads)
        self.orders: dict[Hashable, tuple[Hashable, ...]] = {}
        """Per list, its longest read."""
        self.known: list[Transaction] = []
        """Transactions that happened, by number."""

    def run(self) -> list[Anomaly]:
        """Return all anomalies, first those that need no graph."""
        for transaction in self._all:
            if transaction.operation.status is Status.OK:
                self._check_internal(transaction)
                if text := changed_steps(transaction.operation):
                    self._tell("internal", [transaction], f"  {transaction} {text}")
        if self._consistency is Consistency.READ_UNCOMMITTED:
            self._forget_dirty_reads()
        self._order_lists()
        if not any(a.name in ("incompatible-order", "duplicate") for a in self._anomalies):
            graph = self._graph()
            for cycle in forbidden_cycles(graph, self._consistency):
                members = [self.known[edge.from_] for edge in cycle.edges]
                lines = (f"  {member}" for member in members)
                self._tell(
                    cycle.name, members, *lines, *map(self._because, cycle.edges), cycle=cycle.edges
                )
            if self._consistency is Consistency.SNAPSHOT and not self._anomalies:
                self._check_lost_updates()
                if not self._anomalies:
                    self._check_write_conflicts(graph)
        return self._anomalies

    def _tell(
        self, name: str, involved: Sequence[Transaction], *lines: str, cycle: Sequence[Edge] = ()
    ) -> None:
        operations, links = (
            tuple(t.operation for t in involved),
            tuple(map(self._dependency, cycle)),
        )
        self._anomalies.append(Anomaly(name, lines, operations=operations, cycle=links))

    def _forget_dirty_reads(self) -> None:
        """Remove from all reads the values of transactions that may have been rolled back."""
        dirty = {at for at, t in self._writer.items() if t.operation.status is not Status.OK}
        tries = Counter((key, v) for t in self._all for key, own in t.appended.items() for v in own)
        for t, read in self._reads:
            for value, count in Counter(read.values).items():
                if (read.key, value) in dirty and count > tries[read.key, value]:
                    self._tell("duplicate", [t], f"  {t} sees {value} twice in list {read.key}")
        self._reads = [
            (t, Read(read.key, tuple(v for v in read.values or () if (read.key, v) not in dirty)))
            for t, read in self._reads
        ]

    # ---- one transaction, one read -------------------------------------------------------

    def _check_internal(self, transaction: Transaction) -> None:
        """Check that a transaction sees its own earlier appends, and no later ones.

        Two reads of a list must also agree, except for its own appends between them. Under
        read-committed, other transactions may append between the two reads.
        """
        seen: dict[Hashable, tuple[Hashable, ...]] = {}
        done: Counter[Hashable] = Counter()
        told: Counter[Hashable] = Counter()
        for step in transaction.steps:
            key = step.key
            if isinstance(step, Append):
                done[key] += 1
                continue
            values = step.values or ()
            own = transaction.appended.get(key, [])
            mine = tuple(own[told[key] : done[key]])
            if self._consistency in (Consistency.READ_UNCOMMITTED, Consistency.READ_COMMITTED):
                fits = not done[key] or own[done[key] - 1] in values
            elif key in seen:
                fits = values == seen[key] + mine
            else:
                fits = not mine or values[-len(mine) :] == mine
            if not fits or any(later in values for later in own[done[key] :]):
                self._tell(
                    "internal", [transaction], f"  {transaction} contradicts itself in list {key}"
                )
                return
            seen[key], told[key] = values, done[key]

    def _order_lists(self) -> None:
        """Find the longest read of each list, and check that every other read is a prefix of it.

        The values are checked only in the longest reads, and in reads that are no prefix of these.
        All other reads contain the same values again.
        """
        longest: dict[Hashable, tuple[Transaction, Read]] = {}
        for transaction, read in self._reads:
            known = longest.get(read.key)
            if known is None or len(read.values or ()) > len(known[1].values or ()):
                longest[read.key] = (transaction, read)
        for transaction, read in longest.values():
            self._check_values(transaction, read)
        for transaction, read in self._reads:
            other, whole = longest[read.key]
            values = read.values or ()
            self._check_last(transaction, read)
            if (whole.values or ())[: len(values)] != values:
                self._check_values(transaction, read)
                place, mine, theirs = next(
                    (n, a, b)
                    for n, (a, b) in enumerate(zip(values, whole.values or (), strict=False), 1)
                    if a is not b and a != b
                )
                self._tell(
                    "incompatible-order",
                    [transaction, other],
                    f"  list {read.key} in {transaction}",
                    f"  list {read.key} in {other}",
                    f"  value number {place} of the list is {mine} in one read and {theirs} in the other",
                )
        self.orders = {key: read.values or () for key, (_, read) in longest.items()}
        for key, order in self.orders.items():
            self._check_program_order(key, order)

    def _check_values(self, transaction: Transaction, read: Read) -> None:
        """Check that each value was appended once, by a transaction that did not fail."""
        values = read.values or ()
        if len(set(values)) != len(values):
            twice = next(value for value, count in Counter(values).items() if count > 1)
            self._tell(
                "duplicate", [transaction], f"  {transaction} sees {twice} twice in list {read.key}"
            )
        for value in values:
            writer = self._writer.get((read.key, value))
            if writer is None:
                self._tell(
                    "unwritten",
                    [transaction],
                    f"  {transaction} sees {value}, which nobody appended",
                )
            elif writer.operation.status is Status.FAIL:
                self._tell(
                    "G1a",
                    [transaction, writer],
                    f"  {transaction} sees {value}",
                    f"  {writer} had failed",
                )

    def _check_program_order(self, key: Hashable, order: Sequence[Hashable]) -> None:
        """Check that the values of each transaction are in the order in which it appended them."""
        shown: Counter[int] = Counter()
        for value in order:
            writer = self._writer.get((key, value))
            if writer is None or writer.operation.status is Status.FAIL:
                continue
            own = writer.appended[key]
            place = shown[id(writer)]
            if place < len(own) and own[place] != value:
                self._tell(
                    "internal",
                    [writer],
                    f"  list {key} holds {value} without {own[place]} before it",
                    f"  {writer} appended that value first",
                )
                return
            shown[id(writer)] += 1

    def _check_last(self, transaction: Transaction, read: Read) -> None:
        """Check that no read ends in the middle of another transaction's appends."""
        if not read.values or self._consistency is Consistency.READ_UNCOMMITTED:
            return
        writer = self._writer.get((read.key, read.values[-1]))
        if writer is not None and writer is not transaction:
            last = writer.appended[read.key][-1]
            if last != read.values[-1]:
                self._tell(
                    "G1b",
                    [transaction, writer],
                    f"  {transaction} sees list {read.key} up to {read.values[-1]}",
                    f"  {writer} appended {last} after it",
                )

    # ---- the graph -----------------------------------------------------------------------

    def _graph(self) -> Graph:
        """Number the transactions that happened, and connect them by their dependencies."""
        seen = {
            id(self._writer[key, value])
            for key, order in self.orders.items()
            for value in order
            if (key, value) in self._writer
        }
        for transaction in self._all:
            status = transaction.operation.status
            if status is Status.OK or (status is Status.INFO and id(transaction) in seen):
                transaction.number = len(self.known)
                self.known.append(transaction)
        graph = Graph(len(self.known))
        unread = self.unread = self._unread()
        for key, order in self.orders.items():
            writers = [self._number(key, value) for value in order]
            self._connect(graph, writers, unread.get(key, []))
        for transaction, read in self._reads:
            order, size = self.orders[read.key], len(read.values or ())
            reader = transaction.number
            if size:
                self._add(graph, self._number(read.key, order[size - 1]), reader, Kind.WR)
            if size < len(order):
                self._add(graph, reader, self._number(read.key, order[size]), Kind.RW)
            else:
                for writer in unread.get(read.key, []):
                    graph.add(reader, writer, Kind.RW)
        if self._consistency is Consistency.STRICT:
            graph.add_time(
                [
                    (t.operation.call, None if t.operation.ret == NEVER else t.operation.ret)
                    for t in self.known
                ]
            )
        return graph

    def _unread(self) -> dict[Hashable, list[int]]:
        """Return, per list, the transactions that certainly appended a value which no read contains."""
        shown = {key: set(order) for key, order in self.orders.items()}
        unread: dict[Hashable, list[int]] = {}
        for transaction in self.known:
            for key, values in transaction.appended.items():
                if any(value not in shown.get(key, ()) for value in values):
                    unread.setdefault(key, []).append(transaction.number)
        return unread

    def _connect(self, graph: Graph, writers: Sequence[int], unread: Sequence[int]) -> None:
        for before, after in pairwise(writers):
            self._add(graph, before, after, Kind.WW)
        if writers:
            for after in unread:
                self._add(graph, writers[-1], after, Kind.WW)

    @staticmethod
    def _add(graph: Graph, from_: int, to: int, kind: Kind) -> None:
        if from_ >= 0 and to >= 0:
            graph.add(from_, to, kind)

    def _number(self, key: Hashable, value: Hashable) -> int:
        writer = self._writer.get((key, value))
        return -1 if writer is None else writer.number

    # ---- snapshot isolation: writers that no read orders ---------------------------------

    def _check_lost_updates(self) -> None:
        """Without a cycle, all who read a list and made an unread append to it have read the same state."""
        for key, writers in self.unread.items():
            readers = [
                t
                for t in (self.known[number] for number in writers)
                if any(read.key == key for read in _reads_of(t))
            ]
            if len(readers) > 1:
                self._tell(
                    "lost-update",
                    readers[:2],
                    *(f"  {t}" for t in readers[:2]),
                    f"  both read the same state of list {key} and appended to it; only one may commit",
                )

    def _check_write_conflicts(self, graph: Graph) -> None:
        unread = {(key, number) for key, writers in self.unread.items() for number in writers}
        for part in graph.components(_DEPENDENCIES):
            self.write_skews += 1
            writers: dict[Hashable, list[int]] = {}
            for number in part:
                for key in self.known[number].appended:
                    if (key, number) in unread:
                        writers.setdefault(key, []).append(number)
            groups = [group for group in writers.values() if len(group) > 1]
            try:
                if pairs := RivalSearch(graph, part, groups).run():
                    self._tell_conflict(graph, part, pairs)
            except TooHardError:
                self.is_undecided = True

    def _tell_conflict(self, graph: Graph, part: list[int], pairs: list[tuple[int, int]]) -> None:
        every = (edge for kind in _DEPENDENCIES for edge in graph.edges(kind, part))
        edges = list(islice(every, _EDGES_SHOWN_MAX + 1))
        if len(edges) > _EDGES_SHOWN_MAX:  # a part of them would prove nothing
            edges = []
        shown = pairs[:_EDGES_SHOWN_MAX]
        numbers = [*(number for pair in shown for number in pair), *(e.from_ for e in edges)]
        members = [self.known[number] for number in dict.fromkeys(numbers)]
        lines = [*(f"  {member}" for member in members), *map(self._because, edges)]
        for one, other in ((self.known[a], self.known[b]) for a, b in shown):
            key = next(key for key in one.appended if key in other.appended)
            names = f"T{one.operation.number} and T{other.operation.number}"
            lines.append(f"  {names} both appended to list {key}, so they must not overlap")
        who = "they overlap" if len(pairs) == 1 else f"one of {len(pairs):,} such pairs overlaps"
        self._tell(
            "write-conflict", members, *lines, f"  {who} in every order that explains the reads"
        )

    # ---- words ---------------------------------------------------------------------------

    def _because(self, edge: Edge) -> str:
        """Explain why one transaction comes after another."""
        before, after, kind, why = self._dependency(edge)
        return f"  T{before.number} → T{after.number} ({kind}): {why}"

    def _dependency(self, edge: Edge) -> Dependency:
        before, after = self.known[edge.from_], self.known[edge.to]
        why = self._reason(edge, before, after)
        return Dependency(before.operation, after.operation, WORDS[edge.kind], why)

    def _reason(self, edge: Edge, before: Transaction, after: Transaction) -> str:
        if edge.kind is Kind.TIME:
            return "the first ended before the second began"
        if edge.kind is Kind.WR:
            for read in _reads_of(after):
                if read.values and self._number(read.key, read.values[-1]) == before.number:
                    return f"list {read.key} was read up to {read.values[-1]}, which it appended"
        if edge.kind is Kind.RW:
            for read in _reads_of(before):
                order, size = self.orders[read.key], len(read.values or ())
                values: Sequence[Hashable] = after.appended.get(read.key, ())
                if size < len(order) and order[size] in values:
                    return f"list {read.key} was read without {order[size]}, which was appended"
                if size == len(order) and any(value not in order for value in values):
                    return f"list {read.key} was read without {values[-1]}, which was appended"
        for key, earlier in before.appended.items():
            known = self.orders.get(key, ())
            for value in after.appended.get(key, ()):
                place = known.index(value) if value in known else len(known)
                if place and known[place - 1] in earlier:
                    return f"list {key} holds {known[place - 1]} right before {value}"
        return "by the order of a list"


def _reads_of(transaction: Transaction) -> Iterator[Read]:
    return (
        step for step in transaction.steps if isinstance(step, Read) and step.values is not None
    )
