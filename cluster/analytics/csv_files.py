"""Converts a CSV file, as spreadsheets and people save it, into Parquet.

The first pass stores the cells as text and learns the types. The second one converts them. Neither holds more
than one batch. `csv.Sniffer` is misled by titles and decimal commas, so `csv.reader` tries each separator.
"""

from __future__ import annotations

import contextlib
import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from cluster.analytics.cells import Column, converted
from cluster.analytics.unpack import unpacked_text
from cluster.system.text import LINE_CHARACTERS_MAX, TextError

_SEPARATORS: Final = ("\t", ";", ",", "|")
"""If two fit equally well, the earlier one wins."""
_SAMPLE_LINES: Final = 200
_BATCH_CHARACTERS: Final = 1 << 20
_NUMBER: Final = re.compile(r"[+-]?[\d.,]*\d")
_FIGURE: Final = re.compile(r"\W{0,3}\d")
"""The beginning of a number, a price or a date."""
_TOTAL: Final = re.compile(r"(?:(?:grand |sub)?totals?|sum|summe|gesamt)\b", re.I)
Row = tuple[int, list[str]]
"""The line on which a row begins, and its cells."""


def convert_csv(path: Path, target: Path) -> list[str]:
    """Write the table of a CSV file to `target`, and return warnings. Raises `TextError`, OSError."""
    csv.field_size_limit(max(csv.field_size_limit(), LINE_CHARACTERS_MAX))
    notes: list[str] = []
    texts = target.with_suffix(".text")
    with contextlib.closing(unpacked_text(path)) as pieces:
        lines = _lines(pieces, path)
        sample = list(islice(lines, _SAMPLE_LINES))
        separator, start = _layout(sample, path, notes)
        rows = _rows(chain(sample[start:], lines), separator, path, start)
        if (header := next(rows, None)) is None:
            raise TextError(path, "it is empty; a CSV file begins with the names of its columns")
        names, columns = _names(header, notes), [Column() for _ in header[1]]
        schema = pa.schema([(name, pa.string()) for name in names])
        with pa.ipc.new_stream(str(texts), schema) as writer:
            for batch in _batches(rows, header, path, notes):
                numbers = [number for number, _ in batch]
                arrays = [_trimmed(x) for x in zip(*(cells for _, cells in batch), strict=True)]
                for column, cells in zip(columns, arrays, strict=True):
                    column.add(cells, numbers)
                writer.write_batch(pa.record_batch(arrays, schema))
    proven = {column.proven(separator) for column in columns} - {None}
    usual, formats = proven.pop() if len(proven) == 1 else None, {}
    for name, given, column in zip(names, header[1], columns, strict=True):
        if given.strip() or column.filled:
            formats[name], warning = column.choose(separator, usual)
            notes += [f'the column "{name}" {warning}'] if warning else []
    schema = pa.schema({x: converted(pa.nulls(0, pa.string()), y).type for x, y in formats.items()})
    with pa.OSFile(str(texts)) as file, pq.ParquetWriter(target, schema) as writer:
        for part in pa.ipc.open_stream(file):
            writer.write(
                pa.record_batch([converted(part[x], y) for x, y in formats.items()], schema)
            )
    texts.unlink()
    return notes


def _lines(pieces: Iterable[str], path: Path) -> Iterator[str]:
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


