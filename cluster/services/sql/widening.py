"""Tells whether a view can go on when a column of integers becomes a column of floats.

`sum(price)` is 17 with either type. But `price / 2` and `'no. ' || price` change with the type, so the
results of the earlier records would be wrong.
"""

from typing import Final

from sqlglot import exp

from cluster.services.sql.tree import COMPARISONS, function_of, tree_of

_SAME_NUMBER: Final = frozenset(
    {"paren", "add", "sub", "mul", "neg", "mod", "case", "if", "filter", "distinct", "alias"}
    | {"sum", "min", "max", "abs", "round", "coalesce", "nullif", "greatest", "least"}
)
"""Their result has the type of the operand, and the same value with both types."""
_SAME_RESULT: Final = frozenset({*COMPARISONS, "is", "count", "avg", "select", "group"})
"""Nothing that follows them can see the operand's type."""


def survives_floats(query: str, column: str) -> bool:
    """Tell whether a query gives equal results if the integers of a column are floats. In doubt, it does not."""
    if (tree := tree_of(query)) is None:
        return False
    names = {column.lower()}
    for alias in tree.find_all(exp.Alias):  # HAVING and GROUP BY may use it
        if any(x.name.lower() in names for x in alias.find_all(exp.Column)):
            names.add(alias.alias.lower())
    return all(_is_unaffected(x) for x in tree.find_all(exp.Column) if x.name.lower() in names)


def _is_unaffected(node: exp.Expr) -> bool:
    user = node.parent or exp.Null()
    name = function_of(user) or user.key
    if name in _SAME_NUMBER:
        return _is_unaffected(user)
    if isinstance(user, exp.Cast):
        return user.to.is_type("double")
    if name == "div":
        return any(x.is_number and "." in x.name for x in user.iter_expressions())
    return name in _SAME_RESULT
