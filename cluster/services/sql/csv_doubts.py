"""The second reading of a CSV column that is text, but has numbers or dates. See `doubts`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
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
    figures_among,
    is_number_like,
    misfits_of,
    type_of,
    values_among,
)
from cluster.services.sql.dates import date_refusal, is_local_date
from cluster.services.sql.doubts import Doubt
from cluster.services.sql.figures import Figures
from cluster.services.sql.lineage import Usage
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

    def __init__(self, name: str, files: Mapping[Path, FileColumn], figures: Figures) -> None:
        self._name = name
        self._figures = figures
        forms = {path: _format_of_values(x) for path, x in files.items()}
        self._forms, self.type = _agreed(forms)
        self._has_local_dates = any(x.column.has_local_dates for x in files.values())
        self._first_refusal = ""
        self._for_words = {path: self._remedy_for_words(path, x) for path, x in files.items()}

    def add(self, path: Path, cells: pa.Array, lines: pa.Array) -> tuple[pa.Array, pa.Array]:
        """Return the values of some cells, and their refusals."""
        form = self._forms[path]
        is_misfit = misfits_of(cells, form)
        refusals: list[str | None] = [None] * len(cells)
        misfits = pc.indices_nonzero(is_misfit)
        found = (x.to_pylist() for x in (misfits, lines.take(misfits), cells.take(misfits)))
        for at, line, cell in zip(*found, strict=True):
            refusals[at] = refusal = self._refusal(path, line, cell.strip())
            self._first_refusal = self._first_refusal or refusal
        if form is None:
            return pa.nulls(len(cells), self.type), pa.array(refusals, pa.string())
        values = converted(pc.if_else(is_misfit, "", cells), form)
        return values, pa.array(refusals, pa.string())

    def doubt(self) -> Doubt:
        """Ask after the last `add`."""
        misled = self._figures.misled_usages() | {Usage.VALUE}
        if self._has_local_dates:
            misled |= {Usage.ISO_DATE}
        name = quoted(self._name)
        refusal = self._first_refusal or (
            f"{name} has numbers or dates. For their values, write"
            f" {_try_cast(name, next(filter(None, self._forms.values()), None))}"
        )
        return Doubt(misled, self._unsuited_usages(), refusal)

    def _unsuited_usages(self) -> frozenset[Usage]:
        if pa.types.is_temporal(self.type):
            return frozenset({Usage.TEXT})
        if self._has_local_dates or not any(self._forms.values()):
            return frozenset(Usage)  # the type would be a guess
        return frozenset({Usage.TEXT, Usage.ISO_DATE})

    def _refusal(self, path: Path, line: int, cell: str) -> str:
        place = f"{path}: line {line}"
        if is_local_date(cell):
            return date_refusal(place, self._name, cell)
        name = quoted(self._name)
        start = f"{place}: {name} has {cell[:40]!r}"
        as_text = f"To sort it as text, write CAST({name} AS VARCHAR)"
        if is_number_like(cell):
            casts = " or ".join(_casts(name, cell)) or "replace() and CAST"
            return (
                f"{start}, which has no certain value. Say how to read it, with {casts}. {as_text}"
            )
        return f"{start} {self._for_words[path]}. {as_text}"

    def _remedy_for_words(self, path: Path, file: FileColumn) -> str:
        """TRY_CAST is no remedy if it would also drop a figure, such as $5."""
        form = self._forms[path]
        are_dates = pa.types.is_temporal(self.type) or self._has_local_dates
        among = f"among {'dates' if are_dates else 'numbers'}"
        for cells, lines in file.cells():
            is_uncertain = pc.and_(figures_among(cells), misfits_of(cells, form))
            if (at := pc.index(is_uncertain, True).as_py()) >= 0:
                return (
                    f"{among}, and line {lines[at]} has {cells[at].as_py()[:40]!r}. Leave out the words"
                    " with WHERE, and convert the other cells with replace() and CAST, or with to_date()"
                )
        return f"{among}. Read such cells as NULL with {_try_cast(quoted(self._name), form)}"


def reading_of(name: str, files: Mapping[Path, FileColumn]) -> Reading | None:
    """Return the second reading of a column of text, unless it has no figures, or only identifiers."""
    if not any(x.column.has_figures for x in files.values()):
        return None
    figures = Figures()
    for file in files.values():
        for cells, _ in file.cells():
            filled = cells.filter(pc.not_equal(cells, "")).unique()
            is_figure = figures_among(filled)
            figures.has_words = figures.has_words or is_figure.false_count > 0
            for cell in filled.filter(is_figure).to_pylist():
                figures.add(cell)
    return None if figures.are_identifiers else Reading(name, files, figures)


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
