"""Finds what a query does with each column of its tables. It follows aliases, subqueries, WITH and `*`.

A column of text may hold numbers or dates. Showing it is always right, but sorting it is not. So `doubts` needs
to know the uses. A use that this module does not know counts as `Usage.VALUE`, which is the strictest one.
"""

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from enum import Enum, auto
from functools import reduce
from itertools import chain
from typing import Final, NamedTuple

import datafusion
from sqlglot import exp

from cluster.services.sql.scopes import name_of
from cluster.services.sql.syntax import literal, quoted
from cluster.services.sql.tree import ORDERINGS, function_of, tree_of


class Usage(Enum):
    """What a query does with a column."""

    NAMED = auto()
    """It has the column's name, and not only `*`."""
    TEXT = auto()
    """It needs text, as in `LIKE` or `= 'pending'`."""
    CAST = auto()
    """It converts the column to a number or a date by itself."""
    ISO_DATE = auto()
    """It compares the column with a date such as '2026-01-09'."""
    ISO_TIME = auto()
    """Besides `ISO_DATE`: that date has a time of day, which the column may spell in another way."""
    ORDER = auto()
    """It sorts the column, or asks for the smaller of two values."""
    COMPARISON = auto()
    """Besides `ORDER`: it takes the smaller or the greater of values, as in `max` or `> '5'`."""
    VALUE = auto()
    """It needs a number or a date, as in `sum`."""


class _Origin(NamedTuple):
    table: str
    column: str


class _Output(NamedTuple):
    """A column of a table or a subquery, with the columns whose values it passes on."""

    name: str
    origins: frozenset[_Origin]
    qualifier: str = ""


class _Scope(NamedTuple):
    """The columns that a name can mean, the nearest ones first, and the tables that WITH defines."""

    levels: tuple[list[_Output], ...]
    tables: Mapping[str, list[_Output]]

    def inside(self, outputs: list[_Output]) -> _Scope:
        return self._replace(levels=(outputs, *self.levels))


Usages = Mapping[str, set[Usage]]
"""By the name of a column, or by `MEMBER`."""
MEMBER: Final = "{}\0{}".format
"""Names a member of a struct, such as `o['p']`. The items of a list have the name of the list."""
_PASSING: Final = frozenset(
    {
        "paren",
        "alias",
        "distinct",
        "tuple",
        "ignorenulls",
        "respectnulls",
        "order",
        "coalesce",
        "nvl",
    }
    | {"ifnull", "nullif", "first_value", "last_value", "nth_value", "any_value", "lag", "lead"}
    | {"array_agg", "unnest", "explode", "min", "max", "greatest", "least"}
)
"""Their results are, or sort like, the values of their operands."""
_TEXT_TO_TEXT: Final = re.compile(
    r"dpipe|concat\w*|[blr]?trim|(?:regexp_)?replace|translate|lower|upper|initcap"
    r"|left|right|[lr]pad|substr\w*|split_part|overlay|reverse|repeat"
)
"""Their results may still be numbers or dates in text, so they pass their operands on."""
_OF_TEXT: Final = re.compile(
    rf"{_TEXT_TO_TEXT.pattern}|i?like|similarto|regexp\w*|\w*length|str\w+|instr|ascii|groupconcat|find_in_set"
    r"|contains|(?:starts|ends)_with|levenshtein|md5|sha\d+|digest|encode|to_(?:date|time\w*|unixtime)"
)
_SORTING: Final = ("ordered", "min", "max", "greatest", "least", *ORDERINGS)
_MATCHING: Final = (
    *("eq", "neq", "in", "nullsafeeq", "nullsafeneq"),
    *("coalesce", "nvl", "ifnull", "nullif"),
)
_NEUTRAL: Final = ("is", "count", "approx_distinct", "arrow_typeof", "group", "rollup", "cube")
_ISO_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_ISO_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d")
_NUMBER: Final = re.compile(r"-?\d+(?:\.\d+)?")


def sql_of(name: str) -> str:
    """Return the expression for the name of a column or of a `MEMBER`."""
    column, *keys = name.split("\0")
    return quoted(column) + "".join(f"[{literal(x)}]" for x in keys)


