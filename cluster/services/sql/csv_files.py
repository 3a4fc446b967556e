"""Converts CSV files, as spreadsheets and people save them, into one Parquet file.

The first pass stores the cells as text and learns the types. The second one converts them. Neither holds more
than one batch. `csv.Sniffer` is misled by titles and decimal commas, so `csv.reader` tries each separator.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from cluster.common.text.plain import TextError
from cluster.services.sql.cells import TEXT, Column, Format, agreed, converted, type_of
from cluster.services.sql.csv_doubts import FileColumn, reading_of
from cluster.services.sql.csv_rows import Row, all_lines, joined_lines, rows_of, trimmed
from cluster.services.sql.doubts import CODES, TYPED, Converted, Doubt, Doubts
from cluster.services.sql.listing import Listing, check_keys
from cluster.services.sql.misfits import REFUSAL
from cluster.services.sql.syntax import quoted
from cluster.services.sql.totals import Finder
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
_LINE: Final = "\0line"
"""In the texts of the first pass: the column with the line of each row. No name of a header has that sign."""


class _Scan(NamedTuple):
    """The result of the first pass over one file."""

    texts: Path
    separator: str
    columns: dict[str, Column]
    names: list[str]
    """Also of the empty columns that have no name, which `columns` lacks."""
    notes: list[str]
    totals: Finder
    doubt: str
    """See `Doubts.layout`."""

    def batches(self) -> Iterator[pa.RecordBatch]:
        with pa.OSFile(str(self.texts)) as file:
            yield from pa.ipc.open_stream(file)

    def cells(self, name: str) -> Iterator[tuple[pa.Array, pa.Array]]:
        return ((x[name], x[_LINE]) for x in self.batches())


class _Layout(NamedTuple):
    separator: str
    start: int
    """The number of lines above the header."""
    doubt: str = ""
    is_declared: bool = False
    """Whether the line above the header is one such as `sep=;`."""


class _Typing:
    """The type of one column in all files that have it, and its second reading, if it is doubtful."""

    def __init__(self, name: str, files: dict[Path, FileColumn]) -> None:
        self._name = name
        self._columns = {path: x.column for path, x in files.items()}
        own = {path: x.column.choose(x.separator, x.usual) for path, x in files.items()}
        self._forms = agreed(self._columns, own)
        form = next(iter(self._forms.values()))
        filled = [x for x in self._columns.values() if x.has_values]
        self._reading = reading_of(name, files) if form is TEXT else None
        self._has_codes = (
            bool(form.grouping)
            and any(x.may_have_codes for x in filled)
            and not self._spells_a_number_twice(files)
        )
        self.types = {name: type_of(form)}
        """Of the columns in the copy."""
        if self._reading:
            self.types |= {TYPED(name): self._reading.type, REFUSAL(name): pa.string()}
        elif self._has_codes:
            self.types = {name: pa.string(), TYPED(name): type_of(form)}

    def _spells_a_number_twice(self, files: dict[Path, FileColumn]) -> bool:
        """As text, 5 and +5 would be two values in a group or a join."""
        spellings: dict[float, str] = {}
        for path, file in files.items():
            for cells, _ in file.cells():
                texts = cells.unique()
                values = converted(texts, self._forms[path])
                for value, text in zip(values.to_pylist(), texts.to_pylist(), strict=True):
                    if value is not None and spellings.setdefault(value, text) != text:
                        return True
        return False

    def arrays(self, path: Path, texts: pa.RecordBatch) -> list[pa.Array]:
        """Convert the next rows of a file into `types`."""
        if path not in self._forms:
            return [pa.nulls(len(texts), x) for x in self.types.values()]
        cells = texts[self._name]
        values = converted(cells, self._forms[path])
        if self._reading:
            return [values, *self._reading.add(path, cells, texts[_LINE])]
        if self._has_codes:
            return [pc.if_else(values.is_valid(), cells, None), values]
        return [values]

    def doubt(self) -> Doubt | None:
        """Ask after the last call of `arrays`."""
        if self._reading:
            return self._reading.doubt()
        return CODES if self._has_codes else None


def convert_csv(paths: Listing, target: Path) -> Converted:
    """Write the rows of all files to `target`. Raises `TextError`, OSError."""
    scans = {x: _scan(x, target.with_suffix(f".{at}.text")) for at, x in enumerate(paths)}
    typings = _typings(scans)
    check_keys(paths, typings)
    keys = list(dict.fromkeys(key for own in paths.values() for key in own))
    types = {name: kind for x in typings.values() for name, kind in x.types.items()}
    schema = pa.schema(types | dict.fromkeys(keys, pa.string()))
    doubts = Doubts(layout=next((x.doubt for x in scans.values() if x.doubt), ""))
    doubts.add_renames({path: x.columns for path, x in scans.items()})
    with pq.ParquetWriter(target, schema) as writer:
        for path, scan in scans.items():
            for texts in scan.batches():
                arrays = [x for typing in typings.values() for x in typing.arrays(path, texts)]
                arrays += [
                    pa.repeat(pa.scalar(paths[path].get(x), pa.string()), len(texts)) for x in keys
                ]
                rows = pa.record_batch(arrays, schema)
                doubts.totals += scan.totals.totals_in(rows, texts[_LINE], scan.names)
                writer.write(rows)
            scan.texts.unlink()
    doubts.columns = {name: doubt for name, x in typings.items() if (doubt := x.doubt())}
    return Converted([f"{path}: {note}" for path, x in scans.items() for note in x.notes], doubts)


def _typings(scans: dict[Path, _Scan]) -> dict[str, _Typing]:
    """Choose the format of each column in each file, and add to the notes."""
    proven = {
        path: {form for x in scan.columns.values() if (form := x.proven(scan.separator))}
        for path, scan in scans.items()
    }
    everywhere = {(scans[path].separator, form) for path in scans for form in proven[path]}
    usual: dict[Path, Format | None] = {}
    for path, scan in scans.items():
        marks = proven[path] or {form for x, form in everywhere if x == scan.separator}
        usual[path] = next(iter(marks)) if len(marks) == 1 else None
    typings = {}
    for name in dict.fromkeys(name for scan in scans.values() for name in scan.columns):
        files = {
            path: FileColumn(x.columns[name], x.separator, usual[path], partial(x.cells, name))
            for path, x in scans.items()
            if name in x.columns
        }
        typings[name] = _Typing(name, files)
        if lacking := [x for path, x in scans.items() if path not in files]:
            lacking[0].notes.append(
                f'the column "{name}" is missing, and is read as NULL (files: {len(lacking):,})'
            )
    return typings


def _scan(path: Path, texts: Path) -> _Scan:
    notes: list[str] = []
    totals = Finder(path)
    with contextlib.closing(unpacked_text(path)) as pieces:
        lines = all_lines(pieces, path)
        sample = list(islice(lines, _SAMPLE_LINES))
        layout = _layout(sample, path, notes)
        rows = rows_of(chain(sample[layout.start :], lines), layout.separator, path, layout.start)
        rows = _checked(rows, layout, path)
        if (header := next(rows, None)) is None:
            raise TextError(
                path, "it is empty; a CSV file must begin with the names of its columns"
            )
        columns = {name: Column() for name in _names(header)}
        schema = pa.schema(dict.fromkeys(columns, pa.string()) | {_LINE: pa.int64()})
        with pa.ipc.new_stream(str(texts), schema) as writer:
            for batch in _batches(rows, header, path, notes):
                numbers = [x.line for x in batch]
                arrays = [
                    pa.array(x, pa.string()) for x in zip(*(x.cells for x in batch), strict=True)
                ]
                for column, cells in zip(columns.values(), arrays, strict=True):
                    column.add(cells, numbers)
                for row in batch:
                    totals.add_text(row)
                writer.write_batch(pa.record_batch([*arrays, numbers], schema))
    totals.end_text()
    named = zip(columns.items(), header.cells, strict=True)
    used = {name: column for (name, column), given in named if given.strip() or column.filled}
    doubt = _layout_doubt(layout, header, list(used))
    return _Scan(
        texts, layout.separator, used, list(columns), notes, totals, doubt and f"{path}: {doubt}"
    )


def _layout_doubt(layout: _Layout, header: Row, names: list[str]) -> str:
    """Say why the header may be wrong, and how to confirm it."""
    if layout.is_declared:
        return ""
    numbers = [x for x in header.cells if _NUMBER.fullmatch(x)]
    doubt = layout.doubt
    if numbers:
        doubt = f"line {header.line} has {numbers[0]!r}, so it may be data; if it is, add a header"
    if not doubt or not names:
        return ""
    return (
        f"{doubt}. If {quoted(names[0])} is the name of a column, use it in the query,"
        f" or begin the file with the line sep={layout.separator}"
    )


def _checked(rows: Iterable[Row], layout: _Layout, path: Path) -> Iterator[Row]:
    """Trim the cells, and refuse quotes that may have joined rows.

    The standard of CSV lets quotes join lines. There, only ditto marks are doubtful: a lone quote in the same
    column of the first and the last line.
    """
    is_tsv = format_suffix(path) == ".tsv"
    for row in rows:
        lines = [] if layout.is_declared else joined_lines(row, layout.separator)
        if lines and (is_tsv or _have_ditto_marks(lines, len(row.cells))):
            reason = (
                f'quotes join lines {row.line} to {row.line + len(lines) - 1}; if a " is part of a cell, write it'
                f' as "" and put quotes around the cell; if they are one row, begin the file with the line'
                f" {f'sep={layout.separator}'!r}"
            )
            raise TextError(path, reason, line=row.line)
        row.cells[:] = trimmed(row)
        yield row


def _have_ditto_marks(lines: list[list[str]], width: int) -> bool:
    pairs = zip(lines[0], lines[-1], strict=False)
    return all(len(x) == width for x in lines) and any(
        x.strip() == y.strip() == '"' for x, y in pairs
    )


def _layout(sample: list[str], path: Path, notes: list[str]) -> _Layout:
    """Find the separator and the header."""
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
        return _Layout(",", 0, "line 1 may be a title; if it is, put a blank line below it")
    if titles:
        notes.append(
            f"the header is in line {start + 1}; lines skipped above it: {start - skipped}"
        )
    if others:
        doubt = (
            f"both {separator!r} and {others[0]!r} fit as the separator; for {others[0]!r},"
            f" begin the file with the line sep={others[0]}"
        )
        return _Layout(separator, start, doubt)
    table = tables.get(separator, [])[titles:]
    if not declared and _continues_header(table):
        doubt = f"line {table[1].line} may be a part of the header; if it is, merge the two lines"
        return _Layout(separator, start, doubt)
    return _Layout(separator, start, is_declared=bool(declared) and not titles)


def _continues_header(rows: list[Row]) -> bool:
    """Tell whether the second row has units or further names: words above numbers, and a gap in the first two."""
    if not rows[2:]:
        return False
    header, second, *body = ([x.strip() for x in row.cells] for row in rows)
    has_gap = not second[0] or "" in header[: _used(second)]
    if not has_gap or any(map(_FIGURE.match, second)):
        return False
    return any(
        word and all(map(_FIGURE.match, cells)) for word, *cells in zip(second, *body, strict=False)
    )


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


def _names(header: Row) -> list[str]:
    """A repeated name gets the number of its column each time, so that no query reads one of them by chance."""
    given = [x.replace("\0", "").strip() or f"column_{at}" for at, x in enumerate(header.cells, 1)]
    counts = Counter(given)
    names: dict[str, None] = {}
    for at, own in enumerate(given, 1):
        name = own
        while counts[name] > (name == own) or name in names:
            name += f"_{at}"
        names[name] = None
    return list(names)


def _batches(rows: Iterable[Row], header: Row, path: Path, notes: list[str]) -> Iterator[list[Row]]:
    """Yield the rows that have data."""
    batch: list[Row] = []
    size = 0
    width = len(header.cells)
    odd, first = Counter[str](), dict[str, int]()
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
        batch.append(row)
        size += len(text) + width
        if size > size_max:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch
    notes += [f"rows {x} are skipped: {n:,}, first in line {first[x]}" for x, n in odd.items()]
