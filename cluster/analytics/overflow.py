"""Makes an integer result that does not fit its type an error. DataFusion lets it wrap around.

The engine has no setting for this, but it checks decimals and casts. So the text of the query is rewritten:

    a * b     ->  greatest(CAST(CAST(a AS DECIMAL(20, 0)) * CAST(b AS DECIMAL(20, 0)) AS BIGINT))
    sum(a)    ->  CAST(sum(CAST(a AS DECIMAL(20, 0))) AS BIGINT)

Results keep their types, except that a difference of ranks is signed. The caller takes their names from the original
query.

That needs the type of each operand after coercion, which only the engine knows. A probe is planned, and never
run, in which each operand is `CASE … THEN operand ELSE marker(7) END`. The marker has no type, so the engine
casts it to that of the operand, and the plan shows the cast.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple

import datafusion
import pyarrow as pa
from sqlglot import TokenError

from cluster.analytics.arithmetic import CASTS, NEGATION, SUMS, Term, terms_in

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
_UNCHECKED: Final = (
    "this query cannot be checked for overflow, so integers that exceed their type wrap around;"
    " to be sure, cast them to DECIMAL(38, 0)"
)
_MARKER: Final = "raftdeck_operand"
_MARKER_CAST: Final = re.compile(
    rf"CAST\({_MARKER}\(Int64\((\d+)\)\) AS (?:Dictionary\(\w+, )?(\w+(?:\([^()]*\))?)"
)
_DECIMAL: Final = re.compile(r"Decimal(\d+)\((\d+), (\d+)\)")
_RANK: Final = re.compile(r"\b(row_number|rank|dense_rank|ntile)\s*\(", re.I)
"""The engine makes them unsigned, but queries subtract them from each other in either order."""
_DISTINCT_WINDOW: Final = re.compile(r"\W*sum\W+distinct\b.*\bover\b", re.I | re.S)
_SLIDING: Final = re.compile(r"\b(rows|range|groups)\s+(between\s+)?(\d|'|current|interval)", re.I)
_OUT_OF_RANGE: Final = re.compile(
    r"value of (?P<value>-?\d+) is out of range (?P<type>U?Int\d+)|Can't cast value (?P<small>-?\d+) to"
    r" type (?P<narrow>U?Int\d+)"
)


class _Wrap(NamedTuple):
    """Text to put around a term."""

    term: Term
    before: str
    after: str


def checked(query: str, context: datafusion.SessionContext, warnings: list[str]) -> str:
    """Return a query that fails where this one would wrap around, or else add to `warnings`.

    `context` must be able to plan the query. It gets the setting `NESTING`.
    """
    try:
        terms = terms_in(query)
    except TokenError:  # the engine knows more kinds of quotes
        warnings.append(_UNCHECKED)
        return query
    warnings += _rounded_numbers(query, terms)
    if not (operations := [x for x in terms if x.operator and not _is_exempt(x)]):
        return query
    context.sql("SET {} = {}".format(*NESTING))
    # DataFusion raises plain exceptions. The caller reports those that the query itself causes.
    with contextlib.suppress(Exception):
        if (types := _types(query, operations, context)) is not None:
            operations = _without_sliding_sums(query, operations, types, warnings)
            wraps = list(_checks(operations, types, warnings))
            text = _wrapped(query, wraps)
            if not wraps or _keeps_meaning(query, text, wraps, context):
                return text
    warnings.append(_UNCHECKED)
    return query


def explained(error: str) -> str:
    """Put the engine's error for an integer that does not fit into plain words. Others stay as they are."""
    if (found := _OUT_OF_RANGE.search(error)) is None:
        return error
    value, kind = found["value"] or found["small"], _INTEGERS[found["type"] or found["narrow"]]
    return (
        f"integer overflow: {value} is out of the range of {kind}; give an operand a wider type,"
        " as in CAST(x AS DECIMAL(38, 0))"
    )


def _rounded_numbers(query: str, terms: list[Term]) -> list[str]:
    numbers = (query[x.start : x.end] for x in terms if not x.operator)
    long = (x for x in numbers if re.fullmatch(r"\d*\.?\d*", x))
    return [
        f"the number {x[:80]} is rounded to a float; for all its digits, cast it from text to DECIMAL"
        for x in long
        if Decimal(repr(float(x))) != Decimal(x)
    ][:1]


def _is_exempt(term: Term) -> bool:
    """Floats do not wrap around, and the engine checks intervals."""
    return term.operator == "||" or any(x.type in ("Float64", "Interval") for x in term.operands)