def usages_in(query: str, context: datafusion.SessionContext) -> Callable[[str], Usages]:
    """Return a function that gives the usages of a table. `context` has the query's tables."""
    tracer = _Tracer(context)
    if (tree := tree_of(query)) is not None:
        with contextlib.suppress(RecursionError):  # then every usage is assumed, as without a tree
            tracer.outputs(tree, _Scope((), {}))
            return lambda table: tracer.usages[table]
    return lambda _: defaultdict(lambda: {Usage.NAMED, Usage.ORDER, Usage.COMPARISON, Usage.VALUE})


class _Tracer:
    def __init__(self, context: datafusion.SessionContext) -> None:
        self._context = context
        self.usages = defaultdict[str, defaultdict[str, set[Usage]]](lambda: defaultdict(set))

    def outputs(self, node: exp.Expr, scope: _Scope) -> list[_Output]:
        """Note the usages inside a query or a table, and return its columns."""
        if node.args.get("with_"):
            for table in node.args["with_"].expressions:
                own = _renamed(self.outputs(table.this, scope), table)
                scope = scope._replace(tables={**scope.tables, name_of(table.args["alias"]): own})
        sources: list[_Output] = []
        if isinstance(node, exp.Select):
            sources = self._sources(node, scope)
            outputs = self._selected(node, sources, scope)
        elif isinstance(node, exp.SetOperation):
            left = self.outputs(node.this, scope)
            right = self.outputs(node.expression, scope)
            outputs = [
                x._replace(origins=x.origins | y.origins) for x, y in zip(left, right, strict=False)
            ]
        elif isinstance(node, exp.Subquery | exp.Lateral):
            outputs = _renamed(self._joined(node.this, scope), node)
        elif isinstance(node, exp.Table):
            outputs = _renamed(self._table(node, scope), node)
        else:
            outputs = []
        if order := node.args.get("order"):
            self._order(order, outputs, scope.inside(sources))
        return outputs

    def _table(self, node: exp.Table, scope: _Scope) -> list[_Output]:
        if not isinstance(node.this, exp.Identifier):
            return []
        name = name_of(node.this)
        if name in scope.tables:
            return [x._replace(qualifier=name) for x in scope.tables[name]]
        if not self._context.table_exist(quoted(name)):
            return []
        columns = self._context.table(quoted(name)).schema().names
        return [_Output(x, frozenset({_Origin(name, x)}), name) for x in columns]

    def _sources(self, select: exp.Select, scope: _Scope) -> list[_Output]:
        first = select.args.get("from_")
        sources = self._joined(first.this, scope) if first else []
        return self._with_joins(sources, select, scope)

    def _joined(self, node: exp.Expr, scope: _Scope) -> list[_Output]:
        """A table in brackets has the joins that follow it."""
        outputs = self.outputs(node, scope)
        return outputs if isinstance(node, exp.Select) else self._with_joins(outputs, node, scope)

    def _with_joins(self, sources: list[_Output], node: exp.Expr, scope: _Scope) -> list[_Output]:
        for join in node.args.get("joins") or ():
            sources = sources + self._joined(join.this, scope.inside(sources))
            if condition := join.args.get("on"):
                self._note(self._origins(condition, scope.inside(sources)), Usage.VALUE)
        return sources

    def _selected(self, select: exp.Select, sources: list[_Output], scope: _Scope) -> list[_Output]:
        inner = scope.inside(sources)
        outputs: list[_Output] = []
        for item in select.expressions:
            if item.is_star and isinstance(item, exp.Star | exp.Column):
                outputs += self._expanded(item, sources, inner)
            else:
                outputs.append(_Output(_output_name(item), self._origins(item, inner)))
        with_aliases = scope.inside(outputs).inside(sources)
        for key in ("where", "group", "having", "qualify"):
            if clause := select.args.get(key):
                self._origins(clause, with_aliases)
        for window in select.args.get("windows") or ():
            self._origins(window, inner)
        return outputs

    def _expanded(self, item: exp.Expr, sources: list[_Output], scope: _Scope) -> Iterator[_Output]:
        star = item.this if isinstance(item, exp.Column) else item
        table = item.args.get("table")
        omitted = {name_of(x) for x in star.args.get("except_") or ()}
        replaced = {
            _output_name(x): self._origins(x, scope) for x in star.args.get("replace") or ()
        }
        for source in sources:
            if source.name not in omitted and (not table or name_of(table) == source.qualifier):
                yield _Output(source.name, replaced.get(source.name, source.origins))

    def _order(self, order: exp.Expr, outputs: list[_Output], scope: _Scope) -> None:
        """A bare name is first that of a result column. In an expression, it is first that of a table."""
        with_aliases = scope._replace(levels=(scope.levels[0], outputs, *scope.levels[1:]))
        for item in order.expressions:
            key = item.this
            if (
                key.is_number
                or key.key == "all"
                or (key.key != "literal" and key.name.lower() == "all")
            ):
                for output in _at_position(key, outputs, order):
                    self._note(output.origins, Usage.ORDER)
            self._origins(item, scope.inside(outputs) if key.key == "column" else with_aliases)

    def _origins(self, root: exp.Expr, scope: _Scope) -> frozenset[_Origin]:
        """Note the usages inside an expression, and return the columns whose values it passes on."""
        passed = frozenset[_Origin]()
        for leaf in root.dfs(prune=lambda x: isinstance(x, exp.Query | exp.Column)):
            if isinstance(leaf, exp.Query):
                origins = frozenset(x for each in self.outputs(leaf, scope) for x in each.origins)
            elif isinstance(leaf, exp.Column):
                origins = _resolved(leaf, scope)
                self._note(origins, Usage.NAMED)
            else:
                continue
            node: exp.Expr = leaf
            while node is not root and (user := node.parent) is not None:
                for usage in _usages(user, node):
                    self._note(origins, usage)
                if not _passes(user, node):
                    break
                if (key := _member_key(user)) is not None:
                    origins = _members(origins, key)
                node = user
            else:
                passed |= origins
        return passed

    def _note(self, origins: frozenset[_Origin], usage: Usage) -> None:
        for table, column in origins:
            self.usages[table][column].add(usage)


