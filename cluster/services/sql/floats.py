"""Gives equal floats the same bits, because DataFusion 56 often compares the bits.

In SQL, -0.0 equals 0.0, and every NaN equals every other and is above all numbers. The engine tells the zeros apart
in ORDER BY, PARTITION BY, CASE, nullif and some uses of DISTINCT. It takes a NaN with the sign bit, which is what
`0.0 / 0` gives on x86, for a further value that is below all numbers.

So no such float reaches a comparison. The columns of tables, and the results of expressions, pass through:

    nanvl(x + 0.0, NaN)
"""

import math
import re
from collections import defaultdict
from typing import Final

import datafusion
import pyarrow as pa
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.clauses import words_in
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import COMPARISONS, Wrap, function_of, spelling, tree_of, wrapped

_SIGNS: Final = ("add", "sub", "mul", "div", "mod", "neg")
_FUNCTIONS: Final = frozenset(
    {
        "round",
        "ceil",
        "floor",
        "trunc",
        "signum",
        "sqrt",
        "cbrt",
        "power",
        "pow",
        "ln",
        "log",
        "log2",
        "log10",
    }
    | {
        "sin",
        "cos",
        "tan",
        "cot",
        "asin",
        "acos",
        "atan",
        "atan2",
        "sinh",
        "tanh",
        "asinh",
        "acosh",
        "atanh",
    }
    | {"degrees", "radians"}
)
"""They can make -0.0 or a NaN from other floats."""
_COMPARING: Final = frozenset(
    {
        *COMPARISONS,
        "nullsafeeq",
        "nullsafeneq",
        "ordered",
        "group",
        "distinct",
        "window",
        "join",
        "case",
    }
    | {"union", "except", "intersect", "min", "max", "greatest", "least", "nullif", "median"}
)
_SQL_TYPES: Final = {"Float64": "DOUBLE", "Float32": "FLOAT"}
_EXPRESSIONS_MAX: Final = 1_000
_LEVELS_MAX: Final = 8
"""Each level of expressions inside others plans the query once more."""
_FLOAT_WORD: Final = re.compile(r"double|float\d*|real|\d*\.\d+.*|\d+\.|\d+e.*")
_FLOAT_TYPE: Final = re.compile(r"\bFloat(?:16|32|64)\b")
_UNREPAIRED: Final = (
    "this query computes with floats, and is too complex to be checked for -0.0 and NaN, which the engine"
    " compares wrongly; split it into smaller queries, nest fewer calls, or put double quotes around names"
    " that are keywords"
)


def with_plain_floats(frame: datafusion.DataFrame) -> datafusion.DataFrame:
    """Return the same rows with one zero and one NaN.

    This also keeps the engine from skipping rows by the statistics of a Parquet file, which leave out NaN.
    """
    floats = [x for x in frame.schema() if x.type in (pa.float32(), pa.float64())]
    columns = {x: datafusion.col(quoted(x)) for x in frame.schema().names}
    for field in floats:
        zero, nan = (datafusion.lit(pa.scalar(x, field.type)) for x in (0.0, math.nan))
        plain = datafusion.functions.nanvl(columns[field.name] + zero, nan)
        columns[field.name] = plain.alias(field.name)
    return frame.select(*columns.values()) if floats else frame


def with_plain_results(query: str, context: datafusion.SessionContext) -> str:
    """Return a query whose expressions give one zero and one NaN, if it compares anything.

    Raises `QueryError` for a query with floats that cannot be rewritten.
    """
    tree = tree_of(query)
    if tree is None:
        words = {x.text for x in words_in(query) if x.kind != "string"}
        computes = words & {"-", "*", "/", "%", "double", "float", "real", *_FUNCTIONS}
        return _without_floats(query, context) if computes else query
    if not any((function_of(x) or x.key) in _COMPARING for x in tree.dfs()):
        return query
    levels = _results_by_level(tree)
    if len(levels) > _LEVELS_MAX or sum(map(len, levels)) > _EXPRESSIONS_MAX:
        return _without_floats(query, context)
    wraps = []
    try:
        for nodes in levels:
            types = overflow.types_of(query, nodes, context)
            for node in nodes:
                if kind := _SQL_TYPES.get(types[id(node)]):
                    after = f") + CAST(0.0 AS {kind}), CAST('NaN' AS {kind}))"
                    wraps.append(Wrap(node, "nanvl((", after))
    except LookupError:
        return _without_floats(query, context)
    return wrapped(query, wraps)


def _without_floats(query: str, context: datafusion.SessionContext) -> str:
    """Return a query if it has no float, and otherwise raise `QueryError`.

    The optimized plan has only the columns that the query reads. It lacks the constants that it has folded, so
    the words count too.
    """
    if any(x.kind != "string" and _FLOAT_WORD.fullmatch(x.text) for x in words_in(query)):
        raise QueryError(_UNREPAIRED)

    def plan() -> str:
        frame = context.sql_with_options(query, overflow.READING)
        return str(frame.optimized_logical_plan().display_indent_schema())

    if _FLOAT_TYPE.search(with_stack_for(query, plan)):
        raise QueryError(_UNREPAIRED)
    return query


def _results_by_level(tree: exp.Expr) -> list[list[exp.Expr]]:
    """Return the expressions whose results leave the arithmetic. Those of one level do not contain each other.

    An expression of GROUP BY counts wherever it occurs, because the engine must recognise it there.
    """
    keys = [x for group in tree.find_all(exp.Group) for x in _possible_keys(group)]
    grouped = {spelling(x) for x in keys if _is_result(x)}
    levels = defaultdict[int, list[exp.Expr]](list)
    heights: dict[int, int] = {}
    for node in reversed(list(tree.bfs())):
        height = max((heights[id(x)] for x in node.iter_expressions()), default=0)
        if _is_result(node) or (grouped and _computes(node) and spelling(node) in grouped):
            levels[height].append(node)
            height += 1
        heights[id(node)] = height
    return [levels[x] for x in sorted(levels)]


def _possible_keys(group: exp.Expr) -> list[exp.Expr]:
    """GROUP BY may name an expression of SELECT by its position or its alias."""
    select = group.parent or exp.Null()
    return [*group.dfs(), *(x.unalias().unnest() for x in select.expressions)]


def _is_result(node: exp.Expr) -> bool:
    if not _computes(node):
        return False
    user = node.parent or exp.Null()
    while user.key == "paren":
        user = user.parent or exp.Null()
    return not _computes(user)


def _computes(node: exp.Expr) -> bool:
    if node.key == "neg" and node.this.is_number:
        return not node.this.name.isdecimal() and not node.this.name.strip("-0.")
    if isinstance(node, exp.Cast):
        return bool(node.to.is_type("double", "float"))
    return node.key in _SIGNS or (function_of(node) or node.key) in _FUNCTIONS
