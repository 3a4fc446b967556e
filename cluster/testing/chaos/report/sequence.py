"""A sequence diagram as SVG: a column for each participant, and a row for each message. Pure.

It takes any `MessageRecord`s and knows no protocol. Time runs down by one row per message, so it is not to scale.
"""

import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cluster.common.html.page import Element, element
from cluster.common.text import widths
from cluster.emulator.status.messages import GAP, MessageRecord, MessageRow, fold

ROWS_MAX: Final = 80
"""An election among 11 nodes takes 42 rows. A row adds about 600 bytes to the page."""
ROWS_AFTER_MIN: Final = 20
"""So many rows are kept for what follows the moment that the diagram is about."""
COLUMNS_MAX: Final = 32
"""With more participants, the least active ones share the last column."""
OTHERS: Final = "others"
_WIDTH: Final = 1_140
_LEFT: Final = 76
_LANES: Final = 520
_LINE: Final = 15
_LETTER: Final = 7.3
_TEXT_LETTERS_MIN: Final = 60
_LINES_MAX: Final = 3
_TOOLTIP_LETTERS_MAX: Final = 600


@dataclass(frozen=True, slots=True)
class Mark:
    """A line across the diagram, for something that is not a message. `style` is a CSS class."""

    at_us: int
    text: str
    style: str = ""


@dataclass(frozen=True, slots=True)
class Diagram:
    """The content of one SVG, and a sentence on what it leaves out (empty if nothing)."""

    elements: Sequence[Element]
    width: int
    height: int
    left_out: str


def diagram(
    records: Sequence[MessageRecord],
    focus_us: int,
    *,
    origin_us: int = 0,
    names: Sequence[str] = (),
    marks: Sequence[Mark] = (),
    background: Sequence[MessageRecord] = (),
) -> Diagram:
    """Draw the rows that are nearest to `focus_us`. `records` are in the order of time.

    Times are shown as seconds since `origin_us`. `names` get a column even if they have no message.
    The records of `background` are only counted.
    """
    rows: list[MessageRow | Mark] = [*fold(records), *marks, *_counted(background, marks)]
    rows.sort(key=_at_us)
    middle = bisect_right(rows, focus_us, key=_at_us)
    begin = max(0, middle - ROWS_MAX + min(ROWS_AFTER_MIN, len(rows) - middle))
    shown = rows[begin : begin + ROWS_MAX]
    sheet = _Sheet(_columns(shown, names), origin_us)
    for row in shown:
        sheet.add(row)
    return sheet.finish(_left_out(earlier=rows[:begin], later=rows[begin + ROWS_MAX :]))


def _counted(records: Sequence[MessageRecord], marks: Sequence[Mark]) -> list[MessageRow]:
    """Fold all records between two marks into one row, and those that never arrive into one per cause."""
    times = sorted(mark.at_us for mark in marks)
    rows: dict[tuple[int, str], list[MessageRecord]] = {}
    for record in records:
        cause = record.fate_text if record.failed else ""
        # A row shows the fate of its first record, which the others need not share.
        plain = (
            record if cause else replace(record, fate="", fault="", delayed=False, duplicate=False)
        )
        rows.setdefault((bisect_right(times, record.at_us), cause), []).append(plain)
    return [MessageRow(tuple(row)) for row in rows.values()]


def _at_us(row: MessageRow | Mark) -> int:
    return row.at_us if isinstance(row, Mark) else row.first.at_us


def _left_out(**sides: Sequence[MessageRow | Mark]) -> str:
    parts = [f"{len(rows):,} {side}" for side, rows in sides.items() if rows]
    return f"Rows left out: {' and '.join(parts)}." if parts else ""


def _columns(rows: Sequence[MessageRow | Mark], names: Sequence[str]) -> list[str]:
    """Return the participants, with n2 before n10."""
    counts = Counter(names)
    for row in rows:
        if isinstance(row, MessageRow):
            for record in row.records:
                counts.update(filter(None, (record.sender, record.receiver)))
    is_crowded = len(counts) > COLUMNS_MAX
    kept = [name for name, _ in counts.most_common(COLUMNS_MAX - is_crowded)]
    kept.sort(key=lambda name: re.sub(r"\d+", lambda number: number[0].zfill(20), name))
    return kept + ([OTHERS] if is_crowded else [])