def _output_name(item: exp.Expr) -> str:
    if isinstance(item, exp.Alias):
        return name_of(item.args["alias"])
    return name_of(item.this) if isinstance(item, exp.Column) else ""


def _renamed(outputs: list[_Output], node: exp.Expr) -> list[_Output]:
    """Apply an alias such as `AS t(a, b)`."""
    if (alias := node.args.get("alias")) is None or alias.this is None:
        return outputs
    names = [name_of(x) for x in alias.columns] + [x.name for x in outputs[len(alias.columns) :]]
    pairs = zip(names, outputs, strict=False)
    return [_Output(name, x.origins, name_of(alias.this)) for name, x in pairs]


def _at_position(key: exp.Expr, outputs: list[_Output], order: exp.Expr) -> list[_Output]:
    """Return the columns that `ORDER BY 2` or `ORDER BY ALL` may mean. The `*` of a join may merge columns."""
    query = order.parent or exp.Null()
    if not key.name.isdecimal() or (
        query.find(exp.Join) and any(x.is_star for x in query.expressions)
    ):
        return outputs
    return outputs[int(key.name) - 1 : int(key.name)]


def _resolved(column: exp.Column, scope: _Scope) -> frozenset[_Origin]:
    name = name_of(column.this)
    table = column.args.get("table")
    for level in scope.levels:
        found = [
            x for x in level if x.name == name and (not table or x.qualifier == name_of(table))
        ]
        if found:
            return frozenset(x for each in found for x in each.origins)
    return _resolved_member([name_of(x) for x in column.parts], scope)


def _resolved_member(parts: list[str], scope: _Scope) -> frozenset[_Origin]:
    """Resolve a name such as `o.p` or `t.o.p`, where `o` is a struct."""
    for output in chain.from_iterable(scope.levels):
        path = parts[1:] if parts[0] == output.qualifier else parts
        if path[1:] and path[0] == output.name:
            return reduce(_members, path[1:], output.origins)
    return frozenset()


