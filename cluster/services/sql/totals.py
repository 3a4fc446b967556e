"""Finds the rows of a CSV or JSON file that may be totals of other rows, and the queries that would count them.

Only the user knows whether such a row is data. So it stays in the table, and a query that computes with it is
refused until a condition leaves it out, or the query compares its label.
"""

import math
import re
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.cells import is_number_like
from cluster.services.sql.csv_rows import Row
from cluster.services.sql.scopes import name_of
from cluster.services.sql.syntax import literal, quoted
from cluster.services.sql.tree import tree_of

PROBE: Final = "raftdeck_totals"
"""The table that has only rows of totals."""
_WORD: Final = (
    r"(?:(?:grand |sub[ -]?)?totals?|sum|overall|(?:zwischen|gesamt)?summe|(?:ins)?gesamt|summ?a|somm[ae]"
    r"|totale|totaal|totalt|razem|celkem|toplam|yhteensä|összesen|итого|всего|合计|总计|合計|합계)"
)
_HAS_WORD: Final = re.compile(rf"\b{_WORD}\b", re.I)
_ONLY_WORD: Final = re.compile(rf"\W*{_WORD}\W*(?:\(.*\)\W*)?", re.I)
_AT_EDGE: Final = re.compile(rf"^\W*{_WORD}\b|\b{_WORD}\W*$", re.I)
_AMOUNT: Final = re.compile(r"\W{0,3}\d[\d.,'\s]*\W{0,3}")
_TRAILING: Final = 10
"""So many rows at the end of a file are tested by their sums, whatever their labels."""
_COUNT_MAX: Final = 9
"""Such small integers are often the sum of others by chance."""
_CANDIDATES_MAX: Final = 10_000
"""Of one file, besides its trailing rows. Each one stays in memory."""
_ROUNDING: Final = 0.011
"""A spreadsheet adds the exact values, and saves each one rounded to cents."""
_ZERO: Final = pa.scalar(0.0, pa.float64())
_ROW_BY_ROW: Final = ("Filter", "Projection", "SubqueryAlias")
_SCALAR_SUBQUERIES: Final = "datafusion.optimizer.enable_physical_uncorrelated_scalar_subquery"


class Total(NamedTuple):
    """A row that may be a total. `row` has the columns of the table's copy."""

    column: str
    label: str
    refusal: str
    row: pa.RecordBatch


class Label(NamedTuple):
    """The label of a record of JSON that is a total."""

    column: str
    label: str
    refusal: str

    def total_in(self, rows: datafusion.DataFrame) -> Total:
        """Find the record in the table's copy."""
        found = rows.filter(datafusion.col(quoted(self.column)) == self.label).limit(1)
        return Total(*self, found.to_arrow_table().combine_chunks().to_batches()[0])


def is_total_word(text: str) -> bool:
    """Tell whether a text is only a word such as `Total`."""
    return _ONLY_WORD.fullmatch(text) is not None


def total_records(path: Path, records: Iterable[tuple[int, dict[str, Any]]]) -> Iterator[Label]:
    """Take records with their lines. Yield the label of each that has such a word and the sums of those above it."""
    sums = _Sums()
    section = _Sums()
    seen = set()
    for line, fields in records:
        numbers = {name: float(x) for name, x in fields.items() if _is_number(x)}
        labels = [(name, x) for name, x in fields.items() if type(x) is str and is_total_word(x)]
        if labels and (sums.match(numbers) or section.match(numbers)):
            section = _Sums()
            if labels[0] not in seen:
                seen.add(labels[0])
                yield Label(*labels[0], _refusal(path, line, *labels[0]))
        else:
            sums.add_record(numbers)
            section.add_record(numbers)


def _is_number(value: Any) -> bool:
    return type(value) in (int, float) and abs(value) <= sys.float_info.max


class _Candidate(NamedTuple):
    column: int
    label: str
    """It is "" in a trailing row whose first cell is empty."""


