"""Finds the SQL that DataFusion 55 accepts but may answer wrongly, and says what to write instead. It does no I/O."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from decimal import Decimal
from typing import Final

import datafusion
from sqlglot import exp

from cluster.analytics.overflow import READING
from cluster.analytics.tree import COMPARISONS, function_of, text_of, tree_of

_SETS: Final = (
    "{} ALL may give wrong numbers of repeated rows; to count them, add a row_number() to both sides"
    " and omit ALL"
)
_SAMPLE: Final = "TABLESAMPLE is ignored; use WHERE random() < 0.1"
_USING: Final = (
    "after a RIGHT or FULL JOIN with USING or NATURAL, the shared column may be NULL in rows that"
    " have no match; join with ON, and select coalesce(a.x, b.x)"
)
_NOT_IN: Final = (
    "this IN (SELECT …) may be wrong if either side has a NULL; use EXISTS or NOT EXISTS"
)
_NO_ROWS: Final = (
    "EXISTS or IN may be wrong for a correlated subquery with an aggregate or an OFFSET; compare its"
    " value instead, as in (SELECT count(*) …) = 0"
)
_ROUNDED: Final = (
    "the number {:.80} is rounded to a float; for all its digits, cast it from text to DECIMAL"
)


def doubts_about(query: str, context: datafusion.SessionContext) -> list[str]:
    """Return the warnings for a query that `context` can plan."""
    found: list[str] = []
    with contextlib.suppress(Exception):  # no failure of a guard may stop the query
        found += _doubts(tree_of(query) or exp.Null(), query, context)
    return list(dict.fromkeys(found))


def _doubts(tree: exp.Expr, query: str, context: datafusion.SessionContext) -> Iterator[str]:
    yield from [_ROUNDED.format(x.name) for x in tree.find_all(exp.Literal) if _is_rounded(x)][:1]
    for node in tree.dfs():
        if isinstance(node, exp.Except | exp.Intersect) and not node.args.get("distinct"):
            yield _SETS.format(node.key.upper())
        elif isinstance(node, exp.TableSample):
            yield _SAMPLE
        elif isinstance(node, exp.Join) and node.side in ("RIGHT", "FULL"):
            if node.args.get("using") or node.method == "NATURAL":
                yield _USING
        elif inner := (node.this if node.key == "exists" else node.args.get("query")):
            inner, above = inner.unnest(), _operators_above(node)
            # Only a join on one key, without a filter, treats NULL as NOT IN does.
            is_join = (
                above[:1] == ["not"] and set(above[1:]) <= {"and"} and node.this.find(exp.Column)
            )
            needs_nulls = node.key != "exists" and {"not", "is"}.intersection(above)
            if needs_nulls and (not is_join or _is_correlated(inner, query, context)):
                yield _NOT_IN
            if _loses_rows(node, inner, context) and _is_correlated(inner, query, context):
                yield _NO_ROWS


def _is_rounded(number: exp.Literal) -> bool:
    text = number.name
    if number.is_string or not text.replace(".", "").isdecimal():
        return False
    return ("." in text or Decimal(text) >= 1 << 64) and Decimal(repr(float(text))) != Decimal(text)


def _operators_above(node: exp.Expr) -> list[str]:
    keys = []
    while isinstance(above := node.parent, exp.Unary | exp.Binary):
        keys.append((node := above).key)
    return [x for x in keys if x != "paren"]


def _is_correlated(inner: exp.Expr, query: str, context: datafusion.SessionContext) -> bool:
    """Such a subquery cannot be planned alone."""
    try:
        tables = text_of(named, query) if (named := inner.root().args.get("with_")) else ""
        context.sql_with_options(f"{tables} ({text_of(inner, query)})", READING)
    except Exception:  # DataFusion raises plain exceptions
        return True
    return False


def _loses_rows(test: exp.Expr, inner: exp.Expr, context: datafusion.SessionContext) -> bool:
    """The engine makes a subquery a join, which has no row for an empty group, and drops an OFFSET."""
    if (offset := inner.args.get("offset")) and offset.expression.name != "0":
        return True
    if inner.args.get("group") or (
        (having := inner.args.get("having")) and _needs_rows(having.this)
    ):
        return False
    calls = {function_of(x) for x in inner.find_all(exp.Anonymous) if x.parent_select is inner}
    return not calls.isdisjoint(context.udafs() if test.key == "exists" else ["count"])


def _needs_rows(test: exp.Expr) -> bool:
    """Tell whether a HAVING is surely not true of an empty group."""
    if test.key in ("and", "paren"):
        return any(map(_needs_rows, test.iter_expressions()))
    if function_of(test.this) == "count" and test.key in ("gt", "gte", "eq"):
        return test.expression.is_int and int(test.expression.to_py()) + (test.key == "gt") > 0
    return function_of(test.this) in ("sum", "avg", "min", "max") and test.key in COMPARISONS
