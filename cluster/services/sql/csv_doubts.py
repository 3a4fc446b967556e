"""The second reading of a CSV column that is text, but has numbers or dates. See `doubts`."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from cluster.services.sql.amounts import Amounts
from cluster.services.sql.cells import (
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
from cluster.services.sql.syntax import quoted

_HAS_NUMBER: Final = r"^[^#].*\d|^\d"
"""A word such as `5k` or `about 7`, but no error of a spreadsheet, such as #DIV/0!."""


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

    def __init__(
        self, name: str, files: Mapping[Path, FileColumn], figures: Figures, amounts: Amounts
    ) -> None:
        self._name = name
        self._figures = figures
        forms = {path: _format_of_values(x) for path, x in files.items()}
        self._forms, self.type = _agreed(forms)
        self._has_local_dates = any(x.column.has_local_dates for x in files.values())
        self._first_refusal = ""
        self._are_dates = pa.types.is_temporal(self.type) or self._has_local_dates
        casts = self._date_casts(files) if self._are_dates else self._number_casts(amounts)
        self._remedy = _remedy(quoted(name), casts)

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
        refusal = self._first_refusal or f"{quoted(self._name)} is text. {self._remedy}"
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
            return date_refusal(place, quoted(self._name), cell)
        start = f"{place}: {quoted(self._name)} has {cell[:40]!r}"
        if is_number_like(cell):
            return f"{start}, which has no certain value. {self._remedy}"
        return f"{start} among {'dates' if self._are_dates else 'numbers'}. {self._remedy}"

    def _number_casts(self, amounts: Amounts) -> list[str]:
        cast = "TRY_CAST" if self._figures.has_words else "CAST"
        kind = "BIGINT" if self.type == pa.int64() and amounts.are_bare_integers else "DOUBLE"
        return [f"{cast}({x} AS {kind})" for x in amounts.expressions(quoted(self._name))]

    def _date_casts(self, files: Mapping[Path, FileColumn]) -> list[str]:
        """TRY_CAST is no remedy if it would also drop a figure, such as 9.1.2026."""
        for path, file in files.items():
            for cells, _ in file.cells():
                if pc.and_(figures_among(cells), misfits_of(cells, self._forms[path])).true_count:
                    return []
        kind = "DATE" if self.type == pa.date32() else "TIMESTAMP"
        return [f"TRY_CAST({quoted(self._name)} AS {kind})"]


def _remedy(name: str, casts: list[str]) -> str:
    as_text = f"To sort it as text, write CAST({name} AS VARCHAR)"
    if casts:
        return f"Read the column's values with {' or '.join(casts)}. {as_text}"
    return f"No single cast reads all values of the column; correct the file, or convert each form with CASE. {as_text}"


def reading_of(name: str, files: Mapping[Path, FileColumn]) -> Reading | None:
    """Return the second reading of a column of text, unless it has no figures, or only identifiers."""
    if not any(x.column.has_figures for x in files.values()):
        return None
    figures = Figures()
    amounts = Amounts()
    for file in files.values():
        for cells, _ in file.cells():
            filled = cells.filter(pc.not_equal(cells, "")).unique()
            is_figure = figures_among(filled)
            figures.has_words = figures.has_words or is_figure.false_count > 0
            for cell in filled.filter(is_figure).to_pylist():
                figures.add(cell)
                amounts.add(cell)
            words = filled.filter(pc.invert(is_figure))
            if pc.match_substring_regex(words, _HAS_NUMBER).true_count:
                amounts.is_readable = False
    return None if figures.are_identifiers else Reading(name, files, figures, amounts)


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
