"""Judges a distributed log by what its producers and consumers saw. Every record must have its own value."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from typing import Final, NamedTuple

import msgspec

from cluster.client.dlog.reader import Entry
from cluster.client.dlog.writer import Position
from cluster.client.types import ClientError, DefiniteError
from cluster.testing.check.anomalies import require_functions, with_culprits
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import History, HistoryError, Operation, Status
from node.dlog.records import Record

_LINES_MAX: Final = 5
_BREACHES_MAX: Final = 10_000


class _Breach(NamedTuple):
    """A broken promise, and the records that show it."""

    name: str
    text: str
    records: Sequence[Record | Entry] = ()


@dataclass(slots=True)
class Write:
    """One record of a producer. Without an outcome, the producer never got an answer."""

    producer: object
    record: Record
    outcome: Position | ClientError | None = None
    transaction: object = None
    fate: Status | None = None
    """Whether its transaction has committed, has not, or may have."""

    @property
    def status(self) -> Status:
        """Whether it is in the log, is not, or may be. Records of aborted transactions are not."""
        if self.fate is not None:
            return self.fate
        if isinstance(self.outcome, Position):
            return Status.OK
        return Status.FAIL if isinstance(self.outcome, DefiniteError) else Status.INFO


@dataclass(slots=True)
class LogHistory:
    """Everything that was seen of one log."""

    writes: list[Write] = field(default_factory=list)
    """In the order in which they were sent."""
    reads: list[list[Entry]] = field(default_factory=list)
    """What each consumer got, in its order."""
    final: list[Entry] = field(default_factory=list)
    """The whole log, read after the last write."""
    trimmed: dict[int, int] = field(default_factory=dict)
    """For each partition, the highest offset up to which a trim was requested."""
    closed: set[tuple[int, int, int, int]] = field(default_factory=set)
    """Partition, number, start and end of each closed epoch that any node has shown."""
    compacted: bool = False
    has_markers: bool = False
    """Whether it has transactions. Then the consumers have read only committed records."""


def check_log(history: LogHistory) -> Finding:
    """Return the first promise that is broken. The history must not have lost W copies of a record."""
    return _judged(history, None)


def _judged(
    history: LogHistory, operations_of: Callable[[_Breach], list[Operation]] | None
) -> Finding:
    for name, violations in (
        ("one record per offset", _two_records(history)),
        ("nothing acknowledged is lost", _lost(history)),
        ("each record at most once", _too_many(history)),
        ("a transaction is atomic", _torn(history)),
        ("one order for all readers", _disorder(history)),
        ("a closed epoch never changes", _changed(history)),
    ):
        if breaches := list(islice(violations, _BREACHES_MAX)):
            reason, lines = "the log breaks this promise", [x.text for x in breaches[:_LINES_MAX]]
            if operations_of is None:
                return Finding(name, Verdict.FAIL, reason, lines)
            anomalies = [Anomaly(x.name, x.text, operations_of(x)) for x in breaches]
            named = (op for one in anomalies[:_LINES_MAX] for op in one.operations)
            failed = Finding(name, Verdict.FAIL, reason, lines).changed(anomalies=anomalies)
            return with_culprits(failed, named)
    acked = sum(write.status is Status.OK for write in history.writes)
    if not acked:
        return Finding("log", Verdict.UNKNOWN, "no record was acknowledged")
    return Finding(
        "log", Verdict.PASS, f"{acked:,} acknowledged records are in the log, once and in order"
    )


def check_recorded_log(history: History) -> Finding:
    """Judge the history of the workload `log`. Raises HistoryError.

    append KEY NUMBER   → [partition, offset]
    commit KEY NUMBER   → the same, in a transaction of its own
    read 1              → the next records of one consumer: [[partition, offset, epoch, key, number], …]
    read 0              → the whole log, in the same form
    """
    require_functions(history, "log", "append", "commit", "read")
    seen, is_read, acked_at = LogHistory(reads=[[]]), False, -1
    sources: dict[int, Operation] = {}
    """By the id of a record or an entry, the operation that sent or returned it."""
    last_read: list[Operation] = []
    for op in history.operations:
        try:
            if op.f in ("append", "commit"):
                seen.has_markers |= op.f == "commit"
                write = Write(op.process, Record(str(op.argument).encode(), str(op.key).encode()))
                if op.status is not Status.INFO:
                    is_ok = op.status is Status.OK
                    write.outcome = (
                        msgspec.convert(op.result, Position) if is_ok else DefiniteError()
                    )
                if op.status is Status.OK:
                    acked_at = max(acked_at, op.ret)
                seen.writes.append(write)
                sources[id(write.record)] = op
                is_read = False
            elif op.status is Status.OK:
                rows = msgspec.convert(op.result, list[tuple[int, int, int, int, int]])
                entries = [Entry(*x[:3], b"%d" % x[4], b"%d" % x[3], 0, (), 0) for x in rows]
                sources |= dict.fromkeys(map(id, entries), op)
                if op.key:
                    seen.reads[0] += entries
                else:
                    seen.reads.append(seen.final)
                    seen.final, is_read = entries, acked_at < op.call
                    last_read = [op]
        except msgspec.ValidationError as error:
            raise HistoryError(op.line, f"{op}: not a log operation ({error})") from None
    if not is_read:
        return Finding("log", Verdict.UNKNOWN, "the log was not read after the last append")
    return _judged(
        seen,
        lambda x: [
            *(sources[id(one)] for one in x.records),
            *(last_read if x.name == "lost" else ()),
        ],
    )


def _place(entry: Entry) -> Position:
    return Position(entry.partition, entry.offset)


def _short(record: Record | Entry) -> str:
    return repr((record.value or b"")[:20].strip())


def _promised(history: LogHistory) -> Iterator[tuple[Position, Record | Entry]]:
    """Yield the records that were acknowledged or read."""
    for write in history.writes:
        if isinstance(write.outcome, Position) and write.status is Status.OK:
            yield write.outcome, write.record
    yield from ((_place(entry), entry) for entry in chain(history.final, *history.reads))


def _two_records(history: LogHistory) -> Iterator[_Breach]:
    first: dict[Position, Record | Entry] = {}
    for place, record in _promised(history):
        other = first.setdefault(place, record)
        if (other.key, other.value) != (record.key, record.value):
            text = f"{place} has {_short(other)} and {_short(record)}"
            yield _Breach("inconsistent-offsets", text, [record, other])


def _lost(history: LogHistory) -> Iterator[_Breach]:
    present = set(map(_place, history.final))
    newest: dict[object, int] = {
        (x.partition, x.key): x.offset for x in history.final if x.key is not None
    }
    for place, record in _promised(history):
        is_replaced = (
            history.compacted and newest.get((place.partition, record.key), 0) > place.offset
        )
        if not (
            place in present
            or is_replaced
            or place.offset < history.trimmed.get(place.partition, 0)
        ):
            yield _Breach("lost", f"{_short(record)} was at {place}, and is gone", [record])
    if not history.compacted and not any(history.trimmed.values()):
        values = {entry.value for entry in history.final}
        for write in history.writes:
            is_unanswered = not isinstance(write.outcome, Position | DefiniteError)
            if is_unanswered and write.status is Status.OK and write.record.value not in values:
                text = f"{_short(write.record)} is missing, although its transaction has committed"
                yield _Breach("lost", text, [write.record])


def _too_many(history: LogHistory) -> Iterator[_Breach]:
    possible = {
        (x.record.key, x.record.value) for x in history.writes if x.status is not Status.FAIL
    }
    first: dict[bytes | None, tuple[Position, Record | Entry]] = {}
    for place, record in _promised(history):
        if (record.key, record.value) not in possible:
            text = f"{_short(record)} is at {place}, but it was refused or never sent"
            yield _Breach("unexpected", text, [record])
        elif (other := first.setdefault(record.value, (place, record)))[0] != place:
            text = f"{_short(record)} is at {other[0]} and at {place}"
            yield _Breach("duplicate", text, [record, other[1]])


def _torn(history: LogHistory) -> Iterator[_Breach]:
    """If any record of a transaction was read, all the others are promised too."""
    read = {entry.value for entry in chain(history.final, *history.reads)}
    shown = {x.transaction for x in history.writes if x.transaction and x.record.value in read}
    writes = [replace(x, fate=Status.OK) for x in history.writes if x.transaction in shown]
    yield from _lost(replace(history, writes=writes, reads=[]))


def _disorder(history: LogHistory) -> Iterator[_Breach]:
    for entries in (history.final, *history.reads):
        yield from _jumps(history, entries)
    places = {record.value: place for place, record in _promised(history)}
    last: dict[object, Position] = {}
    for write in history.writes:  # a partition has a higher number than its parents
        place, key = places.get(write.record.value), write.record.key
        if place is not None and key is not None and write.status is Status.OK:
            if place < last.get((write.producer, key), place):
                text = f"{_short(write.record)} at {place} has overtaken a record with its key"
                yield _Breach("out-of-order", text, [write.record])
            last[write.producer, key] = place


def _jumps(history: LogHistory, entries: Sequence[Entry]) -> Iterator[_Breach]:
    following: dict[int, int] = {}
    kept = history.final
    if history.compacted:  # a consumer may have read a copy that is compacted further
        kept = [x for x in {(x.partition, x.key): x for x in kept}.values() if x.value is not None]
    present = set(map(_place, kept))
    for entry in entries:
        expected = following.get(entry.partition, 0)
        start = history.trimmed.get(entry.partition, 0)
        may_skip = entry.offset <= start
        if history.has_markers or history.compacted:
            may_skip |= present.isdisjoint(
                Position(entry.partition, x) for x in range(max(start, expected), entry.offset)
            )
        if entry.offset < expected or (entry.offset > expected and not may_skip):
            text = f"a consumer got {_place(entry)} instead of offset {expected}"
            yield _Breach("out-of-order", text, [entry])
        following[entry.partition] = entry.offset + 1


def _changed(history: LogHistory) -> Iterator[_Breach]:
    spans: dict[tuple[int, int], tuple[int, int]] = {}
    for partition, epoch, start, end in sorted(history.closed):
        if spans.setdefault((partition, epoch), (start, end)) != (start, end):
            text = f"epoch {epoch} of partition {partition} was {spans[partition, epoch]} and {start, end}"
            yield _Breach("changed-epoch", text)
    for entry in chain(history.final, *history.reads):
        span = spans.get((entry.partition, entry.epoch))
        if span is not None and not span[0] <= entry.offset < span[1]:
            text = f"{_place(entry)} is from epoch {entry.epoch}, which has the offsets {span}"
            yield _Breach("changed-epoch", text, [entry])
