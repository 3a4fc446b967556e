"""Makes an integer result that does not fit its type an error. DataFusion lets it wrap around.

The engine has no setting for this, but it checks decimals and casts. So the text of the query is rewritten:

    a * b     ->  greatest(CAST(CAST(a AS DECIMAL(20, 0)) * CAST(b AS DECIMAL(20, 0)) AS BIGINT))
    sum(a)    ->  CAST(sum(CAST(a AS DECIMAL(20, 0))) AS BIGINT)

Results keep their types, except that a difference of ranks is signed. The caller takes their names from the original
query.

That needs the type of each operand after coercion, which only the engine knows. So a probe is planned, and never
run, in which each operand passes its type to a function of ours. The optimizer calls it when it folds constants.
"""

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Container, Hashable, Iterator
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple

import datafusion
import pyarrow as pa
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.clauses import words_in
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.tree import (
    Wrap,
    function_of,
    span_of,
    spelling,
    text_of,
    tree_of,
    wrapped,
)

READING: Final = (
    datafusion.SQLOptions().with_allow_ddl(False).with_allow_dml(False).with_allow_statements(False)
)
"""Allows only queries."""
NESTING: Final = ("datafusion.sql_parser.recursion_limit", "400")
"""The setting that a checked query needs, because its casts nest deeper than the user's brackets."""
_SIGNED: Final = {"Int8": "TINYINT", "Int16": "SMALLINT", "Int32": "INT", "Int64": "BIGINT"}
_INTEGERS: Final = _SIGNED | {f"U{x}": f"{name} UNSIGNED" for x, name in _SIGNED.items()}
_WIDE: Final = "DECIMAL(20, 0)"
"""It holds every integer. Its sum has 30 digits, so it takes 10 billion rows of the largest ones."""
_SUM_DIGITS: Final = 10
"""The engine gives the sum of decimals so many more digits, if their width has room."""
UNCHECKED: Final = (
    "this query cannot be checked for overflow; cast its integers to DOUBLE, split it into smaller queries,"
    " nest fewer calls, or put double quotes around names that are keywords"
)
_RISKS: Final = ("+", "-", "*", "sum", "avg", "mean", "cast", "try_cast", ":")
"""A query without these words and signs needs no check."""
_INTERVAL_PARTS: Final = {
    "date_part('hour', {0}) * 36e11 + date_part('minute', {0}) * 6e10 + date_part('second', {0}) * 1e9": "BIGINT",
    "date_part('day', {0}) * 1.0": "INT",
    "date_part('year', {0}) * 12.0 + date_part('month', {0})": "INT",
}
"""An interval has nanoseconds, days and months, which wrap around separately."""
_SIGNS: Final = {"add": "+", "sub": "-", "mul": "*", "div": "/", "mod": "%", "neg": "-"}
_SUMS: Final = ("sum", "avg", "mean")
_RANKS: Final = ("row_number", "rank", "dense_rank", "ntile")
"""The engine makes them unsigned, but queries subtract them from each other in either order."""
_INT64: Final = range(-(1 << 63), 1 << 63)
_PROBES_MAX: Final = 32
"""Operands that contain each other need a probe each, and each probe plans the query once."""
_OPERANDS_MAX: Final = 5_000
"""In all probes together."""
_WORK_MAX: Final = 6_000
"""The engine visits an operation again for each one around it. A chain of 100 has 100 * 101 / 2 visits."""
_COPIES: Final = {"coalesce": 5, "nvl": 5, "ifnull": 5, "nvl2": 2, "case": 2, "between": 2}
"""These multiply the engine's work on the casts inside them."""
_LAZY_MAX: Final = 6
"""Each lazy condition is one more nested CASE."""
_CHAIN_MAX: Final = 8
"""In a longer chain of operators, only the result must fit its type. That keeps the casts flat."""
_DECIMAL: Final = re.compile(r"Decimal(\d+)\((\d+), (\d+)\)")
_OUT_OF_RANGE: Final = re.compile(
    r"value of (?P<value>-?\d+) is out of range (?P<type>U?Int\d+)|Can't cast value (?P<small>-?\d[\d.e]*) to"
    r" type (?P<narrow>U?Int\d+)"
)


