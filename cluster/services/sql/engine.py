"""Applies our repairs of DataFusion 56 to queries and to views.

DataFusion accepts some queries that it then answers wrongly. `Engine.prepare` applies the repairs:

    rewrites       forms with wrong answers become other SQL (`floats`, `multisets`, `shared_columns`)
    overflow       an integer that would wrap around becomes an error
    `_started`     optimizer rules and statistics that give wrong answers are turned off

When DataFusion has fixed one of these bugs, delete its step here or in `rewrites.rewritten`, and then its module.
Some repairs have further parts, which must go with them:

    floats           `planner` and `warehouse` pass each table through `with_plain_floats`
    shared_columns   `planner` retries a query that it cannot plan with `rewrites.without_shared_columns`,
                     and `_renamed` removes `MARK` from the names of columns
    overflow         `Prepared.starts` tries other checked forms, and `incremental` and `warehouse` reword the
                     error with `explained`

`overflow` also has tools that other modules need without that repair. Move them before you delete it: `READING`,
`NESTING`, `panics_as_errors`, `plans_alike` and `types_of`.
"""

import contextlib
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from typing import Final

import datafusion
import pyarrow as pa
from sqlglot import exp

from cluster.services.sql import overflow
from cluster.services.sql.rewrites import rewritten
from cluster.services.sql.shared_columns import MARK
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import COMPARISONS, function_of, spelling, tree_of

_TEXTS: Final = (pa.string(), pa.large_string(), pa.string_view())
Start = tuple[pa.Schema, datafusion.RecordBatchStream]
"""The columns and the rows of a query that has started."""


def session_config(threads: int) -> datafusion.SessionConfig:
    """Return the settings that every context of ours needs."""
    config = datafusion.SessionConfig().with_target_partitions(threads)
    # That check refuses correct queries if the optimizer has learnt that a CASE is never NULL.
    return config.set("datafusion.execution.skip_physical_aggregate_schema_check", "true")


class Engine:
    """A DataFusion context whose tables are registered, together with the repairs that its queries need."""

    def __init__(self, context: datafusion.SessionContext) -> None:
        self._context = context

    def prepare(self, query: str, columns: pa.Schema) -> Prepared:
        """Return a form of `query` that DataFusion answers correctly. This may change the context's settings.

        `columns` is the schema of the plan of `query`. Raises `QueryError` if there is no such form, and
        DataFusion's own errors.
        """
        context = self._context
        unchecked = rewritten(query, context)
        new_columns = columns
        if unchecked != query:
            new_columns = context.sql_with_options(unchecked, overflow.READING).schema()
        return Prepared(
            text=overflow.checked(unchecked, context),
            unchecked=unchecked,
            columns=_renamed(new_columns, columns.names),
            context=context,
        )


@dataclass(frozen=True, slots=True)
class Prepared:
    """A query with all its repairs."""

    text: str
    """The SQL to run."""
    unchecked: str
    """The same SQL without the check for overflow. It never runs, but other checked forms are made from it."""
    columns: pa.Schema
    """With the names that the user's query has given them."""
    context: datafusion.SessionContext

    def starts(self) -> Generator[Start]:
        """Start the query. If the caller throws in an overflow, start other checked forms of it.

        If all of them fail, raise the error of the first.
        """
        try:
            yield self._start(self.text)
        except Exception as error:  # DataFusion raises plain exceptions
            if self.text != self.unchecked and overflow.is_overflow(str(error)):
                for other_text in _second_checks(self.unchecked, self.text, self.context):
                    with contextlib.suppress(Exception):
                        yield self._start(other_text)
            raise

    def _start(self, text: str) -> Start:
        query = self.unchecked
        frame = self.context.sql_with_options(text, overflow.READING)
        return with_stack_for(query, _started, query, frame, self.columns, self.context)


def _renamed(schema: pa.Schema, names: list[str]) -> pa.Schema:
    """Give the columns of a rewritten query their original `names`. Those of `*` may have moved."""
    fields = [x.with_name(x.name.removesuffix(MARK)) for x in schema]
    names = [x.removesuffix(MARK) for x in names]
    if len(fields) == len(
        names
    ):  # after several joins, the engine's `*` may repeat a shared column
        pairs = zip(fields, names, strict=True)
        fields = [x if x.name in names else x.with_name(name) for x, name in pairs]
    return pa.schema(fields, schema.metadata)