def _rows(lines: Iterable[str], separator: str, path: Path, before: int = 0) -> Iterator[Row]:
    """Yield the rows that are not blank lines. `before` lines of the file precede `lines`."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    number = before + 1
    try:
        for cells in reader:
            if len(cells) > 1 or (cells and cells[0].strip()):
                yield number, cells
            number = before + reader.line_num + 1
    except csv.Error as error:
        reason = f'a quoted cell does not end properly ({error}); write a " inside a cell as ""'
        raise TextError(path, reason, line=number) from None


def _layout(sample: list[str], path: Path, notes: list[str]) -> tuple[str, int]:
    """Return the separator, and the number of lines above the header."""
    declared = re.fullmatch(r'"?sep=([^"\n ])"?\s*', sample[0], re.I)  # as Excel understands it
    skipped, found, tables = int(bool(declared)), {}, {}
    for separator in (declared[1],) if declared else _SEPARATORS:
        rows: list[Row] = []
        with contextlib.suppress(TextError):  # the sample may end inside a quoted cell
            for row in _rows(sample[skipped:], separator, path, skipped):
                rows += [row] if "".join(row[1]).strip() else []
        if rows:
            at = _header_in([cells for _, cells in rows])
            line, header = rows[at]
            fitting = sum(_used(x) <= len(header) <= len(x) for _, x in rows[at:])
            tables[separator] = rows
            found[separator] = (fitting if len(header) > 1 else 0), line - 1, at
    most = max((fitting for fitting, _, _ in found.values()), default=0)
    separator, *others = [x for x in found if found[x][0] == most > 0] or [
        declared[1] if declared else ","
    ]
    _, start, titles = found.get(separator, (0, skipped, 0))
    if titles and not declared and not _has_title(tables[separator], titles, tables.get(",", [])):
        notes.append("line 1 is taken as the header; if it is a title, put a blank line below it")
        return ",", 0
    if others:
        notes.append(
            f"the separator is taken to be {separator!r}, but {others[0]!r} would also fit"
        )
    if titles:
        notes.append(
            f"the header is in line {start + 1}; lines skipped above it: {start - skipped}"
        )
    return separator, start


def _has_title(rows: list[Row], titles: int, plain: list[Row]) -> bool:
    """Tell whether the first rows are titles. `plain` has the same lines, split at commas.

    If those are a table as they are, or if the first row has several cells, a title needs a sign: a gap below
    it, or names above figures. A separator after a space, as in `sleep | 5`, may be part of a text.
    """
    widths = {len(cells) for _, cells in plain}
    if len(widths) != 1 and _used(rows[0][1]) == 1:
        return True
    (line, header), body = rows[titles], [cells for _, cells in rows[titles + 1 :]]
    if line > rows[titles - 1][0] + 1:
        return True
    is_text = widths == {1} and len(rows[0][1]) == 1 and all(x.endswith(" ") for x in header[:-1])
    return not is_text and any(
        not _FIGURE.match(name) and 2 * sum(bool(_FIGURE.match(x)) for x in cells) > len(cells)
        for name, *cells in zip(header, *body, strict=False)
    )


def _used(cells: list[str]) -> int:
    """Return the width of a row without the empty cells at its end."""
    return max(at for at, cell in enumerate(cells, 1) if cell.strip())


def _header_in(rows: list[list[str]]) -> int:
    """Return the index of the header: the first row, unless that is narrower than the table."""
    if _used(rows[0]) == max(map(_used, rows)):
        return 0
    widths = Counter(map(len, rows))
    width = max(widths, key=lambda x: (widths[x], x))
    at = next((at for at, x in enumerate(rows) if len(x) >= width and _used(x) > 1), 0)
    if width == 1 and any(len(x) == 1 for x in rows[at:]):
        return 0  # one column, and a few cells contain the separator
    has_numbers = any(_NUMBER.fullmatch(cell.strip()) for cell in rows[at])
    is_header = not has_numbers or (
        at + 1 < len(rows) and not _NUMBER.fullmatch(rows[at][0]) and _used(rows[0]) == 1
    )
    return at if is_header and at + 1 < len(rows) else 0


def _names(header: Row, notes: list[str]) -> list[str]:
    line, cells = header
    names: dict[str, None] = {}
    for at, cell in enumerate(cells, 1):
        name = given = cell.replace("\0", "").strip() or f"column_{at}"
        while name in names:
            name += f"_{at}"
        if name != given:
            notes.append(f'the header repeats "{given}"; column {at} is named "{name}"')
        names[name] = None
    if number := next((x for x in names if _NUMBER.fullmatch(x)), None):
        notes.append(
            f"line {line} is taken as the header, but has {number!r}; if it is data, add a header"
        )
    return list(names)


def _batches(rows: Iterable[Row], header: Row, path: Path, notes: list[str]) -> Iterator[list[Row]]:
    batch, size, width = list[Row](), 0, len(header[1])
    odd, first, last = Counter[str](), dict[str, int](), header
    for row in rows:
        number, cells = row
        text = "".join(cells)
        if not text.strip() or cells == header[1]:
            what = "that repeat the header" if text.strip() else "with only empty cells"
            odd[what] += 1
            first.setdefault(what, number)
            continue
        if len(cells) != width:
            if len(cells) < width or "".join(cells[width:]).strip():
                reason = (
                    f"the header in line {header[0]} has {width} cells, but this row has {len(cells)};"
                    " put quotes around cells that contain the separator, and remove titles and footnotes"
                )
                raise TextError(path, reason, line=number)
            del cells[width:]
        batch.append(last := row)
        size += len(text) + width
        if size > _BATCH_CHARACTERS:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
    notes += [f"rows {x} are skipped: {n:,}, first in line {first[x]}" for x, n in odd.items()]
    if last is not header and _TOTAL.match(" ".join(last[1]).strip()):
        notes.append(
            f"line {last[0]} looks like a total, and is read as a row; exclude it from sums"
        )


def _trimmed(cells: Iterable[str]) -> pa.Array:
    texts = pc.utf8_trim_whitespace(pa.array(cells, pa.string()))
    return pc.if_else(pc.equal(texts, ""), None, texts)
