"""A set that only grows: `add` adds one element, `read` returns all. Exact, in O(n log n).

Any two reads of such a set must be subsets of one another. That gives the order of all operations:
an add comes before the reads that contain its element, and after those that do not. So there is
only one order to compare with real time. The failures have the names of Jepsen's set-full:

* lost: acknowledged, but missing from the last read
* stale: missing from a read that began after another read returned it
* unexpected: never added

If an element is added twice, the first add that takes effect counts.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from cluster.check.history import NEVER, History, HistoryError, Operation, Status
from cluster.check.verdict import Finding, Verdict

NAME: Final = "set"
_SHOWN_MAX: Final = 10


@dataclass(slots=True)
class _Element:
    """An element: when its add began (`call`), and from when on it is certainly there (`ret`)."""

    add: Operation
    call: int
    ret: int = NEVER
    seen: bool = False


@dataclass(frozen=True, slots=True)
class _Read:
    operation: Operation
    elements: frozenset[Hashable]


class _ClashError(Exception):
    """Two operations contradict each other."""


def check_set(history: History) -> Finding:
    """Check a set. Raises HistoryError for an operation that is neither add nor read."""
    added = _added(history)
    reads, repeated = _reads(history)
    lost = unexpected = 0
    finding = Finding(NAME, Verdict.PASS, "")
    if not reads:
        finding.verdict, finding.reason = (
            Verdict.UNKNOWN,
            "nothing was read, so nothing can be checked",
        )
    else:
        last = max(reads, key=lambda read: read.operation.call)
        missing = [
            element for value, element in added.items()
            if element.ret < last.operation.call and value not in last.elements
        ]  # fmt: skip
        strange = [
            (value, read.operation)
            for read in reads for value in read.elements if value not in added
        ]  # fmt: skip
        lost, unexpected = len(missing), len({value for value, _ in strange})
        lines = [f"lost: {element.add}" for element in missing[:_SHOWN_MAX]]
        lines += [f"unexpected: {value!r} in {op}" for value, op in strange[:_SHOWN_MAX]]
        lines += [f"twice in one read: {text}" for text in repeated[:_SHOWN_MAX]]
        if not lines:
            lines = _order(added, reads)
        finding.lines = lines
        finding.verdict = Verdict.FAIL if lines else Verdict.PASS
        finding.reason = (
            lines[0] if lines else f"{len(added)} elements, {len(reads)} reads: the set only grows"
        )
        unread = sum(not one.seen and one.ret != NEVER for one in added.values())
        if unread and not lines:
            finding.reason += f"; no read follows {unread:,} acknowledged adds"
    finding.facts = {
        "added": len(added),
        "reads": len(reads),
        "lost": lost,
        "unexpected": unexpected,
        "duplicated": len(repeated),
    }
    return finding


def _added(history: History) -> dict[Hashable, _Element]:
    """Return every element that may have been added."""
    added: dict[Hashable, _Element] = {}
    for op in history.operations:
        if op.f not in ("add", "read"):
            raise HistoryError(
                op.line, f"{op.f!r} is not an operation of model set; expected add or read"
            )
        if op.f == "add" and op.status is not Status.FAIL:
            element = added.setdefault(op.argument, _Element(op, op.call))
            element.ret = min(element.ret, op.ret)
    return added


def _reads(history: History) -> tuple[list[_Read], list[str]]:
    """Return all reads, and those that contain an element twice."""
    reads, repeated = [], []
    for op in history.operations:
        if op.f != "read" or op.status is not Status.OK:
            continue
        if not isinstance(op.result, tuple | frozenset):
            raise HistoryError(op.line, f"a read returned {op.result!r}; expected a list")
        elements = frozenset(op.result)
        if len(elements) != len(op.result):
            repeated.append(str(op))
        reads.append(_Read(op, elements))
    return reads, repeated


def _order(added: dict[Hashable, _Element], reads: Sequence[_Read]) -> list[str]:
    """Put all operations in the only possible order. Return what contradicts it."""
    ordered = sorted(reads, key=lambda read: (len(read.elements), read.operation.call))
    time = _Time()
    seen: frozenset[Hashable] = frozenset()
    before: _Read | None = None
    try:
        for elements, same in groupby(ordered, key=lambda read: read.elements):
            together = list(same)
            if not seen <= elements:
                gone = next(iter(seen - elements))
                assert before is not None
                text = (
                    f"inconsistent reads: {before.operation} saw {gone!r}, but"
                    f" {together[0].operation} saw more elements without it"
                )
                return [text]
            for element in _by_call(added[value] for value in elements - seen):
                element.seen = True
                time.place(element.add, element.call, element.ret)
            for read in together:
                time.place(read.operation, read.operation.call, read.operation.ret)
            seen, before = elements, together[-1]
        for element in _by_call(e for e in added.values() if not e.seen and e.ret != NEVER):
            time.place(element.add, element.call, element.ret)
    except _ClashError as clash:
        return [str(clash)]
    return []


def _by_call(elements: Iterable[_Element]) -> list[_Element]:
    return sorted(elements, key=lambda element: element.call)


class _Time:
    """Follows an order of operations, and remembers which of them began last."""

    def __init__(self) -> None:
        self._call = -1
        self._operation: Operation | None = None

    def place(self, operation: Operation, call: int, ret: int) -> None:
        """Append an operation to the order. Raises _ClashError if it ended before an earlier one began."""
        if ret < self._call:
            assert self._operation is not None
            later, what = self._operation, "took place"
            if operation.f == "add" and later.f == "read":
                raise _ClashError(
                    f"stale: {later} misses an element that was added before it: {operation}"
                )
            raise _ClashError(
                f"{operation} {what} after {later} according to the reads, but ended first"
            )
        if call > self._call:
            self._call, self._operation = call, operation