class _Operation(NamedTuple):
    name: str
    """A key of `_SIGNS`, one of `_SUMS`, "cast" or "trycast"."""
    node: exp.Expr
    operands: list[exp.Expr]


def checked(query: str, context: datafusion.SessionContext, exact_in: Container[str] = ()) -> str:
    """Return a query that fails where this one would wrap around. Raises `QueryError` if there is none.

    `context` must be able to plan the query. It gets the settings that the result needs. An operand of the nodes
    in `exact_in` keeps all its digits, so it need not fit its type.
    """
    try:
        with panics_as_errors():
            return _checked(query, context, exact_in)
    except Exception as error:  # DataFusion raises plain exceptions
        # If the query itself is wrong, the engine's error says more.
        with_stack_for(query, context.sql_with_options(query, READING).optimized_logical_plan)
        raise QueryError(UNCHECKED) from error


def _checked(query: str, context: datafusion.SessionContext, exact_in: Container[str]) -> str:
    if (tree := tree_of(query)) is None:
        words = (x.text if x.kind in ("word", "sign") else "" for x in words_in(query))
        pairs = pairwise(("", *words))
        if any(y in _RISKS and (y != "*" or x not in ("select", "(", ".", ",")) for x, y in pairs):
            raise LookupError("the query has no tree")
        return query
    context.sql("SET {} = {}".format(*NESTING))
    if not (wraps := list(_checks(*_typed_operations(tree, query, context), query, exact_in))):
        return query
    if not _is_affordable(tree, {id(x.node) for x in wraps}):
        raise LookupError("the casts would take too long")
    distinct = {function_of(x.parent) for x in tree.find_all(exp.Distinct)}
    has_sum = any(function_of(x) == "sum" for x in tree.dfs())
    if has_sum and distinct <= {"", "count", "min", "max", "sum"}:
        # This rule changes the type of a sum of decimals. Other DISTINCT aggregates need it.
        context.remove_optimizer_rule("single_distinct_aggregation_to_group_by")
    # If sqlglot found the operands as the engine does, brackets around them change no plan.
    brackets = {id(x): Wrap(x, "(", ")") for x, _, _ in wraps}.values()
    if not plans_alike(query, wrapped(query, brackets), context):
        raise LookupError("the engine reads the query in another way")
    context.sql_with_options(text := wrapped(query, wraps), READING)
    return text


def plans_alike(query: str, other: str, context: datafusion.SessionContext) -> bool:
    """Tell whether the engine reads two queries in the same way."""
    plans = (context.sql_with_options(x, READING).logical_plan() for x in (query, other))
    return len({x.display_indent() for x in plans}) == 1


def is_overflow(error: str) -> bool:
    """Tell whether the engine has found a value that does not fit its type. Its errors have no classes."""
    signs = ("Arithmetic overflow", "Overflowing on", "to store in a Decimal")
    return bool(_OUT_OF_RANGE.search(error)) or any(x in error for x in signs)


@contextlib.contextmanager
def panics_as_errors() -> Iterator[None]:
    """Raise RuntimeError for a panic of the engine, which is no `Exception`. No module exports its class."""
    try:
        yield
    except BaseException as error:
        if type(error).__name__ != "PanicException":
            raise
        raise RuntimeError(str(error)) from None


def with_fenced_tables(query: str) -> str:
    """Give a LIMIT to each subquery that drops rows. The engine moves no outer filter below a LIMIT."""
    wraps = [
        Wrap(x, "", f" LIMIT {1 << 62}")
        for x in (tree_of(query) or exp.Null()).find_all(exp.Select)
        if x.parent
        and (x.parent.key == "cte" or isinstance(x.parent.parent, exp.From | exp.Join))
        and any(map(x.args.get, ("where", "having", "joins")))
        and not any(map(x.args.get, ("limit", "order")))
        and "span" in x.meta
    ]
    return wrapped(query, wraps)


