"""Splits the text of a CSV file into rows, and finds the quotes that may not be meant as quotes."""

import csv
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from cluster.common.text.plain import LINE_CHARACTERS_MAX, TextError


class Row(NamedTuple):
    """One record. It has several lines if a quoted cell does."""

    line: int
    cells: list[str]
    text: str
    """As it is in the file."""


def all_lines(pieces: Iterable[str], path: Path) -> Iterator[str]:
    """Unlike `lines_of`, keep blank lines: they may be part of a quoted cell."""
    rest, count = "", 0
    for piece in pieces:
        *ended, rest = (rest + piece).split("\n")
        count += len(ended)
        yield from (f"{line}\n" for line in ended)
        if len(rest) > LINE_CHARACTERS_MAX:
            reason = f"it is longer than the limit of {LINE_CHARACTERS_MAX:,} characters"
            raise TextError(path, reason, line=count + 1)
    yield rest


def rows_of(lines: Iterable[str], separator: str, path: Path, before: int) -> Iterator[Row]:
    """Yield the rows that are not blank lines. `before` lines of the file precede `lines`."""
    taken: list[str] = []

    def remembered() -> Iterator[str]:
        for line in lines:
            taken.append(line)
            yield line

    csv.field_size_limit(max(csv.field_size_limit(), LINE_CHARACTERS_MAX))
    reader = csv.reader(remembered(), delimiter=separator, skipinitialspace=True, strict=True)
    number = before + 1
    try:
        for cells in reader:
            text = "".join(taken)
            if len(cells) > 1 or text.strip():
                yield Row(number, cells, text)
            number += len(taken)
            taken.clear()
    except csv.Error as error:
        reason = f'a quoted cell does not end properly ({error}); write a " inside a cell as ""'
        raise TextError(path, reason, line=number) from None


def trimmed(row: Row) -> list[str]:
    """Return the cells without the spaces around them. Spaces inside quotes stay."""
    cells = list(map(str.strip, row.cells))
    if '"' in row.text and cells != row.cells:
        at = 0  # `csv.reader` does not say which cells had quotes, so find each one in the text
        for index, cell in enumerate(row.cells):
            while row.text.startswith(" ", at):
                at += 1
            if row.text.startswith('"', at):
                cells[index] = cell
                at += 2 + cell.count('"')
            at += len(cell) + 1
    return cells


def joined_lines(row: Row, separator: str) -> list[list[str]]:
    """Return the cells of each line if stray quotes may have joined several rows into this one.

    The sign is that both its first and its last line have enough separators for a whole row.
    """
    if row.text.find("\n", 0, -1) < 0:
        return []
    lines = [line.split(separator) for line in row.text.removesuffix("\n").split("\n")]
    return lines if min(len(lines[0]), len(lines[-1])) >= len(row.cells) else []
