"""A set that only grows: `add` adds one element, `read` returns all. Exact, in O(n log n).

Any two reads of such a set must be subsets of one another. That gives the order of all operations:
an add comes before the reads that contain its element, and after those that do not. So there is
only one order to compare with real time. The failures have the names of Jepsen's set-full:

* lost: acknowledged, but missing from the last read
* stale: missing from a read that began after another read returned it
* unexpected: never added

If an element is added twice, the first add that takes effect counts.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import NEVER, History, HistoryError, Operation, Status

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
    """Two operations contradict each other. Its argument is the `Anomaly`."""


def check_set(history: History) -> Finding:
    """Check a set. Raises HistoryError for an operation that is neither add nor read."""
    added = _added(history)
    reads, repeated = _reads(history)
    facts = {"added": len(added), "reads": len(reads), "lost": 0, "unexpected": 0}
    facts["duplicated"] = len(repeated)
    if not reads:
        reason = "nothing was read, so nothing can be checked"
        return Finding(NAME, Verdict.UNKNOWN, reason, [], facts)
    lost = _lost(added, reads)
    strange: dict[Hashable, Operation] = {}
    for read in reads:
        for value in read.elements.difference(added):
            strange.setdefault(value, read.operation)
    facts |= {"lost": len(lost), "unexpected": len(strange)}
    kinds = (
        lost,
        [Anomaly("unexpected", f"unexpected: {x!r} in {op}", [op]) for x, op in strange.items()],
        [Anomaly("duplicate", f"twice in one read: {op}", [op]) for op in repeated],
    )
    if wrong := [one for kind in kinds for one in kind] or _order(added, reads):
        finding = listed(NAME, wrong, facts)
        lines = [one.text for kind in kinds for one in kind[:_SHOWN_MAX]]
        return finding.changed(lines=lines or finding.lines)
    reason = f"{len(added)} elements, {len(reads)} reads: the set only grows"
    if unread := sum(not one.seen and one.ret != NEVER for one in added.values()):
        reason += f"; no read follows {unread:,} acknowledged adds"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def _lost(added: dict[Hashable, _Element], reads: Sequence[_Read]) -> list[Anomaly]:
    """Return an anomaly for each acknowledged element that the last read lacks."""
    last = max(reads, key=lambda read: read.operation.call)
    missing = {
        value: element.add
        for value, element in added.items()
        if element.ret < last.operation.call and value not in last.elements
    }
    vanished = {
        value: (before.operation, read.operation)
        for before, read in pairwise(reads if missing else ())
        for value in before.elements - read.elements
    }
    return [
        Anomaly("lost", f"lost: {add}", [add, last.operation], between=vanished.get(value))
        for value, add in missing.items()
    ]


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


def _reads(history: History) -> tuple[list[_Read], list[Operation]]:
    """Return all reads, and those that contain an element twice."""
    reads, repeated = [], []
    for op in history.operations:
        if op.f != "read" or op.status is not Status.OK:
            continue
        if not isinstance(op.result, tuple | frozenset):
            raise HistoryError(op.line, f"a read returned {op.result!r}; expected a list")
        elements = frozenset(op.result)
        if len(elements) != len(op.result):
            repeated.append(op)
        reads.append(_Read(op, elements))
    return reads, repeated


def _order(added: dict[Hashable, _Element], reads: Sequence[_Read]) -> list[Anomaly]:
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
                return [
                    Anomaly("inconsistent-reads", text, [together[0].operation, before.operation])
                ]
            for element in _by_call(added[value] for value in elements - seen):
                element.seen = True
                time.place(element.add, element.call, element.ret)
            for read in together:
                time.place(read.operation, read.operation.call, read.operation.ret)
            seen, before = elements, together[-1]
        for element in _by_call(e for e in added.values() if not e.seen and e.ret != NEVER):
            time.place(element.add, element.call, element.ret)
    except _ClashError as clash:
        return [clash.args[0]]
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
                text = f"stale: {later} misses an element that was added before it: {operation}"
                raise _ClashError(Anomaly("stale", text, [later, operation]))
            text = f"{operation} {what} after {later} according to the reads, but ended first"
            raise _ClashError(Anomaly("inconsistent-reads", text, [later, operation]))
        if call > self._call:
            self._call, self._operation = call, operation
