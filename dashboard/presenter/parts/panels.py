"""What the pages have in common: tables, labelled values, and advice where there is nothing to show.

A row is a tuple of spans, and a span is (text, style name).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from dashboard.presenter.text import (
    Align,
    Row,
    Span,
    byte_rate,
    cells,
    clip,
    highlighted,
    padded,
    wrapped,
)

_GAP: Final = 2
_TEXT_WIDTH_MAX: Final = 100


class Column(NamedTuple):
    """A column is as wide as its content. A narrow table leaves out the `optional` ones, from the right."""

    title: str
    align: Align = "right"
    optional: bool = False
    width_max: int = 1_000


def table(
    columns: Sequence[Column],
    rows: Sequence[Sequence[Span | str]],
    width: int,
    chosen: int | None = None,
) -> list[Row]:
    """Return a table of `width` cells: a row of titles, and then `rows`. The row with index `chosen` has the cursor."""
    lines = [[(column.title, "dim") for column in columns]]
    lines += [[(cell, "text") if isinstance(cell, str) else cell for cell in row] for row in rows]
    widths = {
        index: min(column.width_max, max(cells(line[index][0]) for line in lines))
        for index, column in enumerate(columns)
    }
    for index in reversed(range(len(columns))):
        if columns[index].optional and sum(widths.values()) + _GAP * len(widths) > width:
            del widths[index]
    drawn: list[Row] = []
    for place, line in enumerate(lines, -1):  # the titles are -1, so that `rows` count from 0
        spans: list[Span] = [("▸" if place == chosen else " ", "cursor")]
        remaining = width - 1
        for index, column_width in widths.items():
            text = clip(line[index][0], min(column_width, remaining))
            text_width = cells(text)
            before = (
                max(0, min(column_width, remaining) - text_width)
                if columns[index].align == "right"
                else 0
            )
            after = min(column_width + _GAP, remaining) - text_width - before
            spans += [(" " * before, "text"), (text, line[index][1]), (" " * after, "text")]
            remaining -= column_width + _GAP
        drawn.append(highlighted((*spans, (" " * remaining, "text")), when=place == chosen))
    return drawn


def labelled(values: Sequence[tuple[str, Span | str]], width: int) -> list[Row]:
    """Return a row for each label and its value, with the values aligned. A long value wraps within its column."""
    indent = max((cells(label) for label, _ in values), default=0) + 1 + _GAP
    rows: list[Row] = []
    for label, value in values:
        span = (value, "text") if isinstance(value, str) else value
        for number, row in enumerate(wrapped([span], width - indent)):
            prefix = f" {label}" if number == 0 else " "
            rows.append(((padded(prefix, indent), "dim"), *row))
    return rows


def paragraph(text: str, width: int, style: str = "dim") -> list[Row]:
    """Return a text with a margin on both sides."""
    return wrapped([(f" {text}", style)], min(_TEXT_WIDTH_MAX, width - 1), indent=1)


def advice(text: str, width: int, *commands: str) -> list[Row]:
    """Return the rows of an empty page: `text` says why it is empty, and the raftdeck `commands` would fill it."""
    rows = [(), *paragraph(text, width, "text"), ()]
    for command in commands:
        rows += wrapped([(f"   raftdeck {command}", "key2")], width - 1, indent=5)
    return rows


def byte_size(size: float) -> str:
    """Format bytes with the decimal units that rates have: 850 B, 1.2 kB, 19 MB."""
    return byte_rate(size).removesuffix("/s")