def _types(
    query: str, operations: list[Term], context: datafusion.SessionContext
) -> dict[Term, str] | None:
    """Return the types of operations and operands, or None. Those that the plan does not need have ""."""
    inferred = {x for x in operations if x.operator not in (*SUMS, *CASTS)}
    operands = [x for each in operations for x in each.operands]
    unknown = [x for x in operands if not x.type and x not in inferred]
    if (probed := _probe(query, unknown, context) if unknown else {}) is None:
        return None
    types = {x: x.type for x in operands} | probed
    has_ranks = _RANK.search(query) is not None
    for term in operations:
        if term in inferred:
            kind = _result_type(term.operator, *(types[x] for x in term.operands))
            types[term] = (
                "Int64" if has_ranks and (term.operator, kind) == ("-", "UInt64") else kind
            )
    return types


def _without_sliding_sums(
    query: str, operations: list[Term], types: dict[Term, str], warnings: list[str]
) -> list[Term]:
    """The engine has `sum(DISTINCT x)` in a sliding window only for integers."""
    sums = {
        x
        for x in operations
        if x.operator == "sum"
        and types[x.operands[0]] in _SIGNED
        and _DISTINCT_WINDOW.match(query, x.start, x.end)
    }
    if not (sums and _SLIDING.search(query)):
        return operations
    warnings.append("sum(DISTINCT …) in a sliding window is not checked for overflow")
    return [x for x in operations if x not in sums]


def _probe(
    query: str, operands: list[Term], context: datafusion.SessionContext
) -> dict[Term, str] | None:
    """The expressions of SELECT must match those of GROUP BY. Then equal operands need equal markers."""

    def spelling(term: Term) -> tuple[int, str]:
        return term.scope, re.sub(r'[\s"`()]', "", query[term.start : term.end].lower())

    def without_tables(term: Term) -> tuple[int, str]:
        return term.scope, re.sub(r"\b[^\W\d][\w@]*\.", "", spelling(term)[1])

    marker = datafusion.udf(
        lambda x: pa.nulls(len(x)), [pa.int64()], pa.null(), "volatile", _MARKER
    )
    context.register_udf(marker)
    try:
        keys: tuple[Callable[[Term], Hashable], ...] = (lambda x: x, without_tables, spelling)
        for key in keys:
            numbers = {x: n for n, x in enumerate(dict.fromkeys(map(key, operands)))}
            with contextlib.suppress(Exception):  # DataFusion raises plain exceptions
                types = _planned_types(query, {x: numbers[key(x)] for x in operands}, context)
                if types is not None:
                    return types
        return None
    finally:
        context.deregister_udf(_MARKER)


def _planned_types(
    query: str, numbers: dict[Term, int], context: datafusion.SessionContext
) -> dict[Term, str] | None:
    wraps = (
        _Wrap(x, f" CASE WHEN {_MARKER}({n}) IS NULL THEN ", f" ELSE {_MARKER}({n}) END ")
        for x, n in numbers.items()
    )
    frame = context.sql_with_options(_wrapped(query, wraps), READING)
    plan, found = frame.optimized_logical_plan().display_indent(), defaultdict(set)
    for number, kind in _MARKER_CAST.findall(plan):
        found[int(number)].add(kind)
    is_cut = len(found) < len(set(numbers.values())) and re.search(r"(?m)Values: .*\.\.\.$", plan)
    if is_cut or any(len(x) > 1 for x in found.values()):
        return None
    return {x: min(found[n], default="") for x, n in numbers.items()}


@lru_cache(maxsize=1_024)
def _result_type(operator: str, *operands: str) -> str:
    """Return the type of an operation, or "" if no integer can come of it."""
    if not all(x in _INTEGERS or x.startswith(("Date", "Timestamp")) for x in operands):
        return ""
    if operator == NEGATION:
        return operands[0]
    expression = f" {operator} ".join(f"arrow_cast(NULL, '{x}')" for x in operands)
    frame = datafusion.SessionContext().sql(f"SELECT arrow_typeof({expression})")
    return str(frame.to_arrow_table()[0][0])


