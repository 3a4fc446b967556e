"""Writes EXCEPT ALL and INTERSECT ALL without ALL, because DataFusion 56 miscounts their repeated rows.

Each side numbers its equal rows. That makes all its rows distinct, so the plain operation gives the right ones.
"""

from collections.abc import Iterator

import datafusion
from sqlglot import exp

from cluster.services.sql.overflow import plans_alike
from cluster.services.sql.scopes import columns_of
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import Edit, edited, span_of, spelling


def counts_rows(node: exp.Expr) -> bool:
    """Tell whether a node is EXCEPT ALL or INTERSECT ALL."""
    return isinstance(node, exp.Except | exp.Intersect) and not node.args.get("distinct")


def without_all(node: exp.Expr, query: str, context: datafusion.SessionContext) -> list[Edit]:
    """Return the edits that replace one operation with a SELECT."""
    start, end = _start(node), _end(node)
    middle, resume = node.meta["clause"], _start(node.expression)
    signs = {start: "((", middle: "\n)", end: "\n)"}
    if not plans_alike(query, edited(query, (Edit(x, x, y) for x, y in signs.items())), context):
        raise LookupError("the engine finds other operands")
    names = columns_of(f"({query[start:middle]}\n) AS side", node, query, context)
    cells = ", ".join(f"c{n}" for n in range(len(names)))
    named = ", ".join(f"c{n} AS {quoted(x)}" for n, x in enumerate(names))
    before = f" SELECT *, count(*) OVER (PARTITION BY {cells} ROWS UNBOUNDED PRECEDING) AS n FROM ("  # noqa: S608 - no input
    after = f"\n) AS side({cells}) "
    nothing = ""
    if isinstance(node.expression, exp.Select) and _repeats_a_column(node.expression):
        # The engine allows `SELECT 2, 2` only as a later operand.
        nulls = ", ".join(f"NULL AS c{n}" for n in range(len(names)))
        nothing = f"SELECT {nulls} WHERE false UNION ALL "
    return [
        Edit(start, start, f" SELECT {named} FROM ({before}"),  # noqa: S608 - the names are quoted
        Edit(middle, resume, f"{after}{node.key}{before}{nothing}"),
        Edit(end, end, f"{after}) AS counted "),
    ]


def _repeats_a_column(select: exp.Select) -> bool:
    return len({spelling(x) for x in select.expressions}) < len(select.expressions)


def _start(node: exp.Expr) -> int:
    """Return where the first operand starts. If it has no place, it starts with the whole chain, after WITH."""
    while isinstance(node, exp.SetOperation):
        node = node.this
    chain = [node, *_operations_around(node)]
    start = next(span_of(x)[0] for x in chain if "span" in x.meta)
    return max([start, *(span_of(y)[1] for x in chain if (y := x.args.get("with_")))])


def _end(node: exp.Expr) -> int:
    """Return where the last operand ends. An ORDER BY or a LIMIT after it belongs to the whole chain."""
    while isinstance(node, exp.SetOperation):
        node = node.expression
    chain = [node, *_operations_around(node)]
    clauses = (x.args.get(y) for x in chain for y in ("order", "limit", "offset"))
    return min([span_of(node)[1], *(x.meta["clause"] for x in clauses if x and "clause" in x.meta)])


def _operations_around(node: exp.Expr) -> Iterator[exp.Expr]:
    while isinstance(node.parent, exp.SetOperation):
        yield (node := node.parent)