class Finder:
    """Sees the rows of one file twice: as text for the labels, and converted for the sums."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._candidates: dict[int, _Candidate] = {}
        """By line."""
        self._first_line = 0
        self._trailing = deque[Row](maxlen=_TRAILING)
        self._last_line = 0
        """Of the last row with an amount. Only footers follow it."""
        self._all = _Sums()
        self._section = _Sums()
        """Of the rows that are no totals: all so far, and those since the last total."""
        self._labels = Counter[str]()

    def add_text(self, row: Row) -> None:
        """Take the next row of data."""
        self._first_line = self._first_line or row.line
        self._trailing.append(row)
        if len(self._candidates) < _CANDIDATES_MAX and _HAS_WORD.search(row.text):
            self._note(row)

    def end_text(self) -> None:
        """Call it after the last `add_text`."""
        for row in self._trailing:
            if row is self._trailing[-1] or not is_number_like(row.cells[0]):
                self._candidates[row.line] = _Candidate(0, row.cells[0])
            self._note(row)
        amounts = [x for x in self._trailing if any(map(_AMOUNT.fullmatch, x.cells[1:]))]
        self._last_line = max((x.line for x in amounts or self._trailing), default=0)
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
                column = names[candidate.column]
                if found := self._label(line, column, candidate.label, row):
                    totals.append(Total(*found, rows.take([at])))
                    self._section = _Sums()
                    added = at + 1
        self._add(rows[added:])
        return totals

    def _add(self, rows: pa.RecordBatch) -> None:
        numbers = _numbers(rows)
        self._all.add(numbers, len(rows))
        self._section.add(numbers, len(rows))

    def _label(self, line: int, column: str, cell: str, row: pa.RecordBatch) -> Label | None:
        """Return the label of a row, if the row is a total."""
        if not is_number_like(cell):
            is_total = self._is_total(line, cell, row)
            return (
                Label(column, cell, _refusal(self._path, line, column, cell)) if is_total else None
            )
        # A last row of only numbers is named by its first one, which must be a sum too.
        values = {x: cells[0].as_py() for x, cells in _numbers(row).items()}
        first = {column: values.get(column)}
        if not self._all.match(values) or not self._all.is_no_accident(first, terms_min=3):
            return None
        number = str(row[column][0].as_py())
        return Label(column, number, _labelled_refusal(self._path, line, quoted(column), number))

    def _is_total(self, line: int, label: str, row: pa.RecordBatch) -> bool:
        is_word = bool(_ONLY_WORD.fullmatch(label))
        is_last = line == self._last_line
        if self._labels[label] == 1:
            if is_word and (line == self._first_line or line >= self._last_line):
                return True
            if is_last and _AT_EDGE.search(label):
                return True
        values = {x: cells[0].as_py() for x, cells in _numbers(row).items()}
        if _HAS_WORD.search(label) or (is_last and not label):
            rows_min = 1 if is_word else 2
            return any(x.rows >= rows_min and x.match(values) for x in (self._section, self._all))
        terms_min = 2 if is_last else 3
        return self._all.match(values) and self._all.is_no_accident(values, terms_min)


def _refusal(path: Path, line: int, column: str, label: str) -> str:
    name = quoted(column)
    if not label:
        return (
            f"{path}: line {line} has the sum of the rows above it, and the query would count it"
            f" as data. Leave it out with WHERE ({name} IS NOT NULL); if it is data, fill in its first cell"
        )
    return _labelled_refusal(path, line, name, literal(label))


def _labelled_refusal(path: Path, line: int, name: str, text: str) -> str:
    return (
        f"{path}: line {line} looks like a total, and the query would count it as data. Leave it out"
        f" with WHERE ({name} IS DISTINCT FROM {text}), or count it with WHERE ({name} = {text} OR true)"
    )


class _Sums:
    def __init__(self) -> None:
        self.rows = 0
        self._sums: dict[str, float] = {}
        self._terms: dict[str, list[float]] = {}
        """The first three numbers of each column that are not 0."""

    def add(self, numbers: Mapping[str, pa.Array], rows: int) -> None:
        self.rows += rows
        for name, cells in numbers.items():
            self._sums[name] = self._sums.get(name, 0.0) + (pc.sum(cells).as_py() or 0.0)
            terms = self._terms.setdefault(name, [])
            if len(terms) < 3:
                terms += cells.filter(pc.not_equal(cells, _ZERO))[: 3 - len(terms)].to_pylist()

    def add_record(self, numbers: Mapping[str, float]) -> None:
        self.rows += 1
        for name, value in numbers.items():
            self._sums[name] = self._sums.get(name, 0.0) + value

    def match(self, values: Mapping[str, float | None]) -> bool:
        """Tell whether most numbers of a row are these sums. One may be an average, or the row's number."""
        equal = [self._is_sum(name, value) for name, value in values.items() if value]
        return any(equal) and 3 * sum(equal) >= len(equal)

    def is_no_accident(self, values: Mapping[str, float | None], terms_min: int) -> bool:
        """Tell whether a row has a sum that ordinary data rarely has. 2, 3, 5 and 10, 20, 30 are ordinary."""
        for name, value in values.items():
            terms = self._terms.get(name, [])
            if not value or len(terms) < terms_min or not self._is_sum(name, value):
                continue
            is_count = value.is_integer() and abs(value) <= _COUNT_MAX
            is_series = len(terms) == 2 and terms[1] in (terms[0], 2 * terms[0])
            if not is_count and not is_series:
                return True
        return False

    def _is_sum(self, name: str, value: float) -> bool:
        tolerance = min(_ROUNDING, abs(value) / 100)
        return math.isclose(value, self._sums.get(name, 0.0), abs_tol=tolerance)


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
    mentions = Counter(_comparisons(tree_of(query) or exp.Null()))

    def counts(some: list[Total]) -> bool:
        context.deregister_table(PROBE)
        context.register_record_batches(PROBE, [[x.row for x in some]])
        optimized = plan(context.table(PROBE)).optimized_logical_plan()
        scans = optimized.display_indent().count(f"TableScan: {PROBE}")
        # A query that compares the label for each use of the table has decided about the row.
        is_decided = all(mentions[x.column, x.label] >= scans for x in some)
        return not is_decided and _counting_scans(optimized, context, scans) > 0

    context.sql(
        f"SET {_SCALAR_SUBQUERIES} = false"
    )  # then they are joins, and the plan has their steps
    try:
        for count in sorted({mentions[x.column, x.label] for x in totals}):
            suspects = [x for x in totals if mentions[x.column, x.label] == count]
            if counts(suspects):
                while len(suspects) > 1:
                    half = len(suspects) // 2
                    suspects = suspects[:half] if counts(suspects[:half]) else suspects[half:]
                raise QueryError(suspects[0].refusal)
    finally:
        context.sql(f"SET {_SCALAR_SUBQUERIES} = true")


def _comparisons(tree: exp.Expr) -> Iterator[tuple[str, str]]:
    """Yield the name of a column and a literal, each time that a query tests them for equality."""
    for node in tree.find_all(exp.EQ, exp.NEQ, exp.NullSafeEQ, exp.NullSafeNEQ, exp.In, exp.Case):
        if isinstance(node, exp.Case):
            operands = [node.this, *(x.this for x in node.args["ifs"])] if node.this else []
        else:
            operands = [x.unnest() for x in node.iter_expressions()]
        columns = [name_of(x.this) for x in operands if isinstance(x, exp.Column)]
        labels = {x.name for x in operands if x.is_string and x.name}
        yield from product(columns, labels | {x.sql() for x in operands if x.is_number})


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
