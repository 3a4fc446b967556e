"""Draws why a history is not linearizable: one HTML page without scripts or network, light and dark.

Time runs to the right, with one track per process. A bar is an operation from its invocation to its
completion. An open end means that the client got no answer. The numbers are the longest order that
explains its answers. Red marks what this order cannot explain.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.html.page import Element, element
from cluster.common.text import widths
from cluster.testing.check.history import NEVER, Operation, Status
from cluster.testing.check.linearizable.counterexample import Counterexample

_BEFORE_MAX: Final = 11
_AFTER_MAX: Final = 2
"""How many operations to draw before the failure and after it."""
_WIDTH: Final = 1150
_COLUMN_MIN: Final = 24
_COLUMN_MAX: Final = 56
"""Width of a column in pixels. The columns share the width of the page."""
_LETTER: Final = 7.3
_LANE: Final = 46
_LEFT_MIN: Final = 92
_NAME_MAX: Final = 12
"""Letters of a process's name."""
_RIGHT: Final = 80
"""Room for the text of the last bars."""
_TOP: Final = 14
_LABEL_MAX: Final = 40


@dataclass(frozen=True, slots=True)
class Window:
    """The operations around a failure, as a chart and a table. `at_s`: when the first culprit began."""

    summary: str
    reason: str
    at_s: float | None
    elements: Sequence[Element]
    width: int
    height: int
    columns: Sequence[str]
    rows: Sequence[Sequence[object]]


@dataclass(frozen=True, slots=True)
class _Bar:
    """One operation in the picture. `start` and `end` are columns, one per drawn event."""

    operation: Operation
    lane: int
    start: int
    end: int
    is_open: bool
    place: int | None
    """Its number in the order; None if it is not in the order."""
    is_bad: bool


