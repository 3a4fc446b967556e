"""Starts a planned query, around the places where DataFusion 56 would give a wrong result."""

import asyncio
import contextlib
import threading
from collections.abc import Generator, Iterator
from itertools import islice
from typing import Final, override

import datafusion
import pyarrow as pa
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.rewrites import rewritten
from cluster.services.sql.shared_columns import MARK
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import COMPARISONS, function_of, spelling, tree_of

_STOP_POLL_S: Final = 0.1
_TEXTS: Final = (pa.string(), pa.large_string(), pa.string_view())
_PLANS_MAX: Final = 8
"""These are all choices of text for three keys. A query with a wrong cast starts once for each."""
_Start = tuple[pa.Schema, datafusion.RecordBatchStream]


class Result(datafusion.RecordBatchStream):
    """The rows of a query. If one way to run it fails before the first row, the next way takes over."""

    def __init__(self, ways: Generator[_Start]) -> None:
        self._ways = ways
        self.schema, self._parts = next(ways)

    @override
    def __next__(self) -> datafusion.RecordBatch:
        try:
            with overflow.panics_as_errors():
                part = next(self._parts)
        except StopIteration:
            raise
        except Exception as error:  # DataFusion raises plain exceptions
            self._parts = self._ways.throw(error)[1]
            return next(self)
        self._ways.close()
        return part

    @override
    async def __anext__(self) -> datafusion.RecordBatch:
        try:
            part = await anext(self._parts)
        except StopAsyncIteration:
            raise
        except Exception as error:  # DataFusion raises plain exceptions
            self._parts = self._ways.throw(error)[1]
            return await anext(self)
        self._ways.close()
        return part


def ways_to_run(
    plans: Iterator[tuple[str, datafusion.DataFrame]],
    context: datafusion.SessionContext,
    warnings: list[str],
) -> Generator[_Start]:
    """Start a query with its rewrites and the check for overflow. The caller throws in what failed.

    If text does not convert, it may have met a typed key. The next of the `plans` has more keys as text.
    """
    failures = []
    for query, frame in islice(plans, _PLANS_MAX):
        try:
            text = rewritten(query, context)
            own = frame if text == query else context.sql_with_options(text, overflow.READING)
            yield from _checked_ways(text, _renamed(own.schema(), frame.schema().names), context)
        except Exception as error:  # DataFusion raises plain exceptions
            failures.append((error, list(warnings)))
            if "Cannot cast string" not in str(error) and "Error parsing" not in str(error):
                break
    first, warnings[:] = failures[0]
    raise first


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


def _checked_ways(
    query: str, declared: pa.Schema, context: datafusion.SessionContext
) -> Generator[_Start]:
    """No way runs without the check. If all fail, raise the error of the first."""

    def started(text: str) -> _Start:
        frame = context.sql_with_options(text, overflow.READING)
        return with_stack_for(query, _started, query, frame, declared, context)

    first = overflow.checked(query, context)
    try:
        yield started(first)
    except Exception as error:  # DataFusion raises plain exceptions
        if first != query and overflow.is_overflow(str(error)):
            for again in _second_checks(query, first, context):
                with contextlib.suppress(Exception):
                    yield started(again)
        raise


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
) -> _Start:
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


def until_stopped(
    parts: datafusion.RecordBatchStream, stop: threading.Event
) -> Iterator[datafusion.RecordBatch]:
    """Yield the parts, and raise `QueryError` once `stop` is set. Only an awaited stream can be cancelled."""

    async def next_part() -> datafusion.RecordBatch | None:
        task = asyncio.ensure_future(anext(parts, None))
        while not (task.done() or stop.is_set()):
            await asyncio.wait([task], timeout=_STOP_POLL_S)
        if stop.is_set():
            task.cancel()
            raise QueryError("the query was stopped")
        return task.result()

    with asyncio.Runner() as runner:
        while (part := runner.run(next_part())) is not None:
            yield part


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