def with_lazy_filters(query: str) -> str | None:
    """Return a query that computes `b` in `WHERE a AND b` only where `a` is true, or None if that cannot help.

    The engine computes both for all rows, and also turns a CASE of booleans into AND. A join without ON needs
    its conditions as they are.
    """
    tree, wraps = tree_of(query), []
    if tree is None or not all(
        x.args.get("on") or x.args.get("using") for x in tree.find_all(exp.Join)
    ):
        return None
    for clause in tree.find_all(exp.Where, exp.Having):
        for node in clause.this.dfs(prune=lambda x: x.key not in ("and", "or", "paren")):
            if node.key in ("and", "or") and any(map(_is_sign, node.expression.dfs())):
                middle = "true THEN CAST(" if node.key == "and" else "false THEN 1 ELSE CAST("
                wraps.append(Wrap(node, "CAST(CASE WHEN ", " END AS BOOLEAN)"))
                wraps.append(Wrap(node.expression, middle, " AS INT)"))
    return wrapped(query, wraps[::-1]) if 0 < len(wraps) <= 2 * _LAZY_MAX else None


def explained(error: str) -> str:
    """Put the engine's error for an integer that does not fit into plain words. Others stay as they are."""
    if (found := _OUT_OF_RANGE.search(error)) is None:
        return error
    value, kind = found["value"] or found["small"], _INTEGERS[found["type"] or found["narrow"]]
    return (
        f"integer overflow: {value} is out of the range of {kind}; give an operand a wider type,"
        " as in CAST(x AS DECIMAL(38, 0))"
    )


def _is_affordable(tree: exp.Expr, cast: Container[int]) -> bool:
    """Bound the engine's work on the casts. It may replace a column of a subquery with its expression."""
    nodes, pending = [], [tree]
    while pending:
        nodes.append(node := pending.pop())
        pending += sorted(
            node.iter_expressions(), key=lambda x: (x.key != "with", x.key not in ("from", "join"))
        )
    sizes, named, work = dict[int, int](), dict[str, int](), 0
    for node in reversed(nodes):  # the tables of a SELECT come before its expressions
        size = sum(sizes[id(x)] for x in node.iter_expressions())
        size = named.get(node.name.lower(), 0) if node.key == "column" else size
        if (found := _operation(node)) and any(id(x) in cast for x in (node, *found.operands)):
            size, work = size + 1, work + size + 1
        elif copies := _COPIES.get(function_of(node) or node.key):
            size, work = size * copies, work + size
        elif node.key in ("cte", "subquery"):
            named |= {x.alias.lower(): sizes[id(x)] for x in node.this.expressions if x.alias}
        if work > _WORK_MAX:
            return False
        sizes[id(node)] = size
    return True


def _operation(node: exp.Expr) -> _Operation | None:
    if _is_sign(node):
        return _Operation(node.key, node, list(map(_bare, node.iter_expressions())))
    if isinstance(node, exp.Cast) and node.to.is_type(*exp.DataType.INTEGER_TYPES, "decimal"):
        is_literal = node.this.key in ("literal", "null")
        return None if is_literal else _Operation(node.key, node, [_bare(node.this)])
    if (name := function_of(node)) not in _SUMS:
        return None
    operand = node.expressions[0]
    while operand.key in ("order", "distinct", "all", "ignorenulls", "respectnulls"):
        operand = operand.this or operand.expressions[0]
    while "span" not in node.meta and node.parent:  # FILTER and OVER belong to the call
        node = node.parent
    return _Operation(name, node, [_bare(operand)])


def _bare(node: exp.Expr) -> exp.Expr:
    return _bare(node.this) if isinstance(node, exp.Paren) else node


def _user_of(node: exp.Expr) -> str:
    user = node.parent or exp.Null()
    return _user_of(user) if user.key == "paren" else user.key


def _constant(node: exp.Expr, values: dict[int, int]) -> int | None:
    """Return the value of an integer literal, or of arithmetic on the constants in `values`."""
    match node.key, [values.get(id(x)) for x in node.iter_expressions()]:
        case "literal", _ if node.is_number and node.name.isdecimal():
            return int(node.name)
        case "neg" | "paren", [int(x)]:
            return -x if node.key == "neg" else x
        case "add" | "sub" | "mul", [int(x), int(y)] if x in _INT64 and y in _INT64:
            return {"add": x + y, "sub": x - y, "mul": x * y}[node.key]
    return None


