"""Refuses a query that would overflow DataFusion's stack, which ends the whole process.

The engine limits brackets, but not chains: `a + b + c`, `A JOIN B JOIN C` and tables that WITH defines from
each other all become trees as deep as they are long. We estimate that depth from the syntax tree, before the engine
sees it. Lists add no depth, so IN, VALUES and the branches of CASE may have any length.

With the default stacks, DataFusion 55 survives 6,400 operators, 800 joins or 400 different windows, and dies at
twice as many. The weights below put the limit under each of these.
"""

from itertools import accumulate
from typing import Final

from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.clauses import file_names_in, words_in
from cluster.services.sql.tree import function_of, spelling, tree_of

DEPTH_MAX: Final = 5_000
"""In operators."""
_STEP: Final = 10
"""The depth of a step of the plan, such as a join."""
_STEPS: Final = {"union": 2, "over": 2 * _STEP} | dict.fromkeys(
    ("select", "join", "group", "limit", "unnest", "except", "intersect", "minus"), _STEP
)
"""By the keyword, which is also sqlglot's name of the node."""
_BRACKETS_MAX: Final = 100
"""DataFusion's parser stops at about half of this."""


def check_depth(query: str) -> None:
    """Raise `QueryError` if a query is deeper than `DEPTH_MAX`."""
    tree = tree_of(query)
    if (depth := _depth(tree) if tree else _upper_bound(query)) > DEPTH_MAX:
        raise QueryError(
            f"the query is too deep: {depth:,} levels, and the limit is {DEPTH_MAX:,}. An operator in a"
            f" chain is one level, and a join or a subquery {_STEP}; use IN (…) or VALUES for long"
            " lists, or split the query"
        )


def _depth(tree: exp.Expr) -> int:
    """Subqueries may build on each other, so their steps add up. The optimizer makes one chain of all ANDs."""
    depths: dict[int, tuple[int, int, int]] = {}
    windows = {
        (id(x.parent_select), *(spelling(y) for y in x.iter_expressions() if y is not x.this)): id(
            x
        )
        for x in tree.find_all(exp.Window)
    }
    weights = dict.fromkeys(windows.values(), _STEPS["over"])
    for node in reversed(list(tree.bfs())):
        steps, levels, ands = zip(
            (0, 0, 0), *(depths[id(x)] for x in node.iter_expressions()), strict=True
        )
        is_clause = isinstance(node.parent, exp.Select) and node.key in ("order", "distinct")
        own = (
            _STEP
            if is_clause
            else _STEPS.get(function_of(node) or node.key, weights.get(id(node), 0))
        )
        own += max(steps) if isinstance(node, exp.SetOperation) else sum(steps)
        if isinstance(node, exp.Query):
            depths[id(node)] = own + max(0, max(levels) - _STEP), 0, 0
        else:
            chain = sum(ands) + (node.key == "and") if node.key in ("and", "paren") else 0
            depths[id(node)] = own, max(max(levels) + 1, chain), chain
    return sum(depths[id(tree)][:2])


def _upper_bound(query: str) -> int:
    """Without a tree, each operator and each word may be a level, and each table a join."""
    try:
        words = [x.text if x.kind in ("word", "sign") else "0" for x in words_in(query)]
    except QueryError:
        if len(query) <= DEPTH_MAX:
            return 0  # the engine reports the open quote, with the line and the column
        raise
    if max(accumulate((x == "(") - (x == ")") for x in words), default=0) > _BRACKETS_MAX:
        raise QueryError(
            f"the query is too deep: it nests more than {_BRACKETS_MAX} brackets; use WITH"
        )
    levels = sum(_STEPS.get(x, 1) for x in words if x not in "(,)" and not x[0].isdigit())
    return levels + _STEP * len(file_names_in(query))
