"""The second reading of a CSV column that is text, but has numbers or dates. See `doubts`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from cluster.services.sql.cells import (
    COMMA,
    POINT,
    SHORT_WHOLE,
    TEXT,
    WHOLE,
    Column,
    Format,
    converted,
    is_number_like,
    misfits_of,
    type_of,
    values_among,
)
from cluster.services.sql.dates import date_refusal, is_local_date
from cluster.services.sql.doubts import Content, Doubt
from cluster.services.sql.syntax import literal, quoted

_AMOUNT: Final = re.compile(
    r"-?(?P<before>[^\d-]*)-?(?P<digits>\d(?:[\d.,'’\s]*\d)?)(?P<after>[^\d-]*)"
)


class FileColumn(NamedTuple):
    """One column of one file, after the first pass."""

    column: Column
    separator: str
    usual: Format | None
    """The decimal mark that the other columns have proven."""
    cells: Callable[[], Iterable[tuple[pa.Array, pa.Array]]]
    """Reads the cells again in batches, with their lines."""


class Reading:
    """The numbers or dates of a column in all files, and a refusal for each cell that is neither."""

    def __init__(self, name: str, files: Mapping[Path, FileColumn]) -> None:
        self._name = name
        forms = {path: _format_of_values(x) for path, x in files.items()}
        self._forms, self.type = _agreed(forms)
        self._columns = [x.column for x in files.values() if x.column.has_values]
        self._first_refusal = ""

    def add(self, path: Path, cells: pa.Array, lines: pa.Array) -> tuple[pa.Array, pa.Array]:
        """Return the values of some cells, and their refusals."""
        form = self._forms[path]
        is_misfit = misfits_of(cells, form)
        refusals: list[str | None] = [None] * len(cells)
        for at in pc.indices_nonzero(is_misfit).to_pylist():
            refusals[at] = self._refusal(f"{path}: line {lines[at]}", cells[at].as_py(), form)
            self._first_refusal = self._first_refusal or refusals[at] or ""
        if form is None:
            return pa.nulls(len(cells), self.type), pa.array(refusals, pa.string())
        values = converted(pc.if_else(is_misfit, "", cells), form)
        return values, pa.array(refusals, pa.string())

    def doubt(self) -> Doubt:
        """Ask after the last `add`."""
        if any(x.has_local_dates for x in self._columns):
            content = Content.LOCAL_DATES
        else:
            content = Content.SORTED_VALUES if sort_as_text(self._columns) else Content.VALUES
        return Doubt(content, self._first_refusal)

    def _refusal(self, place: str, cell: str, form: Format | None) -> str:
        name = quoted(self._name)
        cell = cell.strip()
        if is_local_date(cell):
            return date_refusal(place, self._name, cell)
        start = f"{place}: {name} has {cell[:40]!r}"
        as_text = f"To sort it as text, write CAST({name} AS VARCHAR)"
        if is_number_like(cell):
            casts = " or ".join(_casts(name, cell)) or "replace() and CAST"
            return (
                f"{start}, which has no certain value. Say how to read it, with {casts}. {as_text}"
            )
        return (
            f"{start} among {'dates' if pa.types.is_temporal(self.type) else 'numbers'}. Leave out its row"
            f" by another column, or read such cells as NULL with {_try_cast(name, form)}. {as_text}"
        )


def sort_as_text(columns: Sequence[Column]) -> bool:
    """Tell whether the cells of all files have one layout, in which text has the order of its values."""
    layouts = {x.sorted_layout for x in columns}
    return len(layouts) == 1 and None not in layouts


def _format_of_values(file: FileColumn) -> Format | None:
    """Choose a format by those cells that look like plain values. None if there is no such cell."""
    values = Column()
    for cells, lines in file.cells():
        values.add(values_among(cells), lines.to_pylist())
    if not values.has_values:
        return None
    form = values.choose(file.separator, file.usual)
    return values.certain_format() if form is TEXT else form


def _agreed(forms: dict[Path, Format | None]) -> tuple[dict[Path, Format | None], pa.DataType]:
    """Return a format for each file, and the column's type. Every value of a file without a format is a misfit."""
    found = [x for x in forms.values() if x is not None]
    if numbers := [x for x in found if x.grouping]:
        kind = pa.int64() if all(x.type == pa.int64() for x in numbers) else pa.float64()
        if kind == pa.float64():  # a long integer becomes a misfit
            forms = {path: SHORT_WHOLE if x is WHOLE else x for path, x in forms.items()}
        return {path: x if x and x.grouping else None for path, x in forms.items()}, kind
    if not found:
        return forms, pa.float64()
    return dict.fromkeys(forms, found[0]), type_of(found[0])


def _casts(name: str, cell: str) -> Iterator[str]:
    """Yield SQL for each number that a cell such as `$1,250` may be."""
    if not (found := _AMOUNT.fullmatch(cell)):
        return
    for sign in dict.fromkeys(filter(None, (found["before"], found["after"], *found["digits"]))):
        if not sign.isdigit() and sign not in ".,":
            is_minus = "(" in sign or "\N{MINUS SIGN}" in sign
            name = (
                f"replace({name}, {literal(sign)}, '-')"
                if is_minus and sign == found["before"]
                else _without(name, sign)
            )
    digits = found["digits"]
    if "," not in digits and "." not in digits:
        yield f"CAST({name} AS DOUBLE)"
        return
    if re.fullmatch(POINT.pattern, digits):
        yield f"CAST({_without(name, ',')} AS DOUBLE)"
    if re.fullmatch(COMMA.pattern, digits):
        yield f"CAST(replace({_without(name, '.')}, ',', '.') AS DOUBLE)"


def _without(text: str, sign: str) -> str:
    return f"replace({text}, {literal(sign)}, '')"


def _try_cast(name: str, form: Format | None) -> str:
    if form is COMMA:
        return f"TRY_CAST(replace(replace({name}, '.', ''), ',', '.') AS DOUBLE)"
    if form is POINT:
        return f"TRY_CAST(replace({name}, ',', '') AS DOUBLE)"
    kinds = {
        pa.int64(): "BIGINT",
        pa.float64(): "DOUBLE",
        pa.date32(): "DATE",
        pa.bool_(): "BOOLEAN",
    }
    return f"TRY_CAST({name} AS {kinds.get(type_of(form or POINT), 'TIMESTAMP')})"