def _member_key(node: exp.Expr) -> str | None:
    if isinstance(node, exp.Dot) and isinstance(node.expression, exp.Identifier):
        return name_of(node.expression)
    if isinstance(node, exp.Bracket) and node.expressions and node.expressions[0].is_string:
        return str(node.expressions[0].name)
    return None


def _members(origins: frozenset[_Origin], key: str) -> frozenset[_Origin]:
    return frozenset(_Origin(table, MEMBER(column, key)) for table, column in origins)


def _passes(user: exp.Expr, node: exp.Expr) -> bool:
    """Tell whether the values of `node` are those of its parent."""
    match user.key:
        case "window" | "filter" | "bracket" | "dot":
            return node.arg_key == "this"
        case "case":
            return node.arg_key != "this"
        case "if":
            return node.arg_key == "true"
        case "ordered":
            return False
    name = function_of(user) or user.key
    return name in _PASSING or _TEXT_TO_TEXT.fullmatch(name) is not None


def _usages(user: exp.Expr, node: exp.Expr) -> set[Usage]:
    """Return what a parent does with `node`."""
    if (function_of(user) or user.key) in _SORTING:
        usages = _sorting(user, node)
    else:
        usages = set(filter(None, [_usage(user, node)]))
    if Usage.ISO_DATE in usages and any(
        x.is_string and _ISO_TIME.match(x.name) for x in _other_operands(user, node)
    ):
        usages.add(Usage.ISO_TIME)
    return usages


def _sorting(user: exp.Expr, node: exp.Expr) -> set[Usage]:
    if user.key == "ordered":
        return {Usage.ORDER}
    matching = _matching(user, node)
    if matching is Usage.VALUE:
        return {Usage.VALUE}
    strings = [x.name for x in _other_operands(user, node) if x.is_string]
    if matching is Usage.ISO_DATE:
        return {Usage.ORDER, Usage.COMPARISON, Usage.ISO_DATE}
    if all(map(_NUMBER.fullmatch, strings)):
        return {Usage.ORDER, Usage.COMPARISON}
    if any(x[:1].isdigit() for x in strings):  # as in >= '09:30'
        return {Usage.ORDER, Usage.COMPARISON, Usage.TEXT}
    return {Usage.ORDER, Usage.TEXT}


def _usage(user: exp.Expr, node: exp.Expr) -> Usage | None:
    """Return the usage by a parent that does not sort. None if it has the same result for text and for values."""
    name = function_of(user) or user.key
    if isinstance(user, exp.Cast):
        return None if user.to.is_type(*exp.DataType.TEXT_TYPES) else Usage.CAST
    if _OF_TEXT.fullmatch(name):
        return Usage.TEXT
    if name in _MATCHING:
        return _matching(user, node)
    if name == "case" and node.arg_key == "this":
        return _compared([x.this for x in user.args["ifs"]])
    is_neutral = name in _NEUTRAL or name in ("window", "exists", "groupingsets", "grouping")
    return None if is_neutral or _passes(user, node) else Usage.VALUE


def _matching(user: exp.Expr, node: exp.Expr) -> Usage | None:
    return _compared(_other_operands(user, node))


def _other_operands(user: exp.Expr, node: exp.Expr) -> list[exp.Expr]:
    return [x.unnest() for x in user.iter_expressions() if x is not node]


def _compared(others: list[exp.Expr]) -> Usage | None:
    """Return the usage of a column that must have the type of some other operands."""
    if any(x.is_number or x.key in ("neg", "add", "sub", "mul", "div", "boolean") for x in others):
        return Usage.VALUE
    strings = [x.name for x in others if x.is_string]
    is_date = any(
        isinstance(x, exp.Cast) and x.to.is_type(*exp.DataType.TEMPORAL_TYPES) for x in others
    )
    if is_date or any(map(_ISO_DATE.match, strings)):
        return Usage.ISO_DATE
    return Usage.TEXT if strings else None