def window(example: Counterexample) -> Window:
    """Choose the operations around a failure, and lay them out."""
    places = _places(example)
    shown = _shown(example, places)
    bars, lanes, columns = _bars(shown, example, places)
    labels = [f"process {process[:_NAME_MAX]}" for process in lanes]
    left = max([_LEFT_MIN, *(round(len(label) * _LETTER) + 10 for label in labels)])
    column = min(_COLUMN_MAX, max(_COLUMN_MIN, (_WIDTH - left - _RIGHT) // columns))
    width = left + columns * column + _RIGHT
    summary = "" if example.key is None else f"key {example.key!r}, "
    summary += f"{len(shown)} of {len(example.operations)} operations around the failure"
    if hidden := len(example.operations) - len(shown):
        summary += f" ({hidden} more are not drawn)"
    began_ns = example.culprits[0].call_ns if example.culprits else None
    return Window(
        summary=summary,
        reason=example.reason[:1].upper() + example.reason[1:] + ".",
        at_s=None if began_ns is None else began_ns / 1e9,
        elements=list(_chart(bars, labels, column, left, width)),
        width=width,
        height=_TOP * 2 + len(lanes) * _LANE,
        columns=("#", "operation", "state after it") if example.stuck else (),
        rows=_rows(example),
    )


def _places(example: Counterexample) -> dict[int, int]:
    """Return the number in the order of each operation, by the operation's own number."""
    prefix = example.stuck.prefix if example.stuck else ()
    return {placed.operation.number: place for place, placed in enumerate(prefix, 1)}


def _blocking(example: Counterexample) -> set[int]:
    """Return the operation at which the longest order ends; without an order, all culprits."""
    if example.stuck and example.stuck.next:
        return {example.stuck.next[0][0].number}
    return {op.number for op in example.culprits}


def _shown(example: Counterexample, places: dict[int, int]) -> list[Operation]:
    """Choose the operations to draw: those that cannot follow, and some before and after them."""
    bad = {op.number for op in example.culprits} | _blocking(example)
    first = max(0, len(places) - _BEFORE_MAX)
    near = [op for op in example.operations if places.get(op.number, 0) > first]
    chosen = {op.number for op in near} | bad
    last = max((op.call for op in example.operations if op.number in chosen), default=0)
    after = [op for op in example.operations if op.call > last and op.status is not Status.FAIL]
    chosen |= {op.number for op in after[:_AFTER_MAX]}
    return [op for op in example.operations if op.number in chosen]


def _bars(
    shown: Sequence[Operation], example: Counterexample, places: dict[int, int]
) -> tuple[list[_Bar], list[str], int]:
    """Place the operations: tracks by process, columns by event."""
    ends = [op.ret for op in shown if op.ret != NEVER]
    columns = {rank: n for n, rank in enumerate(sorted({op.call for op in shown} | set(ends)))}
    processes = sorted({str(op.process) for op in shown}, key=lambda name: (len(name), name))
    blocking = _blocking(example)
    bars = []
    for op in shown:
        lane = processes.index(str(op.process))
        is_open = op.ret == NEVER
        end = len(columns) if is_open else columns[op.ret]
        place = places.get(op.number)
        bars.append(_Bar(op, lane, columns[op.call], end, is_open, place, op.number in blocking))
    return bars, processes, len(columns) + 1


def _chart(
    bars: Sequence[_Bar], labels: Sequence[str], column: int, left: int, width: int
) -> Iterator[Element]:
    for lane, label in enumerate(labels):
        y = _TOP + lane * _LANE + _LANE / 2
        yield element("line", "lane", x1=left, x2=width, y1=y, y2=y)
        yield element("text", "soft", label, x=4, y=y + 4)
    for number, bar in enumerate(bars):
        following = [other.start for other in bars[number + 1 :] if other.lane == bar.lane]
        end = following[0] * column if following else width - left
        yield from _bar(bar, column, left, end - bar.start * column)


def _bar(bar: _Bar, column: int, left: int, space: int) -> Iterator[Element]:
    """Draw one bar. Its text may continue after it, up to the next bar in its track (`space`)."""
    x, y = left + bar.start * column + 2, _TOP + bar.lane * _LANE + 8
    width = max(column - 4, (bar.end - bar.start) * column - 4)
    kind = " bad" if bar.is_bad else " placed" if bar.place else ""
    kind += " open" if bar.is_open else ""
    label = _label(bar.operation)
    number = f"{bar.place} " if bar.place else ""
    fits = (len(number) + widths.cells(label)) * _LETTER + 10 <= width
    room = int((space - 8 - (0 if fits else width)) / _LETTER)
    short = label if fits else widths.clip(label, room)
    words = x + (6 + len(number) * _LETTER if fits else max(width, len(number) * _LETTER) + 6)
    tip = f"{number}{bar.operation}"
    yield element("rect", f"bar{kind}", tooltip=tip, x=x, y=y, width=width, height=_LANE - 16, rx=5)
    yield element("text", "order", number.strip(), tooltip=tip, x=x + 6, y=y + 19)
    yield element("text", "inside" if fits else "behind", short, tooltip=tip, x=words, y=y + 19)


def _label(operation: Operation) -> str:
    """Return a short text for a bar."""
    value = operation.argument if operation.argument is not None else operation.result
    text = "nil" if value is None else value if isinstance(value, str) else repr(value)
    arrow = " → " if operation.argument is None and operation.status is Status.OK else " "
    text = text or "''"
    if len(text) > _LABEL_MAX:
        text = f"…{text[-_LABEL_MAX:]}"
    return f"{operation.f}{arrow if value is not None or arrow == ' → ' else ''}{text}".strip()


def _rows(example: Counterexample) -> Sequence[Sequence[object]]:
    """Return the last operations of the order with their states, and those that cannot follow."""
    if example.stuck is None:
        return [(op,) for op in example.culprits]
    order = [(n, x.operation, x.state) for n, x in enumerate(example.stuck.prefix, 1)]
    return [*order[-_BEFORE_MAX:], *(("✗", op, why) for op, why in example.stuck.next)]