def _typed_operations(
    tree: exp.Expr, query: str, context: datafusion.SessionContext
) -> tuple[list[_Operation], dict[int, str]]:
    """Return the operations, the inner ones first, and Arrow's name of each type by the `id` of its node."""
    nodes, operations = list(tree.bfs())[::-1], []
    values, types, heights = dict[int, int](), defaultdict[int, str](str), dict[int, int]()
    probes = defaultdict[int, list[exp.Expr]](list)
    for node in nodes:
        heights[id(node)] = max((heights[id(x)] for x in node.iter_expressions()), default=0)
        if (value := _constant(node, values)) is not None:
            values[id(node)] = value
        if value is not None and value in _INT64:
            types[id(node)] = "Int64"
        elif node.key == "literal" and node.is_number and value is None:
            types[id(node)] = "Float64"
        elif (found := _operation(node)) and all(types[id(x)] != "Float64" for x in found.operands):
            operations.append(found)
            for operand in (x for x in found.operands if not types[id(x)] and not _is_sign(x)):
                probes[heights[id(operand)]].append(operand)
                heights[id(node)] = max(heights[id(node)], heights[id(operand)] + 1)
    if len(probes) > _PROBES_MAX or sum(map(len, probes.values())) > _OPERANDS_MAX:
        raise LookupError("the types of the operands need too many probes")
    for operands in probes.values():
        types.update(types_of(query, operands, context))
    has_ranks = any(function_of(x) in _RANKS for x in nodes)
    for name, node, operands in (x for x in operations if x.name in _SIGNS):
        kind = _result_type(_SIGNS[name], *(types[id(x)] for x in operands))
        types[id(node)] = "Int64" if has_ranks and (name, kind) == ("sub", "UInt64") else kind
    return operations, types


def _is_sign(node: exp.Expr) -> bool:
    """The engine checks arithmetic with intervals."""
    return node.key in _SIGNS and not any(x.key == "interval" for x in node.iter_expressions())


def types_of(
    query: str, operands: list[exp.Expr], context: datafusion.SessionContext
) -> dict[int, str]:
    """Return Arrow's name of each operand's type, by the `id` of its node. Raises LookupError.

    Expressions of SELECT must match those of GROUP BY, so equal operands share a number if they can.
    """
    found = defaultdict[int, set[str]](set)

    def note(number: pa.Array, kind: pa.Array) -> pa.Array:
        name = kind[0].as_py()
        found[number[0].as_py()].add(
            name.partition(", ")[2][:-1] if name.startswith("Dict") else name
        )
        return pa.array([True])

    context.register_udf(
        datafusion.udf(note, [pa.int64(), pa.string()], pa.bool_(), "immutable", "raftdeck_type")
    )
    call = "CASE WHEN raftdeck_type({}, arrow_typeof(CASE WHEN false THEN {} END)) THEN "
    keys: tuple[Callable[[exp.Expr], Hashable], ...] = (spelling, id, lambda x: text_of(x, query))
    for key in keys:
        found.clear()
        first: dict[Hashable, int] = {}
        numbers = {
            id(x): first.setdefault((id(x.parent_select), key(x)), len(first)) for x in operands
        }
        wraps = (Wrap(x, call.format(numbers[id(x)], text_of(x, query)), " END") for x in operands)
        with contextlib.suppress(Exception):  # DataFusion raises plain exceptions
            frame = context.sql_with_options(wrapped(query, wraps), READING)
            with_stack_for(query, frame.optimized_logical_plan)
            if all(len(x) == 1 for x in found.values()):
                return {x: min(found[n], default="") for x, n in numbers.items()}
    raise LookupError("the types of the operands are unknown")


@lru_cache(maxsize=1_024)
def _result_type(sign: str, *operands: str) -> str:
    """Return the type of an operation, or "" if it is a float or unknown."""
    if any(not x or x.startswith(("Float", "Null")) for x in operands):
        return ""
    expression = f" {sign} ".join(f"arrow_cast(NULL, '{x}')" for x in operands)
    frame = datafusion.SessionContext().sql(f"SELECT arrow_typeof({expression})")
    return str(frame.to_arrow_table()[0][0])


