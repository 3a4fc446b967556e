"""Finds the rows of a CSV file that may be totals of other rows, and the queries that would count them.

Only the user knows whether such a row is data. So it stays in the table, and a query that computes with it is
refused until a condition leaves it out, or the query names its label.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.csv_rows import Row
from cluster.services.sql.syntax import literal, quoted
from cluster.services.sql.tree import tree_of

PROBE: Final = "raftdeck_totals"
"""The table that has only rows of totals."""
_WORD: Final = r"(?:(?:grand |sub[ -]?)?totals?|sum|(?:zwischen|gesamt)?summe|(?:ins)?gesamt)"
_HAS_WORD: Final = re.compile(rf"\b{_WORD}\b", re.I)
_ONLY_WORD: Final = re.compile(rf"\W*{_WORD}\W*(?:\(.*\)\W*)?", re.I)
_CANDIDATES_MAX: Final = 10_000
"""Of one file, besides its last row. Each one stays in memory."""
_ROUNDING: Final = 0.011
"""A spreadsheet adds the exact values, and saves each one rounded to cents."""
_ROW_BY_ROW: Final = ("Filter", "Projection", "SubqueryAlias")
_SCALAR_SUBQUERIES: Final = "datafusion.optimizer.enable_physical_uncorrelated_scalar_subquery"


class Total(NamedTuple):
    """A row that may be a total. `row` has the columns of the table's copy."""

    label: str
    refusal: str
    row: pa.RecordBatch


class _Candidate(NamedTuple):
    column: int
    label: str
    """It is "" in a last row whose first cell is empty."""


class Finder:
    """Sees the rows of one file twice: as text for the labels, and converted for the sums."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._candidates: dict[int, _Candidate] = {}
        """By line."""
        self._first_line = 0
        self._last: Row | None = None
        self._all = _Sums()
        self._section = _Sums()
        """Of the rows that are no totals: all so far, and those since the last total."""
        self._labels = Counter[str]()

    def add_text(self, row: Row) -> None:
        """Take the next row of data."""
        self._first_line = self._first_line or row.line
        self._last = row
        if len(self._candidates) < _CANDIDATES_MAX and _HAS_WORD.search(row.text):
            self._note(row)

    def end_text(self) -> None:
        """Call it after the last `add_text`."""
        if self._last is not None:
            if not self._last.cells[0]:
                self._candidates[self._last.line] = _Candidate(0, "")
            self._note(self._last)
        self._labels = Counter(x.label for x in self._candidates.values())

    def _note(self, row: Row) -> None:
        for at, cell in enumerate(row.cells):
            if _HAS_WORD.search(cell):
                self._candidates[row.line] = _Candidate(at, cell)
                return

    def totals_in(self, rows: pa.RecordBatch, lines: pa.Array, names: Sequence[str]) -> list[Total]:
        """Take the next converted rows, and return their totals. `names` are the columns of the file."""
        if not self._candidates:
            return []
        totals = []
        added = 0
        for at, line in enumerate(lines.to_pylist()):
            if candidate := self._candidates.get(line):
                self._add(rows[added:at])
                added = at
                row = rows[at : at + 1]
                if self._is_total(line, candidate.label, row):
                    refusal = self._refusal(line, names[candidate.column], candidate.label)
                    totals.append(Total(candidate.label, refusal, rows.take([at])))
                    self._section = _Sums()
                    added = at + 1
        self._add(rows[added:])
        return totals

    def _add(self, rows: pa.RecordBatch) -> None:
        sums = {x: pc.sum(cells).as_py() or 0.0 for x, cells in _numbers(rows).items()}
        self._all.add(sums, len(rows))
        self._section.add(sums, len(rows))

    def _is_total(self, line: int, label: str, row: pa.RecordBatch) -> bool:
        assert self._last is not None
        is_word = bool(_ONLY_WORD.fullmatch(label))
        if is_word and self._labels[label] == 1 and line in (self._first_line, self._last.line):
            return True
        values = {x: cells[0].as_py() for x, cells in _numbers(row).items()}
        rows_min = 1 if is_word else 2
        return any(x.rows >= rows_min and x.match(values) for x in (self._section, self._all))

    def _refusal(self, line: int, column: str, label: str) -> str:
        name = quoted(column)
        if not label:
            return (
                f"{self._path}: line {line} has the sum of the rows above it, and the query would count it"
                f" as data. Leave it out with WHERE ({name} IS NOT NULL); if it is data, fill in its first cell"
            )
        text = literal(label)
        return (
            f"{self._path}: line {line} looks like a total, and the query would count it as data. Leave it out"
            f" with WHERE ({name} IS DISTINCT FROM {text}), or count it with WHERE ({name} = {text} OR true)"
        )


class _Sums:
    def __init__(self) -> None:
        self.rows = 0
        self._sums: dict[str, float] = {}

    def add(self, sums: Mapping[str, float], rows: int) -> None:
        self.rows += rows
        for name, value in sums.items():
            self._sums[name] = self._sums.get(name, 0.0) + value

    def match(self, values: Mapping[str, float | None]) -> bool:
        """Tell whether most numbers of a row are these sums. One may be an average, or the row's number."""
        equal = [
            math.isclose(value, self._sums.get(name, 0.0), abs_tol=min(_ROUNDING, abs(value) / 100))
            for name, value in values.items()
            if value
        ]
        return any(equal) and 3 * sum(equal) >= len(equal)


