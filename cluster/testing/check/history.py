"""A history: what the clients did, and what they were told.

A history is a sequence of events in real-time order. An operation begins with `invoke`. It ends
with `ok` (it happened), `fail` (it certainly did not happen) or `info` (the outcome is unknown). An
operation that ends with `info`, or does not end, stays open for ever: it may take effect at any
later time, or never.

Real time is the order of the events, not their clock time, because two events can have the same
clock time. The place of an event in that order is its *rank*.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from itertools import groupby, pairwise
from typing import Final, NamedTuple, override

from cluster.common.text.plain import Tally, printable

NEVER: Final = 1 << 62
"""Rank of a completion that is not in the history."""
BEFORE: Final = -1
"""Rank of an invocation that happened before the history begins."""
NEMESIS: Final = "nemesis"
"""The process that injects faults. Its events are kept, but they are not operations."""
FINAL: Final = "final"
"""The argument of a read that began after all faults had ended and the nodes had time to agree."""
READS: Final = frozenset(
    ("read", "r", "get", "dequeue", "drain", "poll", "generate", "list_committed_offsets")
)
"""Operations whose value is in the completion."""
CLIENT_FUNCTIONS: Final = READS | {
    "write",
    "w",
    "put",
    "cas",
    "compare-and-set",
    "append",
    "txn",
    "add",
    "increment",
    "inc",
    "decrement",
    "dec",
    "enqueue",
    "transfer",
    "broadcast",
    "send",
    "commit_offsets",
    "echo",
    "delete",
    "unfenced",
    "commit",
}
"""Operations that a verdict may depend on, so they are never skipped."""
_WARNINGS_MAX: Final = 20


class HistoryError(Exception):
    """A history that cannot be checked. The text names the line, what is wrong, and what to do."""

    def __init__(self, line: int, text: str) -> None:
        """Name the line, counted from 1; 0 means the whole file."""
        super().__init__(f"line {line}: {text}" if line else text)
        self.line = line


class Unnamed(str):
    """Stands for the process of a transaction's event that names none, as in Elle's examples."""

    __slots__ = ()


class EventType(Enum):
    """The types of events."""

    INVOKE = "invoke"
    OK = "ok"
    FAIL = "fail"
    INFO = "info"


class Status(Enum):
    """How an operation ended."""

    OK = "ok"
    FAIL = "fail"
    INFO = "info"


class Event(NamedTuple):
    """One line of a history."""

    process: Hashable
    type: EventType
    f: str
    value: Hashable = None
    key: Hashable = None
    time: int | None = None
    """Nanoseconds on a clock that all events share; None if not recorded."""
    position: int | None = None
    """Place of the operation in the committed order (log index or revision), if the answer tells it."""
    error: str | None = None
    line: int = 0
    number: int | None = None
    """Jepsen's index: the place of the event in real-time order; None if not recorded."""
    fractional_time: float | None = None
    """A time that is no whole number. Its unit is unknown, so it only orders the events."""


@dataclass(slots=True)
class Operation:
    """One operation, from its invocation to its completion. `call`, `ret` and `ended` are ranks."""

    number: int
    process: Hashable
    f: str
    key: Hashable
    argument: Hashable
    """The value of the invocation."""
    call: int
    result: Hashable = None
    """The value of the completion: what the client was told."""
    ret: int = NEVER
    """Rank of the completion; NEVER if the outcome is unknown."""
    ended: int = NEVER
    """Rank of the completion, also if it says that the outcome is unknown."""
    status: Status = Status.INFO
    call_ns: int | None = None
    ret_ns: int | None = None
    position: int | None = None
    error: str | None = None
    line: int = 0

    @override
    def __str__(self) -> str:
        """Return the operation as a person reads it."""
        key = "" if self.key is None else f" {shown(self.key)}"
        what = f"{self.f}{key}"
        if self.f in READS and self.argument == FINAL:
            what = f"final {what}"
        elif self.argument is not None:
            what += f" {shown(self.argument)}"
        if self.status is Status.OK and self.result != self.argument:
            what += f" → {shown(self.result)}"
        ends = {Status.OK: "", Status.FAIL: ", failed", Status.INFO: ", outcome unknown"}
        where = f", line {self.line}" if self.line else ""
        return printable(f"{what} (process {self.process}{where}{ends[self.status]})")


def _as_written(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_as_written, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key!r}: {_as_written(item)}" for key, item in value.items()) + "}"
    return repr(value)