def _checks(operations: list[Term], types: dict[Term, str], warnings: list[str]) -> Iterator[_Wrap]:
    """Yield the casts, the inner ones first. The links of a long chain stay wide, which keeps it flat."""
    wrapping = {
        x
        for x in operations
        if x.operator in ("+", "-", "*", NEGATION)
        and all(types[y] in _INTEGERS for y in (x, *x.operands))
    }
    wide = {y for x in wrapping for y in x.operands if y.is_link and y in wrapping}
    for term in operations:
        kinds = [types[x] for x in term.operands]
        if term in wrapping:
            yield from (_cast(x, _WIDE) for x in term.operands if x not in wide)
            if term not in wide:
                yield from (_cast(term, _INTEGERS[types[term]]), _hidden(term))
        elif term.operator in SUMS:
            yield from _sum_checks(term, kinds[0], warnings)
        elif term.operator in CASTS:
            if _changes_values(term.operator, kinds[0]):
                yield _hidden(term)
        elif "Date32" in kinds:  # the engine would cut the number of days to 32 bits
            yield from (_cast(x, "INT") for x in term.operands if _may_exceed_int(x, types[x]))


def _changes_values(cast: str, kind: str) -> bool:
    """The optimizer drops a cast before a comparison, so `CAST(8.50 AS INT) = 8` would be false."""
    decimal = _DECIMAL.fullmatch(kind)
    if cast == "try_cast":
        return kind in _INTEGERS or decimal is not None
    return decimal is not None and decimal[3] != "0"


def _may_exceed_int(term: Term, kind: str) -> bool:
    return kind in _INTEGERS and (term.value is None or abs(term.value) >= 1 << 31)


def _sum_checks(term: Term, kind: str, warnings: list[str]) -> Iterator[_Wrap]:
    """The average of integers is computed with floats, and needs no check."""
    (operand,), is_sum = term.operands, term.operator == "sum"
    if kind in _INTEGERS and is_sum:
        yield _cast(operand, _WIDE)
        yield _cast(term, "BIGINT" if kind in _SIGNED else "BIGINT UNSIGNED")
    elif kind.startswith("Duration"):
        yield from (_cast(operand, "BIGINT"), _cast(operand, _WIDE), _cast(term, "BIGINT"))
        yield _Wrap(term, " arrow_cast(", f", '{kind}') ")
    elif kind.startswith("Interval"):
        warnings.append(
            "a sum of intervals is not checked for overflow: its hours wrap around at 292 years;"
            " to be sure, add up date_part('epoch', x)"
        )
    elif decimal := _DECIMAL.fullmatch(kind):
        bits, digits, scale = map(int, decimal.groups())
        if bits < 128:
            yield _cast(operand, f"DECIMAL({digits}, {scale})")
        elif bits == 128 and digits + _SUM_DIGITS > 38:
            yield _cast(operand, f"DECIMAL({39 + _SUM_DIGITS}, {scale})")
            more = 0 if is_sum else 4  # as the engine's average has
            whole = 38 if is_sum else min(38, digits + more)
            yield _cast(term, f"DECIMAL({whole}, {min(38, scale + more)})")
        elif digits + _SUM_DIGITS > 76:
            warnings.append(f"a sum of decimals with {digits} digits is not checked for overflow")


def _cast(term: Term, kind: str) -> _Wrap:
    return _Wrap(term, " CAST(", f" AS {kind}) ")


def _hidden(term: Term) -> _Wrap:
    """Put a cast into a function that changes nothing.

    The optimizer then leaves it alone. And the engine stores the type of a call, whereas it derives that of nested
    casts and operators anew, in a time that doubles with each level, also through subqueries.
    """
    return _Wrap(term, " greatest(", ") ")


def _keeps_meaning(
    query: str, text: str, wraps: list[_Wrap], context: datafusion.SessionContext
) -> bool:
    """If we found the terms as the engine does, brackets around them leave its plan as it is."""
    bracketed = _wrapped(query, (_Wrap(x, " (", ") ") for x in {x.term for x in wraps}))
    plans = (context.sql_with_options(x, READING).logical_plan() for x in (query, bracketed))
    context.sql_with_options(text, READING)
    return len({x.display_indent() for x in plans}) == 1


def _wrapped(query: str, wraps: Iterable[_Wrap]) -> str:
    """Of two wraps around the same text, the later one is outside."""
    inserts = []
    for n, (term, before, after) in enumerate(wraps):
        inserts += [
            ((term.start, 1, -term.end, -n), before),
            ((term.end, 0, -term.start, n), after),
        ]
    parts, copied = [], 0
    for (place, *_), text in sorted(inserts):
        parts += [query[copied:place], text]
        copied = place
    return "".join(parts) + query[copied:]
