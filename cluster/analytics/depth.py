"""Refuses a query that would overflow DataFusion's stack, which ends the whole process.

The engine limits brackets, but not chains: `a + b + c`, `A JOIN B JOIN C` and tables that WITH defines from
each other all become trees as deep as they are long. We estimate that depth from the tokens, before the engine
sees them. Lists add no depth, so IN, VALUES and the branches of CASE may have any length.

With the default stacks, DataFusion 55 survives 6,400 operators, 800 joins or 400 different windows, and dies at
twice as many. The weights below put the limit under each of these.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import pairwise
from typing import Final

from sqlglot import TokenError

from cluster.analytics.syntax import Item, tree_of
from cluster.dlog.errors import QueryError

DEPTH_MAX: Final = 5_000
"""In operators."""
_STEP: Final = 10
"""The depth of a step of the plan, such as a join."""
_WINDOW: Final = 2 * _STEP
_STEPS: Final = ("select", "join", "group", "limit", "unnest")
_CLAUSES: Final = ("order", "distinct")
"""Steps of a SELECT. In the brackets of a function or a window, they are none."""
_SETS: Final = ("union", "except", "intersect", "minus")
AFTER_TABLES: Final = ("select", "where", "group", "having", "window", "qualify", "order")
_SEPARATORS: Final = (",", "when", "then", "else", "join", "from", *AFTER_TABLES)


def check_depth(query: str) -> None:
    """Raise `QueryError` if a query is deeper than `DEPTH_MAX`."""
    try:
        items = tree_of(query)
    except TokenError:
        if len(query) <= DEPTH_MAX:
            return  # the engine reports it, with the line and the column
        raise QueryError("the query has a quote or a comment that does not end") from None
    if (depth := sum(_depths(items))) > DEPTH_MAX:
        raise QueryError(
            f"the query is too deep: {depth:,} levels, and the limit is {DEPTH_MAX:,}. An operator in a"
            f" chain is one level, and a join or a subquery {_STEP}; use IN (…) or VALUES for long"
            " lists, or split the query"
        )


def _depths(items: Sequence[Item]) -> tuple[int, int]:
    """Return the depth of the plan, and that of the deepest expression."""
    branches = [_branch_depths(x) for x in _split(items, _SETS)]
    sets = sum(2 if x.text == "union" else _STEP for x in items if x.text in _SETS)
    return sets + max(x for x, _ in branches), max(x for _, x in branches)


def _branch_depths(items: Sequence[Item]) -> tuple[int, int]:
    """Subqueries may build on each other, so their depths add up."""
    plan, inner, in_tables = 0, {}, False
    words = (*_STEPS, *_CLAUSES) if any(x.text == "select" for x in items) else _STEPS
    for item in items:
        in_tables = item.text == "from" or (in_tables and item.text not in AFTER_TABLES)
        if item.text in words or (item.text == "," and in_tables):
            plan += _STEP
        elif item.kind == "group":
            steps, inner[item.start] = _depths(item.items)
            plan += steps + (inner.pop(item.start) if steps else 0)
    windows = {
        tuple(x.text for x in _flat([after]))
        for word, after in pairwise(items)
        if word.text == "over"
    }
    deepest = max(_expression_depth(x, inner) for x in _split(items, _SEPARATORS))
    return plan + _WINDOW * len(windows), deepest


def _expression_depth(items: Sequence[Item], inner: dict[int, int]) -> int:
    """`inner` has the depth of each group, by its start."""
    terms = list(_split(items, ("and", "or")))
    own = max(_operators(x) + max((inner.get(y.start, 0) for y in x), default=0) for x in terms)
    if len(terms) == 1:
        return own
    # The optimizer makes one chain of all conditions, whatever their brackets.
    return max(own + len(terms) - 1, sum(x.text == "and" for x in _flat(items)))


def _operators(items: Sequence[Item]) -> int:
    """Count a run of signs once. Count each word that follows no sign, as in `a IS NULL`."""
    signs = words = 0
    for before, item in pairwise(items):
        if item.text == "[" or (item.kind == "sign" and item.text != "."):
            signs += item.text == "[" or before.kind != "sign"
        elif item.text == ".":
            signs += before.kind == "group"
        else:
            words += item.kind == "word" and before.kind != "sign"
    return signs + words


def _split(items: Sequence[Item], separators: Container[str]) -> Iterator[Sequence[Item]]:
    start = 0
    for at, item in enumerate(items):
        if item.text in separators:
            yield items[start:at]
            start = at + 1
    yield items[start:]


def _flat(items: Sequence[Item]) -> Iterator[Item]:
    for item in items:
        yield item
        yield from _flat(item.items)