def _numbers(rows: pa.RecordBatch) -> dict[str, pa.Array]:
    kinds = (pa.int64(), pa.float64())
    return {
        x.name: rows[x.name].cast(pa.float64(), safe=False) for x in rows.schema if x.type in kinds
    }


Planning = Callable[[datafusion.DataFrame], datafusion.DataFrame]
"""Plans the query, with other rows in the place of the file's copy."""


def check_totals(
    totals: list[Total], query: str, context: datafusion.SessionContext, plan: Planning
) -> None:
    """Raise `QueryError` if a query computes with one of the totals. Plan it again afterwards."""
    tree = tree_of(query) or exp.Null()
    mentions = Counter(x.name for x in tree.find_all(exp.Literal) if x.is_string and x.name)

    def counts(some: list[Total]) -> bool:
        context.deregister_table(PROBE)
        context.register_record_batches(PROBE, [[x.row for x in some]])
        optimized = plan(context.table(PROBE)).optimized_logical_plan()
        scans = optimized.display_indent().count(f"TableScan: {PROBE}")
        # A query that names the label for each use of the table has decided about the row.
        is_decided = all(mentions[x.label] >= scans for x in some)
        return not is_decided and _counting_scans(optimized, context, scans) > 0

    context.sql(
        f"SET {_SCALAR_SUBQUERIES} = false"
    )  # then they are joins, and the plan has their steps
    try:
        for count in sorted({mentions[x.label] for x in totals}):
            suspects = [x for x in totals if mentions[x.label] == count]
            if counts(suspects):
                while len(suspects) > 1:
                    half = len(suspects) // 2
                    suspects = suspects[:half] if counts(suspects[:half]) else suspects[half:]
                raise QueryError(suspects[0].refusal)
    finally:
        context.sql(f"SET {_SCALAR_SUBQUERIES} = true")


def _counting_scans(
    plan: datafusion.LogicalPlan, context: datafusion.SessionContext, scans: int
) -> int:
    """Count those of the `scans` of `PROBE` whose rows pass their filters, and are not merely listed."""
    if _step(plan) == "Explain":
        return 0
    if _reads_probe(_below_listing(plan)):
        return scans - 1
    pending = [plan]
    while pending:
        step = pending.pop()
        if not _reads_probe(step):
            pending += step.inputs()
        elif not context.create_dataframe_from_logical_plan(step).count():
            scans -= 1
    return scans


def _below_listing(plan: datafusion.LogicalPlan) -> datafusion.LogicalPlan:
    """Skip the steps that only show rows. The first rows of a sorted table are a result, and no listing."""
    has_limit = False
    while (name := _step(plan)) in ("Projection", "SubqueryAlias", "Limit", "Sort"):
        if name == "Sort" and (has_limit or "fetch=" in plan.display()):
            break
        has_limit = has_limit or name == "Limit"
        (plan,) = plan.inputs()
    return plan


def _reads_probe(plan: datafusion.LogicalPlan) -> bool:
    """Tell whether a plan only filters and converts the rows of `PROBE`."""
    while _step(plan) in _ROW_BY_ROW:
        (plan,) = plan.inputs()
    return bool(plan.display().startswith(f"TableScan: {PROBE}"))


def _step(plan: datafusion.LogicalPlan) -> str:
    return str(plan.display().partition(":")[0])