class _Sheet:
    """Draws rows from top to bottom. The words of each row are to the right of the columns."""

    def __init__(self, columns: Sequence[str], origin_us: int) -> None:
        self._step = min(130, max(36, _LANES // max(1, len(columns))))
        self._xs: Mapping[str, float] = {
            name: _LEFT + (place + 0.5) * self._step for place, name in enumerate(columns)
        }
        self._text_x = _LEFT + len(columns) * self._step
        self._letters = max(_TEXT_LETTERS_MIN, int((_WIDTH - self._text_x) / _LETTER))
        self._origin_us = origin_us
        self._shapes: list[Element] = []
        self._y = 42

    def add(self, row: MessageRow | Mark) -> None:
        seconds = (_at_us(row) - self._origin_us) / 1e6
        time = element("text", "soft end", f"{seconds:.3f} s", x=_LEFT - 4, y=self._y + 4)
        self._shapes.append(time)
        if isinstance(row, Mark):
            line = f"M{_LEFT} {self._y}H{self._text_x - 6}"
            self._shapes.append(element("path", f"mark {row.style}", d=line))
            self._write(row.text, f"order {row.style}", row.text)
            return
        first, style, tooltip = row.first, _style(row), _tooltip(row)
        for sender, receiver in row.links:
            self._shapes += self._arrow(self._x(sender), self._x(receiver), row)
        if not row.links and first.sender:
            dot = element("circle", f"dot {style}", cx=self._x(first.sender), cy=self._y, r=4)
            self._shapes.append(dot)
        self._write(row.text, style, tooltip)

    def finish(self, left_out: str) -> Diagram:
        lanes = []
        for name, x in self._xs.items():
            short = widths.clip(name, int(self._step / _LETTER))
            lanes.append(element("path", "lane", d=f"M{x} 20V{self._y - 8}"))
            for y in (14, self._y + 6):
                lanes.append(element("text", "middle order", short, tooltip=name, x=x, y=y))
        width = round(self._text_x + self._letters * _LETTER)
        return Diagram([*lanes, *self._shapes], width, self._y + 12, left_out)

    def _x(self, name: str) -> float:
        return self._xs[name if name in self._xs else OTHERS]

    def _arrow(self, start: float, end: float, row: MessageRow) -> Iterator[Element]:
        """Draw an arrow. That of a message that never arrives ends in a cross before its receiver."""
        y, first, style = self._y, row.first, _style(row)
        sign = 1 if end > start else -1
        shaft = f"M{start} {y}H{end}" if start != end else f"M{start} {y - 7}h14v7h-14"
        head = f"m{-7 * sign} -4l{7 * sign} 4l{-7 * sign} 4"
        if first.failed and start != end:
            shaft, head = f"M{start} {y}H{end - 14 * sign}", "m-4 -4l8 8m0 -8l-8 8"
        yield element("path", f"arrow {style}", tooltip=_tooltip(row), d=shaft + head)
        room = int((abs(end - start) - 16) / _LETTER)
        if not row.folded and room >= min(8, len(first.kind)):
            label = widths.clip(first.kind, room)
            yield element("text", f"middle kind {style}", label, x=(start + end) / 2, y=y - 4)

    def _write(self, text: str, style: str, tooltip: str) -> None:
        """Write the words of a row, and go to the next row."""
        text = text[: self._letters * (_LINES_MAX + 1)]
        lines = widths.wrap(text, self._letters)
        if len(lines) > _LINES_MAX:
            rest = " ".join(lines[_LINES_MAX - 1 :])
            lines[_LINES_MAX - 1 :] = [widths.shorten(rest, self._letters)]
        tooltip = widths.clip(tooltip, _TOOLTIP_LETTERS_MAX)
        for line in lines or [""]:
            self._shapes.append(
                element("text", style, line, tooltip=tooltip, x=self._text_x, y=self._y + 4)
            )
            self._y += _LINE
        self._y += 6


def _style(row: MessageRow) -> str:
    first = row.first
    if first.failed or first.kind == GAP:
        return "failed"
    if first.fate_text:
        return "late"
    if row.folded:
        return "routine"
    return {True: "yes", False: "no", None: ""}[first.accepted]


def _tooltip(row: MessageRow) -> str:
    """Return the fields of a message, and how long it took."""
    if row.folded:
        return ""
    first = row.first
    lines = [f"{name}: {value}" for name, value in first.fields.items()]
    if first.received_us is not None:
        lines.insert(0, f"received after {(first.received_us - first.at_us) / 1000:.1f} ms")
    return widths.clip("\n".join([first.kind, *lines]), _TOOLTIP_LETTERS_MAX)
