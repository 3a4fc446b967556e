"""Converts CSV files, as spreadsheets and people save them, into one Parquet file.

The first pass stores the cells as text and learns the types. The second one converts them. Neither holds more
than one batch. `csv.Sniffer` is misled by titles and decimal commas, so `csv.reader` tries each separator.
"""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from cluster.common.text.plain import TextError
from cluster.services.sql.cells import Column, Format, agreed, converted, type_of
from cluster.services.sql.csv_rows import Row, all_lines, joined_lines, rows_of, trimmed
from cluster.services.sql.listing import Listing, check_keys
from cluster.services.sql.unpack import format_suffix, unpacked_text

_SEPARATORS: Final = ("\t", ";", ",", "|")
"""If two fit equally well, the earlier one wins."""
_SAMPLE_LINES: Final = 200
_BATCH_CHARACTERS: Final = 1 << 20
_COLUMN_CHARACTERS: Final = 2_048
"""Each column of a batch costs about 1 ms, however few its cells are. So a wide file gets larger batches."""
_BATCH_CHARACTERS_MAX: Final = 8 << 20
"""About 100 MB, if the cells are short strings of Python."""
_NUMBER: Final = re.compile(r"[+-]?[\d.,]*\d")
_FIGURE: Final = re.compile(r"\W{0,3}\d")
"""The beginning of a number, a price or a date."""
_TOTAL: Final = re.compile(r"(?:(?:grand |sub)?totals?|sum|summe|gesamt)\b", re.I)


class _Scan(NamedTuple):
    """The result of the first pass over one file."""

    texts: Path
    separator: str
    columns: dict[str, Column]
    notes: list[str]


def convert_csv(paths: Listing, target: Path) -> list[str]:
    """Write the rows of all files to `target`, and return warnings. Raises `TextError`, OSError."""
    scans = {x: _scan(x, target.with_suffix(f".{at}.text")) for at, x in enumerate(paths)}
    formats = _formats(scans)
    check_keys(paths, {name for own in formats.values() for name in own})
    types: dict[str, pa.DataType] = {}
    for path, keys in paths.items():
        types |= {name: type_of(form) for name, form in formats[path].items()}
        types |= dict.fromkeys(keys, pa.string())
    with pq.ParquetWriter(target, schema := pa.schema(types)) as writer:
        for path, scan in scans.items():
            with pa.OSFile(str(scan.texts)) as file:
                for part in pa.ipc.open_stream(file):
                    arrays = [
                        converted(part[name], formats[path][name])
                        if name in formats[path]
                        else pa.repeat(pa.scalar(paths[path].get(name), kind), len(part))
                        for name, kind in types.items()
                    ]
                    writer.write(pa.record_batch(arrays, schema))
            scan.texts.unlink()
    return [f"{path}: {note}" for path, scan in scans.items() for note in scan.notes]


def _formats(scans: dict[Path, _Scan]) -> dict[Path, dict[str, Format]]:
    """Choose the format of each column in each file, and add to the notes."""
    proven = {
        path: {form for x in scan.columns.values() if (form := x.proven(scan.separator))}
        for path, scan in scans.items()
    }
    everywhere = {(scans[path].separator, form) for path in scans for form in proven[path]}
    usual = {}
    for path, scan in scans.items():
        marks = proven[path] or {form for x, form in everywhere if x == scan.separator}
        usual[path] = next(iter(marks)) if len(marks) == 1 else None
    formats: dict[Path, dict[str, Format]] = {path: {} for path in scans}
    for name in dict.fromkeys(name for scan in scans.values() for name in scan.columns):
        columns = {path: x.columns[name] for path, x in scans.items() if name in x.columns}
        own = {path: x.choose(scans[path].separator, usual[path]) for path, x in columns.items()}
        for path, (form, warning) in agreed(columns, own).items():
            formats[path][name] = form
            if warning:
                scans[path].notes.append(f'the column "{name}" {warning}')
        if lacking := [x for path, x in scans.items() if path not in columns]:
            lacking[0].notes.append(
                f'the column "{name}" is missing, and is read as NULL (files: {len(lacking):,})'
            )
    return formats


def _scan(path: Path, texts: Path) -> _Scan:
    notes: list[str] = []
    with contextlib.closing(unpacked_text(path)) as pieces:
        lines = all_lines(pieces, path)
        sample = list(islice(lines, _SAMPLE_LINES))
        separator, start = _layout(sample, path, notes)
        rows = rows_of(chain(sample[start:], lines), separator, path, start)
        rows = _checked(rows, separator, path, notes)
        if (header := next(rows, None)) is None:
            raise TextError(
                path, "it is empty; a CSV file must begin with the names of its columns"
            )
        columns = {name: Column() for name in _names(header, notes)}
        schema = pa.schema(dict.fromkeys(columns, pa.string()))
        with pa.ipc.new_stream(str(texts), schema) as writer:
            for numbers, batch in _batches(rows, header, path, notes):
                arrays = [pa.array(x, pa.string()) for x in zip(*batch, strict=True)]
                for column, cells in zip(columns.values(), arrays, strict=True):
                    column.add(cells, numbers)
                writer.write_batch(pa.record_batch(arrays, schema))
    named = zip(columns.items(), header.cells, strict=True)
    used = {name: column for (name, column), given in named if given.strip() or column.filled}
    return _Scan(texts, separator, used, notes)


