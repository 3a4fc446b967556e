"""Splits a query into steps that keep its result up to date. It does no I/O.

DataFusion plans the query, and evaluates every expression, so a view means what the same query means:

    new rows -> WHERE -> partial aggregates -> merge with the stored groups -> HAVING -> SELECT

A query without GROUP BY and aggregates stores nothing, because each row has its own result.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cached_property
from itertools import pairwise
from typing import Any, Final, NamedTuple

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
from datafusion import Expr, functions

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.catalog import FIXED, Columns
from cluster.services.sql.clauses import Word, uses_in, words_in
from cluster.services.sql.depth import check_depth
from cluster.services.sql.engine import Engine, coerced_schema, session_config
from cluster.services.sql.lineage import Usage, usages_in
from cluster.services.sql.misfits import guarded, refusal_in
from cluster.services.sql.rows import schema_of
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.syntax import quoted
from cluster.services.sql.view_rows import has_json_form

_MERGES: Final[dict[str, Callable[[Expr], Expr]]] = {
    "count": functions.sum, "sum": functions.sum, "min": functions.min, "max": functions.max,
    "bool_and": functions.bool_and, "bool_or": functions.bool_or,
}  # fmt: skip
"""For each aggregate: the one that merges its partial results. An average is a sum and a count."""
_CLOCKS: Final = ("current_date", "current_time", "current_timestamp")
"""They need no parentheses."""
_VOLATILE: Final = (*_CLOCKS, "now", "today", "rand", "random", "uuid")
_QUERY_IT: Final = "use it when you query the view"
_STEPS: Final = {
    "Sort": ("ORDER BY", _QUERY_IT),
    "Limit": ("LIMIT or OFFSET", _QUERY_IT),
    "Distinct": ("DISTINCT", "use GROUP BY"),
    "DistinctOn": ("DISTINCT ON", "use GROUP BY"),
    "WindowAggr": ("a window function (OVER)", _QUERY_IT),
    "Unnest": ("UNNEST", _QUERY_IT),
    "Cross Join": ("a JOIN", "see view create --join"),
}
"""By DataFusion's name of a step: what the user wrote, and the advice."""
_SHAPE: Final = "a view takes SELECT … FROM LOG [WHERE …] [GROUP BY …] [HAVING …]"


class _Aggregation(NamedTuple):
    """The parts of a plan with GROUP BY or aggregates."""

    keys: list[Expr]
    partials: list[Expr]
    """Their names, and those of the keys, are the columns of the stored groups."""
    merges: list[Expr]
    finals: list[Expr]
    """From the stored groups to the columns that HAVING and SELECT refer to."""
    having: list[Expr]
    select: list[Expr]


def _refusal(what: str, advice: str) -> QueryError:
    return QueryError(f"a view cannot keep {what} up to date; {advice}")


def source_of(query: str, logs: Collection[str]) -> str:
    """Return the log that a query reads. Raises `QueryError` for what its words show to be impossible."""
    words = words_in(query)
    check_depth(query)
    plain = [x.text for x in words if x.kind == "word"]
    if plain[:1] == ["with"]:
        raise _refusal("WITH", _SHAPE)
    if plain[:1] != ["select"]:
        raise QueryError(f"the query must begin with SELECT; {_SHAPE}")
    if plain.count("select") > 1:
        sets = [x.upper() for x in plain if x in ("union", "intersect", "except")]
        raise _refusal(sets[0] if sets else "a subquery", _SHAPE)
    if "join" in plain:
        raise _refusal("a JOIN", f"{_QUERY_IT}, or see view create --join")
    for word, after in pairwise([*words, Word("", "sign")]):
        is_call = word.kind in ("word", "quoted") and after == Word("(", "sign")
        if (is_call and word.text in _VOLATILE) or (word.kind == "word" and word.text in _CLOCKS):
            raise _refusal(f"{word.text}()", f"its value differs between runs, so {_QUERY_IT}")
    if any(name != use.log for name, use in uses_in(query, logs)[1].items()):
        raise _refusal("AS OF or MATCHING", "use WHERE")
    table = _after_from(words)
    if table is None:
        raise QueryError(f"the query reads no log; {_SHAPE}")
    if table.text not in logs and table.kind == "string":
        raise _refusal("a file", f"join it when you query the view; {_SHAPE}")
    if table.text not in logs:
        raise QueryError(f"there is no log {table.text!r}; see: raftdeck dlog ls")
    return table.text


