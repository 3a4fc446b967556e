"""What a CSV or JSON file leaves open, and which queries depend on it.

A column with `9`, `100` and `pending` has two readings. As text, it is what the file says, but 9 is above 100. As
numbers, it has no value for `pending`. The copy of the file has both, and a query gets the one that its usages
need. With the numbers, it fails if it reads the cell of `pending`, and only then.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import permutations
from pathlib import Path
from typing import Final, NamedTuple

import datafusion
import pyarrow as pa

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.lineage import Usage, Usages, sql_of
from cluster.services.sql.misfits import REFUSAL, guarded_file
from cluster.services.sql.syntax import quoted
from cluster.services.sql.totals import Label, Total

TYPED: Final = "\x01values of {}".format
"""Names the hidden column that has a doubtful column's numbers or dates."""


_BOTH_WAYS: Final = (
    "the query uses {} both as text (as in <> 'word', LIKE or upper) and by its value or order, but a column has"
    " one type. Keep the use as text, and convert the column in the other places. "
).format


class Doubt(NamedTuple):
    """A column with two readings."""

    misled: frozenset[Usage]
    """The usages for which the text may give a wrong result."""
    unsuited: frozenset[Usage] = frozenset({Usage.TEXT})
    """The usages that the values cannot serve."""
    refusal: str = ""
    """The first doubtful cell, its place, and the SQL that converts it."""
    cast: pa.DataType | None = None
    """The type of the values, if a cast of the text gives them."""

    def needs_values(self, usages: set[Usage]) -> bool:
        """Tell whether the text would give a wrong result."""
        return bool(usages & self.misled)

    def has_no_reading(self, usages: set[Usage]) -> bool:
        """Tell whether neither the text nor the values suit all usages."""
        return self.needs_values(usages) and bool(usages & self.unsuited)


CODES: Final = Doubt(frozenset({Usage.ORDER, Usage.VALUE, Usage.CAST}), unsuited=frozenset())
"""Numbers that may be codes, such as +49 or 1e5."""


class _Rename(NamedTuple):
    """A file lacks a column of another file, but has `others` that the other file lacks."""

    others: frozenset[str]
    refusal: str


@dataclass
class Doubts:
    """Those of one table."""

    columns: dict[str, Doubt] = field(default_factory=dict)
    unfit: list[str] = field(default_factory=list)
    """The columns that have misfits in every reading."""
    totals: list[Total] = field(default_factory=list)
    layout: str = ""
    """The refusal if the header or the separator is uncertain. A query that names a column confirms both."""

    renames: dict[str, _Rename] = field(default_factory=dict)
    """By the name of the column."""

    def add_renames(self, columns: Mapping[Path, Iterable[str]]) -> None:
        """Note the columns that may have another name in some files."""
        headers = {frozenset(names): path for path, names in columns.items()}
        for (own, path), (other, lacking) in permutations(headers.items(), 2):
            if not (others := other - own):
                continue
            for name in own - other - self.renames.keys():
                refusal = (
                    f"{lacking} has no column {quoted(name)} as {path} does, but it has {quoted(min(others))}."
                    f" If that is the same, write coalesce({quoted(name)}, {quoted(min(others))});"
                    " if not, query these files separately"
                )
                self.renames[name] = _Rename(others, refusal)

    def check_layout(self, usages: Usages, names: list[str]) -> None:
        """Raise `QueryError` if the layout is uncertain, and the query has none of the columns' `names`."""
        if self.layout and not any(Usage.NAMED in usages[x] for x in names):
            raise QueryError(self.layout)

    def check_columns(self, usages: Usages) -> None:
        """Raise `QueryError` if no reading of a column suits a query."""
        for name, (others, refusal) in self.renames.items():
            if Usage.NAMED in usages[name] and not any(Usage.NAMED in usages[x] for x in others):
                raise QueryError(refusal)
        for name, doubt in self.columns.items():
            if not doubt.has_no_reading(usages[name]):
                continue
            if doubt.has_no_reading(usages[name] - {Usage.TEXT}):
                raise QueryError(doubt.refusal)
            raise QueryError(_BOTH_WAYS(sql_of(name)) + doubt.refusal)

    def read(self, rows: datafusion.DataFrame, table: str, usages: Usages) -> datafusion.DataFrame:
        """Return the rows of a copy without its hidden columns, in the readings that the usages need."""
        if not self.columns and not self.unfit:
            return rows
        stored = rows.schema().names
        typed = [x for x, doubt in self.columns.items() if doubt.needs_values(usages[x])]
        guarded = [x for x in (*typed, *self.unfit) if REFUSAL(x) in stored]
        hidden = {name(x) for x in (*self.columns, *self.unfit) for name in (TYPED, REFUSAL)}
        sources = {x: x for x in stored if x not in hidden}
        sources |= {x: TYPED(x) for x in typed if TYPED(x) in stored}
        sources |= {REFUSAL(x): REFUSAL(x) for x in guarded}
        for name in typed:
            if kind := self.columns[name].cast:
                rows = with_cast(rows, name, kind)
        chosen = rows.select(
            *(datafusion.col(quoted(x)).alias(name) for name, x in sources.items())
        )
        return guarded_file(chosen, table, guarded)


def with_cast(rows: datafusion.DataFrame, name: str, kind: pa.DataType) -> datafusion.DataFrame:
    """Convert a column of text. The empty string becomes NULL."""
    columns = {x: datafusion.col(quoted(x)) for x in rows.schema().names}
    filled = datafusion.functions.nullif(columns[name], datafusion.lit(pa.scalar("")))
    columns[name] = filled.cast(kind).alias(name)
    return rows.select(*columns.values())


class Converted(NamedTuple):
    """What a reader must know about the copy of some files."""

    warnings: list[str]
    doubts: Doubts
    numbers: frozenset[str] = frozenset()
    """The fields of JSON that have numbers. NaN and the infinities are strings in the copy."""
    labels: tuple[Label, ...] = ()
    """Of the records of JSON that are totals."""