def shown(value: object) -> str:
    """Return a value as text of at most 60 letters. Half a number would read as another, so elements stay whole."""
    text = _as_written(value)
    if len(text) <= 60:
        return text
    head, tail = text[:40], text[-16:]
    if isinstance(value, tuple | dict):
        head = "".join(head.rpartition(", ")[:2]) or head
        tail = "".join(tail.partition(", ")[1:]) or tail
    return f"{head}…{tail}"


@dataclass(slots=True)
class History:
    """All operations in the order of their invocations, and the events of the nemesis."""

    operations: list[Operation] = field(default_factory=list)
    nemesis: list[Event] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    """Oddities that did not stop the reading; at most 20."""

    def warn(self, text: str) -> None:
        """Add a warning."""
        if len(self.warnings) < _WARNINGS_MAX:
            self.warnings.append(text)

    def count(self, status: Status) -> int:
        """Return how many operations ended with this status."""
        return sum(operation.status is status for operation in self.operations)

    def by_key(self) -> dict[Hashable, list[Operation]]:
        """Return the operations of each key. Keys are in the order of their first use."""
        found: dict[Hashable, list[Operation]] = {}
        for operation in self.operations:
            found.setdefault(operation.key, []).append(operation)
        return found

    def events(self) -> Iterator[Event]:
        """Yield the events of all operations in real-time order."""
        ranked: list[tuple[int, Event]] = []
        for op in self.operations:
            began = Event(
                op.process, EventType.INVOKE, op.f, op.argument, op.key, op.call_ns, line=op.line
            )
            ranked.append((op.call, began))
            if op.ended != NEVER:
                ended = Event(
                    op.process,
                    EventType(op.status.value),
                    op.f,
                    op.result,
                    op.key,
                    op.ret_ns,
                    op.position,
                    op.error,
                    op.line,
                )
                ranked.append((op.ended, ended))
        ranked.sort(key=lambda pair: pair[0])
        return (event for _, event in ranked)


def build_history(events: Iterable[Event]) -> History:
    """Pair invocations with completions.

    If all events have distinct numbers, these give the order. Otherwise the order of the file counts,
    unless all events have times and the times are out of order. That is a file put together from
    the files of several clients: then the times give the order, and events with equal times
    overlap.

    If a process invokes an operation while its last one is still open, the outcome of the last one
    is unknown. Raises HistoryError.
    """
    history = History()
    ordered = _in_order(list(events), history)
    open_now: dict[Hashable, Operation] = {}
    ordered.reverse()
    for rank in range(len(ordered)):
        event = ordered.pop()  # frees the event, which takes more memory than an operation
        if event.process == NEMESIS:
            history.nemesis.append(event)
        elif event.type is EventType.INVOKE:
            if event.process in open_now and isinstance(event.process, Unnamed):
                event = event._replace(process=Unnamed(f"event {rank + 1}"))
            left = open_now.get(event.process)
            if left is not None:
                history.warn(
                    f"line {event.line}: process {event.process} began a new operation without"
                    f" completing this one: {left}"
                )
            operation = Operation(
                len(history.operations),
                event.process,
                event.f,
                event.key,
                event.value,
                rank,
                call_ns=event.time,
                line=event.line,
                position=event.position,
            )
            open_now[event.process] = operation
            history.operations.append(operation)
        else:
            began = (
                None if isinstance(event.process, Unnamed) else open_now.pop(event.process, None)
            )
            if began is None and event.f == "txn":
                began = _take_by_steps(open_now, event) or _begun_before(history, event)
            _complete(began, event, rank)
    _check_nemesis(history)
    return history


def _check_nemesis(history: History) -> None:
    """Refuse a client's event that was taken for a fault, because it would not be judged.

    Jepsen's nemesis writes only `info`. Its other events are counted in a warning.
    """
    odd = [event for event in history.nemesis if event.type is not EventType.INFO]
    if not odd:
        return
    used = CLIENT_FUNCTIONS | {operation.f.lower() for operation in history.operations}
    skipped = Tally()
    for event in odd:
        if event.f.lower() in used or (not event.f and event.value is not None):
            raise HistoryError(
                event.line,
                f"{event.f!r} is a client's operation, but its process is nil, a keyword or the"
                " nemesis; give the client a number",
            )
        skipped.add(event.line)
    history.warn(f"skipped {skipped.describe('whose process is not a client')}")


def _take_by_steps(open_now: dict[Hashable, Operation], event: Event) -> Operation | None:
    """Remove and return the transaction that an event ends, if either of them names no process."""
    fitting = [x for x in open_now.values() if x.f == event.f and _may_end(event, x)]
    if len(fitting) > 1:
        raise HistoryError(
            event.line,
            f"this event may end the transaction of line {fitting[0].line} or of line"
            f" {fitting[1].line}; give every event a 'process'",
        )
    return open_now.pop(fitting[0].process) if fitting else None