def _after_from(words: list[Word]) -> Word | None:
    """Skip the FROM of `extract(… FROM …)` and of `IS DISTINCT FROM`."""
    depth = 0
    for before, word, after in zip(words, words[1:], words[2:], strict=False):
        if word.kind == "sign":
            depth += {"(": 1, ")": -1}.get(word.text, 0)
        elif word == Word("from", "word") and not depth and before != Word("distinct", "word"):
            return after
    return None


class Incremental:
    """One query over one log. The methods raise `QueryError`."""

    def __init__(self, query: str, log: str, columns: Columns) -> None:
        """The query must have passed `source_of`. `columns` are the fields that it may use."""
        self._query, self._log, self._columns = query, log, [*FIXED, *columns]
        self.no_rows = schema_of(columns).empty_table()
        """The table of an empty log."""
        with _engine_errors():
            context, frame = self._planned(self.no_rows)
            _steps_of(frame.logical_plan())
            prepared = Engine(context).prepare(query, frame.schema())
            self._split_query(prepared.text, frame.schema())
            for field in self.schema:
                _check_type(f"the column {field.name}", field.type)
            if len(set(self.schema.names)) < len(self.schema):
                raise QueryError("two columns of the view have the same name; rename one with AS")

    def _split_query(self, query: str, declared: pa.Schema) -> None:
        """Plan the repaired query, and find the view's columns and the parts of its aggregation."""
        self._query = query
        context, frame = self._planned(self.no_rows)
        steps = _steps_of(frame.logical_plan())
        self.schema: pa.Schema = _nullable(
            with_stack_for(query, coerced_schema, context, frame, declared)
        )
        """Of the view's rows."""
        alias = steps.get("SubqueryAlias")
        self._qualifier = alias.to_variant().alias() if alias else self._log
        self._parts = (
            with_stack_for(query, _split, context, steps) if "Aggregate" in steps else None
        )

    @property
    def is_grouped(self) -> bool:
        """Whether a new record changes rows, instead of adding one."""
        return self._parts is not None

    @cached_property
    def sorted_columns(self) -> set[str]:
        """The columns of the log whose order matters to the query."""
        usages = usages_in(self._query, self._planned(self.no_rows)[0])(self._log)
        return {x for x in self._columns if usages[x] & {Usage.ORDER, Usage.VALUE}}

    @cached_property
    def _stored(self) -> pa.Schema:
        return self.merged(None).schema

    def _planned(
        self, rows: pa.Table, unfit: Sequence[str] = ()
    ) -> tuple[datafusion.SessionContext, datafusion.DataFrame]:
        rows = _without_negative_zeros(rows)
        if unfit:
            context = _context({})
            frame = guarded(
                context.from_arrow(rows), self._log, unfit, "create the view again with"
            )
            columns = (datafusion.col(quoted(x)) for x in self._columns)
            context.register_view(quoted(self._log), frame.select(*columns))
        else:
            context = _context({self._log: rows.select(self._columns)})
        return context, context.sql_with_options(self._query, overflow.READING)

    def selected(self, rows: pa.Table, unfit: Sequence[str] = ()) -> pa.Table:
        """Return the results of some rows of the log, for a query that is not grouped.

        The query fails if it reads a misfit of the `unfit` columns.
        """
        with _engine_errors():
            return with_stack_for(self._query, _collected, *self._planned(rows, unfit)).cast(
                self.schema
            )

    def merged(
        self, groups: pa.Table | None, rows: pa.Table | None = None, unfit: Sequence[str] = ()
    ) -> pa.Table:
        """Return the groups after some more rows of the log. None stands for no rows. For `unfit`, see `selected`."""
        assert self._parts is not None
        parts = self._parts
        with _engine_errors():
            context, frame = self._planned(self.no_rows if rows is None else rows, unfit)
            step = frame.logical_plan()
            while not step.display().startswith("Aggregate:"):
                (step,) = step.inputs()
            (below,) = step.inputs()
            frame = context.create_dataframe_from_logical_plan(below)
            names = [*self._key_names(), *(x.schema_name() for x in parts.partials)]
            new = with_stack_for(
                self._query, _collected, context, frame.aggregate(parts.keys, parts.partials)
            ).rename_columns(names)
            if groups is None:
                return new
            both = _context({"both": pa.concat_tables([_widened(groups, new.schema), new])})
            keys = [datafusion.col(x) for x in self._key_names()]
            # The sum of decimals has more digits than they have.
            return _collected(both, both.table("both").aggregate(keys, parts.merges)).cast(
                new.schema
            )

    def results(self, groups: pa.Table) -> tuple[pa.Table, pa.Table]:
        """Return the rows of the view, and the values of GROUP BY for each."""
        assert self._parts is not None
        parts = self._parts
        with _engine_errors():
            stored = _context({"groups": _widened(groups, self._stored)})
            finals = _collected(stored, stored.table("groups").select(*parts.finals))
            names = finals.column_names[: len(parts.keys)]
            context = _context({self._qualifier: finals})
            frame = context.table(quoted(self._qualifier))
            cells = [*parts.select, *(datafusion.col(quoted(x)) for x in names)]
            numbered = (x.alias(f"cell {n}") for n, x in enumerate(cells))
            table = with_stack_for(
                self._query, _collected, context, frame.filter(*parts.having).select(*numbered)
            )
            own = len(self.schema)
            rows = table.select(range(own)).rename_columns(self.schema.names).cast(self.schema)
            return rows, table.select(range(own, table.num_columns))

    def _key_names(self) -> list[str]:
        return [f"key_{n}" for n in range(len(self._parts.keys if self._parts else ()))]