def _checks(
    operations: list[_Operation],
    types: dict[int, str],
    query: str,
    exact_in: Container[str],
) -> Iterator[Wrap]:
    """Yield the casts, the inner ones first."""
    chains: dict[int, list[int]] = {}  # the links of a chain such as a + b - c share one list
    for name, node, operands in operations:
        if name in ("add", "sub", "mul", "neg") and all(
            types[id(x)] in _INTEGERS for x in (node, *operands)
        ):
            chains[id(node)] = chains.get(id(node.this), [])
            chains[id(node)].append(id(node))
    wide = {x for x, chain in chains.items() if len(chain) > _CHAIN_MAX and x != chain[-1]}
    wide |= {id(x.node) for x in operations if _user_of(x.node) in exact_in}
    for name, node, operands in operations:
        kinds = [types[id(x)] for x in operands]
        if id(node) in chains:
            yield from (_cast(x, _WIDE) for x in operands if id(x) not in wide)
            if id(node) not in wide:
                yield from (_cast(node, _INTEGERS[types[id(node)]]), _hidden(node))
        elif name in _SUMS:
            yield from _sum_checks(_Operation(name, node, operands), kinds[0], query)
        elif name not in _SIGNS:
            if _changes_values(name, kinds[0]):
                yield _hidden(node)
        elif "Date32" in kinds:  # the engine would cut the number of days to 32 bits
            yield from (_cast(x, "INT") for x in operands if types[id(x)] in _INTEGERS)


def _changes_values(cast: str, kind: str) -> bool:
    """The optimizer drops a cast before a comparison, so `CAST(8.50 AS INT) = 8` would be false."""
    decimal = _DECIMAL.fullmatch(kind)
    if cast == "trycast":
        return kind in _INTEGERS or decimal is not None
    return decimal is not None and decimal[3] != "0"


def _sum_checks(total: _Operation, kind: str, query: str) -> Iterator[Wrap]:
    """The average of integers is computed with floats, and needs no check."""
    node, (operand,), is_sum = total.node, total.operands, total.name == "sum"
    slides = (frame := node.args.get("spec")) and frame.text("start").upper() != "UNBOUNDED"
    if kind in _SIGNED and is_sum and slides and node.find(exp.Distinct):
        # The engine has this sum only for BIGINT.
        yield _beside(total, query, {f"abs(CAST({{}} AS {_WIDE}))": "BIGINT"})
    elif kind in _INTEGERS and is_sum:
        yield _cast(operand, _WIDE)
        yield _cast(node, "BIGINT" if kind in _SIGNED else "BIGINT UNSIGNED")
    elif kind.startswith("Duration"):
        yield from (_cast(operand, "BIGINT"), _cast(operand, _WIDE), _cast(node, "BIGINT"))
        yield Wrap(node, " arrow_cast(", f", '{kind}') ")
    elif kind.startswith("Interval"):
        yield _beside(total, query, _INTERVAL_PARTS)
    elif decimal := _DECIMAL.fullmatch(kind):
        bits, digits, scale = map(int, decimal.groups())
        if bits < 128:
            yield _cast(operand, f"DECIMAL({digits}, {scale})")
        elif bits == 128 and digits + _SUM_DIGITS > 38:
            yield _cast(operand, f"DECIMAL({39 + _SUM_DIGITS}, {scale})")
            # The engine's average has four more digits.
            size = (38, scale) if is_sum else (digits + 4, scale + 4)
            yield _cast(node, "DECIMAL({}, {})".format(*size))
        elif digits + _SUM_DIGITS > 76:
            # Without the factor, the engine would give both sums the same name.
            yield _beside(total, query, {"CAST({} AS DOUBLE) * 1.0": f"DECIMAL(76, {scale})"})


def _beside(total: _Operation, query: str, bounds: dict[str, str]) -> Wrap:
    """Guard a sum that has no wider type with other sums of the same rows, each of which must fit its type."""
    (start, end), (first, last) = span_of(total.node), span_of(total.operands[0])
    call, operand = "sum" + "(" * query[start:first].count("("), query[first:last]
    sums = (f"CAST({call}{x.format(operand)}{query[last:end]} AS {y})" for x, y in bounds.items())
    return Wrap(total.node, f"CASE WHEN greatest({', '.join(sums)}) IS NOT NULL THEN ", " END")


def _cast(node: exp.Expr, kind: str) -> Wrap:
    return Wrap(node, "CAST(", f" AS {kind})")


def _hidden(node: exp.Expr) -> Wrap:
    """Put a cast into a function that changes nothing.

    The optimizer then leaves it alone. And the engine stores the type of a call, whereas it derives that of nested
    casts and operators anew, in a time that doubles with each level, also through subqueries.
    """
    return Wrap(node, "greatest(", ")")