def _checked(rows: Iterable[Row], separator: str, path: Path, notes: list[str]) -> Iterator[Row]:
    """Trim the cells, and report quotes that may have joined rows."""
    count, first = 0, ""
    remedy = 'if a " is part of a cell, write it as "" and put quotes around the cell'
    for row in rows:
        if lines := joined_lines(row, separator):
            span = f"lines {row.line} to {row.line + len(lines) - 1}"
            are_lone = all('"' in map(str.strip, x) for x in (lines[0], lines[-1]))
            if are_lone and format_suffix(path) == ".tsv":
                raise TextError(path, f"quotes join {span}; {remedy}", line=row.line)
            count, first = count + 1, first or span
        row.cells[:] = trimmed(row)
        yield row
    if count:
        notes.append(
            f"quotes join {first} into one row, but they look like separate rows (places: {count:,}); {remedy}"
        )


def _layout(sample: list[str], path: Path, notes: list[str]) -> tuple[str, int]:
    """Return the separator, and the number of lines above the header."""
    declared = re.fullmatch(r'"?sep=([^"\n ])"?\s*', sample[0], re.I)  # as Excel understands it
    skipped, found, tables = int(bool(declared)), {}, {}
    for separator in (declared[1],) if declared else _SEPARATORS:
        rows: list[Row] = []
        with contextlib.suppress(TextError):  # the sample may end inside a quoted cell
            for row in rows_of(sample[skipped:], separator, path, skipped):
                rows += [row] if "".join(row.cells).strip() else []
        if rows:
            at = _header_in([row.cells for row in rows])
            line, header, _ = rows[at]
            fitting = sum(_used(x) <= len(header) <= len(x) for _, x, _ in rows[at:])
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
    widths = {len(row.cells) for row in plain}
    if len(widths) != 1 and _used(rows[0].cells) == 1:
        return True
    (line, header, _), body = rows[titles], [row.cells for row in rows[titles + 1 :]]
    if line > rows[titles - 1].line + 1:
        return True
    is_text = (
        widths == {1} and len(rows[0].cells) == 1 and all(x.endswith(" ") for x in header[:-1])
    )
    return not is_text and any(
        not _FIGURE.match(name) and 2 * sum(bool(_FIGURE.match(x)) for x in cells) > len(cells)
        for name, *cells in zip(header, *body, strict=False)
    )


def _used(cells: list[str]) -> int:
    """Return the width of a row without the empty cells at its end."""
    return next(at for at in range(len(cells), 0, -1) if cells[at - 1].strip())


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
    line, cells, _ = header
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


def _batches(
    rows: Iterable[Row], header: Row, path: Path, notes: list[str]
) -> Iterator[tuple[list[int], list[list[str]]]]:
    """Yield the line numbers and the cells of the rows that have data."""
    numbers, batch, size, width = list[int](), list[list[str]](), 0, len(header.cells)
    odd, first, last = Counter[str](), dict[str, int](), header
    size_max = min(max(_BATCH_CHARACTERS, width * _COLUMN_CHARACTERS), _BATCH_CHARACTERS_MAX)
    for row in rows:
        number, cells, _ = row
        text = "".join(cells)
        if not text or cells == header.cells:
            what = "that repeat the header" if text else "with only empty cells"
            odd[what] += 1
            first.setdefault(what, number)
            continue
        if len(cells) != width:
            if len(cells) < width or "".join(cells[width:]).strip():
                reason = (
                    f"the header in line {header.line} has {width} cells, but this row has {len(cells)};"
                    " put quotes around cells that contain the separator, and remove titles and footnotes"
                )
                raise TextError(path, reason, line=number)
            del cells[width:]
        last = row
        numbers.append(number)
        batch.append(cells)
        size += len(text) + width
        if size > size_max:
            yield numbers, batch
            numbers, batch, size = [], [], 0
    if batch:
        yield numbers, batch
    notes += [f"rows {x} are skipped: {n:,}, first in line {first[x]}" for x, n in odd.items()]
    if last is not header and _TOTAL.match(" ".join(last.cells).strip()):
        notes.append(
            f"line {last.line} looks like a total, and is read as a row; exclude it from sums"
        )