def _may_end(event: Event, operation: Operation) -> bool:
    unnamed = [isinstance(x.process, Unnamed) for x in (event, operation)]
    if not any(unnamed) or event.value is None:
        return all(unnamed)
    steps = _requested(event.value)
    has_write = any(len(step) > 2 for step in steps)  # only a write identifies a transaction
    return steps == _requested(operation.argument) and (all(unnamed) or has_write)


def _requested(value: Hashable) -> list[tuple[Hashable, ...]]:
    """Return the steps of a transaction without the results of its reads."""
    steps = [x for x in value if isinstance(x, tuple) and x] if isinstance(value, tuple) else []
    return [x[:2] if str(x[0]).removeprefix(":") in READS else x for x in steps]


def _begun_before(history: History, event: Event) -> Operation:
    """Return the transaction that an event ends, if its invocation is not in the file (Elle's examples).

    It may have begun at any earlier time, because that claims the least.
    """
    history.warn(
        f"line {event.line}: process {event.process} ends a transaction that has no invocation"
    )
    operation = Operation(
        len(history.operations),
        event.process,
        event.f,
        event.key,
        event.value,
        BEFORE,
        line=event.line,
    )
    history.operations.append(operation)
    return operation


def _complete(operation: Operation | None, event: Event, rank: int) -> None:
    """Complete an operation with the event that ends it."""
    if operation is None:
        raise HistoryError(
            event.line,
            f"process {event.process} ends {event.f!r} ({event.type.value}), which it has not begun;"
            " a completion needs an invocation before it",
        )
    if operation.f != event.f or (event.key is not None and event.key != operation.key):
        key = " with another key" if operation.f == event.f else ""
        raise HistoryError(
            event.line,
            f"process {event.process} ends {event.f!r}, and had begun {operation.f!r} in line"
            f" {operation.line}{key}; a process can run only one operation at a time",
        )
    operation.status = Status(event.type.value)
    operation.ret_ns = event.time
    operation.error = event.error
    operation.ended = rank
    if event.position is not None:
        operation.position = event.position
    if event.type is EventType.INFO:
        return
    operation.ret = rank
    operation.result = event.value


def _in_order(events: list[Event], history: History) -> list[Event]:
    """Return the events in real-time order. Those of the nemesis need no number and no time."""
    clients = [event for event in events if event.process != NEMESIS]
    numbers = [event.number for event in clients if event.number is not None]
    if len(set(numbers)) == len(clients):
        return events if _ascends(numbers) else sorted(events, key=lambda event: event.number or 0)
    if any(number >= 0 for number in numbers):  # Jepsen writes -1 for "no index"
        history.warn("ignored the field 'index': it repeats, or some events lack it")
    timed = [event for event in clients if (event.time, event.fractional_time) != (None, None)]
    if _ascends(map(_by_time, timed)):
        return events
    if any(event.time is None for event in clients) and not _is_merged(timed):
        history.warn("ignored the field 'time': it goes back within a process")
        return events
    for event in clients:
        if event.time is None and event.fractional_time is None:
            raise HistoryError(
                event.line,
                "an event without 'time', among events that are not in the order of their times;"
                " give every event a time",
            )
    ordered = sorted(events, key=_by_time)
    return [event for _, tied in groupby(ordered, _by_time) for event in _untied(list(tied))]


def _ascends(values: Iterable[float]) -> bool:
    return all(one <= other for one, other in pairwise(values))


def _is_merged(events: list[Event]) -> bool:
    """Tell whether each process by itself is in the order of its times."""
    times: dict[Hashable, list[float]] = {}
    for event in events:
        times.setdefault(event.process, []).append(_by_time(event))
    return all(map(_ascends, times.values()))


def _untied(events: list[Event]) -> list[Event]:
    """Order events that have the same time in files that were put together, so that they overlap.

    Nobody knows which of them came first. Each process keeps its own order. Operations begin as
    early as possible, and end as late as possible.
    """
    lines: dict[Hashable, deque[Event]] = {}
    for event in events:
        lines.setdefault(event.process, deque()).append(event)
    found: list[Event] = []
    while len(found) < len(events):
        beginning = [line for line in lines.values() if line and line[0].type is EventType.INVOKE]
        going_on = [line for line in lines.values() if len(line) > 1]
        for line in beginning or going_on or [line for line in lines.values() if line]:
            found.append(line.popleft())
    return found


def _by_time(event: Event) -> float:
    return event.time or event.fractional_time or 0
