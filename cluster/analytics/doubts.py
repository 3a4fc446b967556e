"""Finds the SQL that DataFusion 56 accepts but may answer wrongly, and says what to write instead. It does no I/O."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from decimal import Decimal
from typing import Final

from sqlglot import exp

from cluster.analytics.tree import tree_of

_SETS: Final = (
    "{} ALL may give wrong numbers of repeated rows; to count them, add a row_number() to both sides"
    " and omit ALL"
)
_SAMPLE: Final = "TABLESAMPLE is ignored; use WHERE random() < 0.1"
_USING: Final = (
    "after a RIGHT or FULL JOIN with USING or NATURAL, the shared column may be NULL in rows that"
    " have no match; join with ON, and select coalesce(a.x, b.x)"
)
_ROUNDED: Final = (
    "the number {:.80} is rounded to a float; for all its digits, cast it from text to DECIMAL"
)


def doubts_about(query: str) -> list[str]:
    """Return the warnings for a query."""
    found: list[str] = []
    with contextlib.suppress(Exception):  # no failure of a guard may stop the query
        found += _doubts(tree_of(query) or exp.Null())
    return list(dict.fromkeys(found))


def _doubts(tree: exp.Expr) -> Iterator[str]:
    yield from [_ROUNDED.format(x.name) for x in tree.find_all(exp.Literal) if _is_rounded(x)][:1]
    for node in tree.dfs():
        if isinstance(node, exp.Except | exp.Intersect) and not node.args.get("distinct"):
            yield _SETS.format(node.key.upper())
        elif isinstance(node, exp.TableSample):
            yield _SAMPLE
        elif isinstance(node, exp.Join) and _shares_outer_columns(node):
            yield _USING


def _shares_outer_columns(join: exp.Join) -> bool:
    return join.side in ("RIGHT", "FULL") and bool(
        join.args.get("using") or join.method == "NATURAL"
    )


def _is_rounded(number: exp.Literal) -> bool:
    text = number.name
    if number.is_string or not text.replace(".", "").isdecimal():
        return False
    return ("." in text or Decimal(text) >= 1 << 64) and Decimal(repr(float(text))) != Decimal(text)
