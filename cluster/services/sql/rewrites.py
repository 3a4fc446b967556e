"""Rewrites the SQL that DataFusion 56 accepts but answers wrongly, or refuses it. No query runs here."""

from collections.abc import Callable
from decimal import Decimal
from itertools import pairwise
from typing import Final

import datafusion
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.clauses import words_in
from cluster.services.sql.depth import check_depth
from cluster.services.sql.floats import with_plain_results
from cluster.services.sql.multisets import counts_rows, without_all
from cluster.services.sql.shared_columns import shares_outer_columns, sharing_joins, with_on
from cluster.services.sql.tree import Edit, edited, span_of, tree_of

_SAMPLE: Final = "TABLESAMPLE is not supported; for a tenth of the rows, use WHERE random() < 0.1"
_SETS: Final = (
    "this EXCEPT ALL or INTERSECT ALL is not supported; add a row_number() to both sides, and"
    " omit ALL"
)
_USING: Final = (
    "this outer join with USING or NATURAL is not supported; join with ON, and select"
    " coalesce(a.x, b.x)"
)
_ROUNDED: Final = (
    "the number {0:.80} would be rounded to a float; for all its digits, cast it to DECIMAL(38, s)"
    " with s digits after the point, and otherwise to DOUBLE"
)
_WHOLE_MAX: Final = 1 << 53
"""Above it, floats skip whole numbers."""


def rewritten(query: str, context: datafusion.SessionContext) -> str:
    """Return a query that means the same, and that the engine answers rightly. Raises `QueryError`.

    `context` must be able to plan the query. It gets the settings that the result needs.
    """
    if (tree := tree_of(query)) is None:
        _check_words(query)
        return query
    if tree.find(exp.TableSample):
        raise QueryError(_SAMPLE)
    query = edited(query, [y for x in _rounded(tree) for y in _exact(x, query, context)])
    query = with_plain_results(query, context)
    return _without(lambda x: counts_rows(x) or shares_outer_columns(x), query, context)


def without_shared_columns(query: str, context: datafusion.SessionContext) -> str:
    """Write all joins with ON, because the engine cannot plan many uses of a shared column.

    Raises `QueryError`, with the engine's error as its cause.
    """
    return _without(sharing_joins, query, context)


def _without(
    is_form: Callable[[exp.Expr], object], query: str, context: datafusion.SessionContext
) -> str:
    forms = _found(is_form, query)
    while forms:
        is_set, count = counts_rows(node := forms[0]), len(forms)
        context.sql("SET {} = {}".format(*overflow.NESTING))
        try:
            with overflow.panics_as_errors():
                query = edited(query, (without_all if is_set else with_on)(node, query, context))
                check_depth(query)
                if tree_of(query) is None or len(forms := _found(is_form, query)) >= count:
                    raise LookupError("the rewrite has not removed the form")
                if not forms:
                    context.sql_with_options(query, overflow.READING)
        except Exception as error:  # DataFusion raises plain exceptions
            raise QueryError(_SETS if is_set else _USING) from error
    return query


def _found(is_form: Callable[[exp.Expr], object], query: str) -> list[exp.Expr]:
    """The inner ones come first, and WITH before its uses, because their columns may change places."""
    nodes, pending = [], [tree_of(query) or exp.Null()]
    while pending:
        nodes.append(node := pending.pop())
        pending += sorted(node.iter_expressions(), key=lambda x: x.key != "with")
    return [x for x in reversed(nodes) if is_form(x)]


def _check_words(query: str) -> None:
    """Without a tree, refuse each query whose words may be one of the forms."""
    words = words_in(query)
    plain = [x.text for x in words if x.kind == "word"]
    if "tablesample" in plain:
        raise QueryError(_SAMPLE)
    if {("except", "all"), ("intersect", "all")} & set(pairwise(plain)):
        raise QueryError(_SETS)
    if {"using", "natural"} & set(plain) and {"left", "right", "full"} & set(plain):
        raise QueryError(_USING)
    if number := next((x.text for x in words if x.kind != "string" and _is_rounded(x.text)), ""):
        raise QueryError(_ROUNDED.format(number))


def _rounded(tree: exp.Expr) -> list[exp.Expr]:
    return [x for x in tree.find_all(exp.Literal) if x.is_number and _is_rounded(x.name)]


def _is_rounded(text: str) -> bool:
    if not text.replace(".", "", 1).isdecimal():
        return False
    return ("." in text or Decimal(text) >= 1 << 64) and Decimal(repr(float(text))) != Decimal(text)


def _exact(number: exp.Expr, query: str, context: datafusion.SessionContext) -> list[Edit]:
    """Cast a number to DECIMAL from text. Refuse it where a float would lose digits that count."""
    operand = number
    while operand.parent and operand.parent.key in ("paren", "neg"):
        operand = operand.parent
    user, is_large = operand.parent or exp.Null(), Decimal(number.name) > _WHOLE_MAX
    if isinstance(user, exp.Cast):
        if user.to.is_type("decimal"):
            sign = "-" * (sum(x.key == "neg" for x in operand.walk()) % 2)
            return [Edit(*span_of(operand), f" '{sign}{number.name}' ")]
        if user.to.is_type("double", "float"):
            return []
    others = [] if user.key in ("select", "alias", "tuple") else list(user.iter_expressions())
    others = [x for x in others if x.key != "literal" and x is not operand and "span" in x.meta]
    try:
        kinds = " ".join(overflow.types_of(query, others, context).values()) if others else ""
    except LookupError:
        kinds = "Decimal"
    if "Decimal" in kinds or (is_large and "Float" not in kinds):
        raise QueryError(_ROUNDED.format(number.name))
    return []
