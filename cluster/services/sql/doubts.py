"""What a CSV or JSON file leaves open, and which queries depend on it.

A column with `9`, `100` and `pending` has two readings. As text, it is what the file says, but 9 is above 100. As
numbers, it has no value for `pending`. The copy of the file has both, and a query gets the one that its usages
need. With the numbers, it fails if it reads the cell of `pending`, and only then.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

import datafusion

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.lineage import Usage, Usages
from cluster.services.sql.misfits import REFUSAL, guarded_file
from cluster.services.sql.syntax import quoted
from cluster.services.sql.totals import Total

TYPED: Final = "\x01values of {}".format
"""Names the hidden column that has a doubtful column's numbers or dates."""


class Content(Enum):
    """What a doubtful column has besides text."""

    VALUES = auto()
    """Numbers or ISO dates, beside words or in forms without one meaning."""
    SORTED_VALUES = auto()
    """The same, but in one layout that also sorts correctly as text, such as 09:15."""
    LOCAL_DATES = auto()
    """Dates such as 9.1.2026."""
    QUOTED_NUMBERS = auto()
    """Numbers in strings of JSON."""
    CODES = auto()
    """Numbers that may be codes, such as +49 or 1e5."""
    VERSIONS = auto()
    """Numbers that would have another order as versions, such as 3.9 and 3.10."""


_NEEDS_VALUES: Final = {
    Content.VALUES: {Usage.ORDER, Usage.VALUE},
    Content.SORTED_VALUES: {Usage.VALUE},
    Content.LOCAL_DATES: {Usage.ORDER, Usage.VALUE, Usage.ISO_DATE},
    Content.QUOTED_NUMBERS: {Usage.ORDER},
    Content.CODES: {Usage.ORDER, Usage.VALUE, Usage.CAST},
    Content.VERSIONS: {Usage.ORDER, Usage.VALUE, Usage.CAST},
}


class Doubt(NamedTuple):
    """A column with two readings. `refusal` has the first doubtful cell, its place and the remedy."""

    content: Content
    refusal: str = ""

    def needs_values(self, usages: set[Usage]) -> bool:
        """Tell whether the text would give a wrong result."""
        return bool(usages & _NEEDS_VALUES[self.content])

    def has_no_reading(self, usages: set[Usage]) -> bool:
        """Tell whether neither the text nor the values suit all usages."""
        if self.content is Content.VERSIONS:
            return Usage.ORDER in usages and not usages & {Usage.VALUE, Usage.CAST}
        return (
            self.content is not Content.CODES and Usage.TEXT in usages and self.needs_values(usages)
        )


@dataclass
class Doubts:
    """Those of one table."""

    columns: dict[str, Doubt] = field(default_factory=dict)
    unfit: list[str] = field(default_factory=list)
    """The columns that have misfits in every reading."""
    totals: list[Total] = field(default_factory=list)
    layout: str = ""
    """The refusal if the header or the separator is uncertain. A query that names a column confirms both."""

    def check_layout(self, usages: Usages, names: list[str]) -> None:
        """Raise `QueryError` if the layout is uncertain, and the query has none of the columns' `names`."""
        if self.layout and not any(Usage.NAMED in usages[x] for x in names):
            raise QueryError(self.layout)

    def check_columns(self, usages: Usages) -> None:
        """Raise `QueryError` if no reading of a column suits a query."""
        for name, doubt in self.columns.items():
            if doubt.has_no_reading(usages[name]):
                raise QueryError(doubt.refusal)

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
        chosen = rows.select(
            *(datafusion.col(quoted(x)).alias(name) for name, x in sources.items())
        )
        return guarded_file(chosen, table, guarded)


class Converted(NamedTuple):
    """What a reader must know about the copy of some files."""

    warnings: list[str]
    doubts: Doubts
    numbers: frozenset[str] = frozenset()
    """The fields of JSON that have numbers. NaN and the infinities are strings in the copy."""
