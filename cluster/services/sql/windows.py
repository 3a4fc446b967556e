"""The streaming operators that the engines lack: windows, and a join of two logs. They do no I/O.

Time is the time of the records. The *watermark* is the promise that no older record will follow. A result
leaves when the watermark has passed it, and never changes. The caller keeps late records away.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from cluster.services.sql.catalog import View
from cluster.services.sql.misfits import misfits_in, notices_in

Fields = dict[str, Any]
Result = tuple[int, Fields]
"""The time and the value of a record of the view."""
FUNCTIONS: Final = ("sum", "min", "max", "avg")
_NUMBER_MAX: Final = 1e100
"""A larger number stops the view, so that no sum overflows."""
_MERGES: Final[dict[str, Callable[[Any, Any], Any]]] = {"min": min, "max": max}


class Window(msgspec.Struct, array_like=True):
    """The records of one key with start ≤ time < end. For each aggregate: how many numbers, and their result."""

    start: int
    end: int
    rows: int = 0
    totals: list[tuple[int, int | float]] = []


class Stamp(msgspec.Struct, frozen=True, array_like=True):
    """The time and the place of a record."""

    time_ms: int
    log: str
    partition: int
    offset: int


class _StateKeywords(msgspec.Struct, kw_only=True):
    front: Stamp | None = None
    """The record with the highest time, as of the last step."""
    last_late: tuple[int, Stamp] | None = None
    """The time of the last dropped record, and the `front` that had overtaken it."""
    groups: bytes = b""
    """Of an SQL view: the partial aggregates, from `view_rows.packed`."""
    floats: list[str] = []
    """Of an SQL view: the columns that had only integers when it was created, and have become floats."""
    failure: str = ""
    """Why the view cannot take the next records."""
    unwritten: str = ""
    """Of an SQL view: the error that its query raises on the present groups, whose rows the log therefore lacks."""


class State(_StateKeywords):
    """All that a view must remember. Keys are the JSON text of the key columns."""

    offsets: list[dict[int, int]]
    """For each of its logs: the next offset of each partition."""
    newest: list[dict[int, int]]
    """Likewise: the highest time."""
    watermark: int = 0
    late: int = 0
    """How many records were dropped, because they were below the watermark."""
    missed: int = 0
    """How many offsets were trimmed or lost before the view could read them. Earlier views add results that are too large."""
    windows: dict[str, list[Window]] = {}
    waiting: dict[str, list[tuple[int, int, Fields]]] = {}
    """For a join: side, time and fields of the records that may still find a partner."""
    unread: dict[str, int] = {}
    """For each problem: the number of records that had it. Only views of earlier releases store misfits."""

    def count_unread(self, problem: str, records: int = 1) -> None:
        """Count records of which the view could not read something."""
        if records:
            self.unread[problem] = self.unread.get(problem, 0) + records

    def count_late(self, time_ms: int) -> None:
        """Count a record below the watermark."""
        self.late += 1
        if self.front is not None and self.front.time_ms >= self.watermark:
            self.last_late = time_ms, self.front

    def why_late(self) -> str:
        """Describe the last late record."""
        if self.last_late is None:
            return "a record is older than the watermark"
        time_ms, front = self.last_late
        return (
            f"a record is {(front.time_ms - time_ms) / 1000:,.3f} s older than offset"
            f" {front.offset} in partition {front.partition} of {front.log}"
        )

    def why_stopped(self) -> str:
        """Return why the view cannot follow its source; or ""."""
        return self.failure and f"it fails on newer records: {self.failure}"

    def warnings(self, view: View) -> list[str]:
        """Return one line for each problem."""
        late = f"{self.why_late()}, and is dropped; create the view again with more --lateness or with --drop-late"
        problems = {
            **{text: self.unread[x] for x, text in notices_in(self.unread).items()},
            **{x: n for x, n in self.unread.items() if misfits_in([x])},
            late: 0 if view.drops_late else self.late,
            "the record was trimmed or lost before the view read it, or its result is too large": self.missed,
        }
        unwritten = self.unwritten and f"its query fails on its present groups: {self.unwritten}"
        return [
            f"{view.name}: it is out of date, because {x}"
            for x in (self.why_stopped(), unwritten)
            if x
        ] + [
            f"{view.name}: {x} (records of its source: {n:,})"
            for x, n in sorted(problems.items())
            if n
        ]


class Operator:
    """Runs one view on its state."""

    def __init__(self, view: View, state: State) -> None:
        self._view, self._state = view, state

    def is_late(self, time_ms: int) -> bool:
        """Tell whether a record may belong to a result that has left."""
        view, watermark = self._view, self._state.watermark
        if view.kind not in ("tumble", "slide") or view.drops_late is not False:
            return time_ms < watermark
        step = view.step_ms or view.size_ms
        return time_ms + step - (time_ms - view.size_ms) % step <= watermark

    def add(self, side: int, time_ms: int, fields: Fields) -> Iterator[Result]:
        """Take a record of the view's log number `side`. Only a join has results at once."""
        view, values = self._view, [fields.get(name) for name in self._view.keys]
        key = msgspec.json.encode(values).decode()
        if view.kind == "join":
            if None not in values:  # as in SQL, NULL equals nothing
                yield from self._join(key, side, time_ms, fields)
            return
        numbers: list[Any] = [fields.get(column) for _, column in view.aggregates]
        totals = [
            (1, x) if type(x) in (int, float) and abs(x) < _NUMBER_MAX else (0, 0) for x in numbers
        ]
        for column in {
            column
            for (_, column), number, (count, _) in zip(
                view.aggregates, numbers, totals, strict=True
            )
            if number is not None and not count
        }:
            self._state.count_unread(
                f'the field "{column}" is not a usable number, and is left out'
            )
        windows = self._state.windows.setdefault(key, [])
        if view.kind == "session":
            new = Window(time_ms, time_ms + view.size_ms, 1, totals)
            for old in [x for x in windows if x.start < new.end and new.start < x.end]:
                windows.remove(old)
                self._merge(new, old)
            windows.append(new)
            return
        step = view.step_ms or view.size_ms
        for start in range(time_ms - time_ms % step, time_ms - view.size_ms, -step):
            new = Window(start, start + view.size_ms, 1, list(totals))
            if known := next((x for x in reversed(windows) if x.start == start), None):
                self._merge(known, new)
            else:
                windows.append(new)

    def _merge(self, window: Window, other: Window) -> None:
        window.start, window.end = min(window.start, other.start), max(window.end, other.end)
        window.rows += other.rows
        for at, (count, value) in enumerate(other.totals):
            before, total = window.totals[at]
            if count and before:
                merge = _MERGES.get(self._view.aggregates[at][0])
                window.totals[at] = before + count, merge(total, value) if merge else total + value
            elif count:
                window.totals[at] = count, value

    def _join(self, key: str, side: int, time_ms: int, fields: Fields) -> Iterator[Result]:
        waiting = self._state.waiting.setdefault(key, [])
        for other_side, other_ms, other in waiting:
            if other_side != side and abs(other_ms - time_ms) <= self._view.size_ms:
                left, right = (other, fields) if side else (fields, other)
                renamed = {
                    f"right_{x}" if x in left else x: y
                    for x, y in right.items()
                    if x not in self._view.keys
                }
                yield max(time_ms, other_ms), left | renamed
        waiting.append((side, time_ms, fields))

    def advance(self, watermark: int) -> list[Result]:
        """Raise the watermark. Return the windows that it closes, and forget what is no longer needed."""
        state, closed = self._state, []
        if watermark <= state.watermark:
            return []
        state.watermark = watermark
        for key, windows in state.windows.items():
            closed += [self._result(key, window) for window in windows if window.end <= watermark]
            windows[:] = [window for window in windows if window.end > watermark]
        for waiting in state.waiting.values():
            waiting[:] = [each for each in waiting if each[1] + self._view.size_ms >= watermark]
        state.windows = {key: own for key, own in state.windows.items() if own}
        state.waiting = {key: own for key, own in state.waiting.items() if own}
        return sorted(closed, key=lambda result: result[0])

    def _result(self, key: str, window: Window) -> Result:
        fields = {"start_ms": window.start, "end_ms": window.end}
        fields |= zip(self._view.keys, msgspec.json.decode(key), strict=True)
        result: Fields = {**fields, "count": window.rows}
        for (function, column), (count, total) in zip(
            self._view.aggregates, window.totals, strict=True
        ):
            result[f"{function}_{column}"] = (
                (total / count if function == "avg" else total) if count else None
            )
        return window.start, result
