"""Asks the engine for the columns of a table or a subquery, at its place in a query. No query runs."""

from collections.abc import Iterator

import datafusion
from sqlglot import exp

from cluster.services.sql.overflow import READING
from cluster.services.sql.tree import span_of


def columns_of(
    source: str, place: exp.Expr, query: str, context: datafusion.SessionContext
) -> list[str]:
    """Return the names of the columns of `source`, which may use the tables that WITH defines for `place`."""
    probe = f"SELECT * FROM {source}"  # noqa: S608 - it is a part of the user's query
    inside: exp.Expr | None = None
    for node in _ancestry(place):
        if node.key == "cte":
            inside = node
        if clause := node.args.get("with_"):
            tables, is_recursive = clause.expressions, bool(clause.args.get("recursive"))
            if inside is not None and inside.parent is clause:
                tables = tables[: (inside.index or 0) + is_recursive]
            if tables:
                defined = query[span_of(clause)[0] : span_of(tables[-1])[1]]
                probe = f"{defined} SELECT * FROM ({probe})"  # noqa: S608 - as above
    return list(context.sql_with_options(probe, READING).schema().names)


def _ancestry(node: exp.Expr) -> Iterator[exp.Expr]:
    yield node
    while node.parent is not None:
        yield (node := node.parent)


def name_of(identifier: exp.Expr) -> str:
    """Return a name as the engine reads it."""
    found = identifier.find(exp.Identifier)
    return found.name if found and found.quoted else identifier.name.lower()