def _second_checks(query: str, first: str, context: datafusion.SessionContext) -> Iterator[str]:
    """Yield other checked forms of a query, because the overflow may be in a row that a condition drops."""
    fenced = overflow.with_fenced_tables(query)
    for form in dict.fromkeys((query, fenced, overflow.with_lazy_filters(fenced) or query)):
        try:
            text = overflow.checked(form, context, COMPARISONS)
        except Exception:  # noqa: S112 - the caller reports the overflow
            continue
        if text not in (form, first):
            yield text


@overflow.panics_as_errors()
def _started(
    query: str, frame: datafusion.DataFrame, declared: pa.Schema, context: datafusion.SessionContext
) -> Start:
    """Return the columns and the rows of `frame`, with the `declared` names.

    The engine takes `min` and `max` from the statistics of Parquet files. Those leave out NaN, and it even
    casts them, so that 9 is the largest of '9' and '10' as numbers (apache/datafusion#25221). Only a join
    needs statistics, to choose the side that it holds in memory.
    """
    names = list(zip(frame.schema().names, declared.names, strict=True))
    changed = [(x, given) for x, given in names if x != given]
    if changed and len(dict(names)) == len(set(declared.names)) == len(names):
        frame = frame.select(*(datafusion.col(quoted(x)).alias(given) for x, given in names))
    else:  # this is slower, but it keeps the tables that tell equal names apart
        for name, given in (x for x in changed if x[1] not in dict(names)):
            frame = frame.with_column_renamed(quoted(name), given)
    tree, logical = tree_of(query) or exp.Null(), frame.logical_plan()
    if any(map(_repeats_a_projection, tree.find_all(exp.Select))):
        context.remove_optimizer_rule("optimize_projections")
        frame = context.create_dataframe_from_logical_plan(logical)
    schema = coerced_schema(context, frame, declared)
    if any(map(_is_join, tree.dfs())) and not any(map(_is_extreme, tree.dfs())):
        with contextlib.suppress(Exception):  # statistics that were cast may fail an assertion
            return schema, frame.execute_stream()
    context.sql("SET datafusion.execution.collect_statistics = false")
    with contextlib.suppress(
        Exception
    ):  # the engine cannot merge the sorted parts of some expressions
        return schema, context.create_dataframe_from_logical_plan(logical).execute_stream()
    context.sql("SET datafusion.optimizer.repartition_sorts = false")
    return schema, context.create_dataframe_from_logical_plan(logical).execute_stream()


def _is_join(node: exp.Expr) -> bool:
    return node.key in ("join", "exists", "except", "intersect") or node.arg_key == "query"


def _is_extreme(node: exp.Expr) -> bool:
    select = node.parent_select if function_of(node) in ("min", "max") else None
    return select is not None and not ((group := select.args.get("group")) and group.expressions)


def _repeats_a_projection(select: exp.Select) -> bool:
    """Tell whether a SELECT computes the same column as its subquery, which has no alias.

    Of `SELECT x * 2 AS x` and an equal subquery, the optimizer would keep only one (apache/datafusion#24686).
    """

    def computed(node: exp.Expr) -> set[object]:
        return {spelling(y) for x in node.expressions for y in x.find_all(exp.Alias)}

    inner: exp.Expr = select
    while (
        (source := inner.args.get("from_"))
        and source.this.key == "subquery"
        and not source.this.alias
    ):
        if computed(inner := source.this.unnest()) == computed(select) != set():
            return True
    return False


def coerced_schema(
    context: datafusion.SessionContext, frame: datafusion.DataFrame, declared: pa.Schema
) -> pa.Schema:
    """Return the `declared` columns, with the types that the rows of `frame` will have.

    A frame's own schema precedes coercion: it gives a CASE or a UNION the type of its first branch.
    """
    optimized = frame.optimized_logical_plan()
    actual = context.create_dataframe_from_logical_plan(optimized).schema()
    fields = (
        (x if x.type in _TEXTS and y.type in _TEXTS else x.with_type(y.type)).with_nullable(
            x.nullable or y.nullable
        )
        for x, y in zip(declared, actual, strict=True)
    )
    return pa.schema(fields, declared.metadata)
