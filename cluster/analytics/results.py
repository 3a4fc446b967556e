"""Starts a planned query, around the places where DataFusion 55 would give a wrong result."""

from __future__ import annotations

import asyncio
import contextlib
import re
import threading
from collections.abc import Iterator
from typing import Final

import datafusion
import pyarrow as pa

from cluster.analytics import overflow
from cluster.analytics.doubts import doubts_about
from cluster.analytics.syntax import quoted
from cluster.dlog.errors import QueryError

_STOP_POLL_S: Final = 0.1
_TEXTS: Final = (pa.string(), pa.large_string(), pa.string_view())
_JOIN: Final = re.compile(r"^ *\w+ Join:", re.M)
_EXTREME: Final = re.compile(r"^ *Aggregate: groupBy=\[\[\]\].*\b(?:min|max)\(", re.M)


def started(
    query: str, frame: datafusion.DataFrame, context: datafusion.SessionContext, warnings: list[str]
) -> tuple[pa.Schema, datafusion.RecordBatchStream]:
    """Return the columns and the rows of `frame`, which is `query` as planned, and add to `warnings`.

    The engine takes `min` and `max` from the statistics of Parquet files. Those leave out NaN, and it even
    casts them, so that 9 is the largest of '9' and '10' as numbers (apache/datafusion#25221). Only a join
    needs statistics, to choose the side that it holds in memory.
    """
    declared = frame.schema()
    if (text := overflow.checked(query, context, warnings)) != query:
        frame = context.sql_with_options(text, overflow.READING)
        for name, given in zip(frame.schema().names, declared.names, strict=True):
            if name != given:
                frame = frame.with_column_renamed(quoted(name), given)
    if _repeats_a_projection(planned := frame.logical_plan().display_indent()):
        context.remove_optimizer_rule("optimize_projections")
        frame = context.create_dataframe_from_logical_plan(frame.logical_plan())
    optimized = frame.optimized_logical_plan()
    schema, steps = _coerced(context, optimized, declared), optimized.display_indent()
    warnings += doubts_about(query, planned, steps)
    if _JOIN.search(steps) and not _EXTREME.search(steps):
        with contextlib.suppress(Exception):  # statistics that were cast may fail an assertion
            return schema, frame.execute_stream()
    context.sql("SET datafusion.execution.collect_statistics = false")
    frame = context.create_dataframe_from_logical_plan(frame.logical_plan())
    return schema, frame.execute_stream()


def _repeats_a_projection(plan: str) -> bool:
    """Tell whether a SELECT computes the same columns as its subquery, which has no alias.

    Of `SELECT x * 2 AS x` and an equal subquery, the optimizer would keep only one (apache/datafusion#24686).
    """
    above: list[list[str]] = [[]]  # for each level, the projections since the last alias
    for line in plan.splitlines():
        step = line.lstrip(" ")
        del above[1 + (len(line) - len(step)) // 2 :]
        if step in above[-1]:
            return True
        own = [step] if step.startswith("Projection:") and " AS " in step else []
        above.append([] if step.startswith("SubqueryAlias:") else above[-1] + own)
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
    return _coerced(context, frame.optimized_logical_plan(), declared)


def _coerced(
    context: datafusion.SessionContext, optimized: datafusion.LogicalPlan, declared: pa.Schema
) -> pa.Schema:
    actual = context.create_dataframe_from_logical_plan(optimized).schema()
    fields = (
        (x if x.type in _TEXTS and y.type in _TEXTS else x.with_type(y.type)).with_nullable(
            x.nullable or y.nullable
        )
        for x, y in zip(declared, actual, strict=True)
    )
    return pa.schema(fields, declared.metadata)