def _steps_of(plan: datafusion.LogicalPlan) -> dict[str, datafusion.LogicalPlan]:
    """Return the steps of a plan by their names; the filter above an aggregation is "Having"."""
    steps: dict[str, datafusion.LogicalPlan] = {}
    names = []
    while True:
        names.append(name := plan.display().partition(":")[0])
        if name in _STEPS:
            raise _refusal(*_STEPS[name])
        if name == "Aggregate" and "Filter" in steps:
            steps["Having"] = steps.pop("Filter")
        steps.setdefault(name, plan)
        if not plan.inputs():
            break
        plan = plan.inputs()[0]
    order = ("Projection", "Having", "Aggregate", "Filter", "SubqueryAlias", "TableScan")
    if list(steps) != [x for x in order if x in steps] or len(names) > len(steps):
        raise _refusal(f"the steps {', '.join(names)}", _SHAPE)
    return steps


def _split(
    context: datafusion.SessionContext, steps: dict[str, datafusion.LogicalPlan]
) -> _Aggregation:
    step = steps["Aggregate"].to_variant()
    if any(x.variant_name() == "GroupingSet" for x in step.group_by_exprs()):
        raise _refusal("ROLLUP, CUBE or GROUPING SETS", "create one view for each grouping")
    keys = list({x.canonical_name(): Expr(x) for x in step.group_by_exprs()}.values())
    frame = context.create_dataframe_from_logical_plan(steps["Aggregate"])
    fields = list(coerced_schema(context, frame, frame.schema()))
    having = [Expr(steps["Having"].to_variant().predicate())] if "Having" in steps else []
    select = [Expr(x) for x in steps["Projection"].to_variant().projections()]
    parts = _Aggregation(keys, [], [], [], having, select)
    for n, field in enumerate(fields[: len(keys)]):
        _check_type(f"GROUP BY {field.name}", field.type)
        parts.finals.append(datafusion.col(f"key_{n}").alias(field.name))

    def stored(partial: Expr, function: str) -> Expr:
        name = f"partial_{len(parts.partials)}"
        parts.partials.append(partial.alias(name))
        parts.merges.append(_MERGES[function](datafusion.col(name)).alias(name))
        return datafusion.col(name)

    for aggregate, field in zip(step.aggregate_exprs(), fields[len(keys) :], strict=True):
        if (function := _function_of(aggregate, field.type)) == "avg":
            value = Expr(aggregate.to_variant().args()[0]).cast(pa.float64())
            total, count = (
                stored(functions.sum(value), "sum"),
                stored(functions.count(value), "count"),
            )
            final = total / count.cast(pa.float64())
        else:
            final = stored(Expr(aggregate), function)
        parts.finals.append(final.alias(field.name))
    return parts


def _function_of(aggregate: Any, result: pa.DataType) -> str:
    """Return the name of an aggregate whose partial results can be merged."""
    call = aggregate.to_variant()
    name: str = call.aggregate_type()
    if name not in (*_MERGES, "avg"):
        raise _refusal(f"{name}()", f"its aggregates are {', '.join(_MERGES)} and avg")
    if call.is_distinct() and name in ("count", "sum", "avg"):
        raise _refusal(f"{name}(DISTINCT …)", f"add the column to GROUP BY, and {_QUERY_IT}")
    if name == "avg" and " FILTER (WHERE " in aggregate.canonical_name():
        raise _refusal("avg() with FILTER", "write avg(CASE WHEN … THEN … END)")
    if name == "avg" and result != pa.float64():
        raise _refusal(f"avg() of the type {result}", "cast its argument to DOUBLE")
    return name


def _check_type(what: str, kind: pa.DataType) -> None:
    if not has_json_form(kind):
        raise _refusal(f"{what} of the type {kind}", "cast it to a number or to text")


def _context(tables: dict[str, pa.Table]) -> datafusion.SessionContext:
    """Return an engine with one thread, which has only these tables and opens no files."""
    context = datafusion.SessionContext(session_config(threads=1).set(*overflow.NESTING))
    for name, table in tables.items():
        batches = table.to_batches() or [pa.RecordBatch.from_pylist([], table.schema)]
        context.register_record_batches(quoted(name), [batches])
    return context


def _widened(groups: pa.Table, schema: pa.Schema) -> pa.Table:
    """Releases up to 0.6 stored the sums of integers and durations in 64 bits."""
    columns = [
        x.cast(pa.int64()) if pa.types.is_duration(x.type) and x.type != kind else x
        for x, kind in zip(groups.columns, schema.types, strict=True)
    ]
    return pa.table(columns, groups.column_names).cast(schema)


def _without_negative_zeros(rows: pa.Table) -> pa.Table:
    """See `floats`. The fields of a log have no NaN."""
    columns = [pc.add(x, 0.0) if x.type == pa.float64() else x for x in rows.columns]
    return pa.table(columns, schema=rows.schema)


def _nullable(schema: pa.Schema) -> pa.Schema:
    return pa.schema([(x.name, x.type) for x in schema])


def _collected(context: datafusion.SessionContext, frame: datafusion.DataFrame) -> pa.Table:
    """Also without rows, the result has the types that its rows would have."""
    schema = _nullable(coerced_schema(context, frame, frame.schema()))
    return pa.Table.from_batches([x.cast(schema) for x in frame.collect()], schema)


@contextlib.contextmanager
def _engine_errors() -> Iterator[None]:
    try:
        yield
    except QueryError:
        raise
    except Exception as error:  # DataFusion raises plain exceptions
        text = str(error).removeprefix("DataFusion error: ")
        raise QueryError(refusal_in(text) or overflow.explained(text)) from None
