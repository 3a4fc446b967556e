"""Gives the keys of KEY=VALUE directories their types, by DuckDB's rules. It does no I/O.

A key such as `dt=20260203` can be an integer or a date, so its uses in the query decide:

    dt % 100, max(dt), dt > 20260101            an integer
    dt LIKE '2026%', dt < '202603'              text in the whole query
    CAST(dt AS DATE), dt < DATE '2026-03-01'    text, which converts to the date
    both arithmetic and dates                   an integer in the arithmetic, a date in casts and comparisons
    dt < to_char(now(), '%Y%m')                 text in that comparison only

A key that is also a column of the Parquet files, as Polars writes it, is read from the files.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from datetime import date, datetime
from functools import cached_property
from typing import Final

import datafusion
import pyarrow as pa
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.dates import LOCAL_DATE
from cluster.services.sql.figures import Figures
from cluster.services.sql.lineage import Usage, Usages
from cluster.services.sql.syntax import quoted
from cluster.services.sql.tree import COMPARISONS, ORDERINGS, function_of, tree_of

_HIVE_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
"""Hive, Spark, pyarrow, Polars and DuckDB write this for NULL."""
_NULLS: Final = (_HIVE_NULL, "NULL")
"""Older versions of DuckDB write the second. Among other words, it is a word."""
_DAY: Final = r"\d{4}-\d\d-\d\d"
_FORMS: Final = (
    (pa.int64(), r"0|-?[1-9]\d{0,18}", lambda x: pa.scalar(int(x), pa.int64())),
    (pa.date32(), _DAY, date.fromisoformat),
    (
        pa.timestamp("us"),
        rf"{_DAY}[T ]\d\d:\d\d:\d\d(?:\.\d{{1,6}}0*)?(?:Z|[+-]\d\d:\d\d)?",
        datetime.fromisoformat,
    ),
)
"""Each type, with the pattern of its values, and a function that raises for one that is out of range."""
_FIGURE: Final = re.compile(rf"[+-]?[\d.,]*\d(?:[eE][+-]?\d+)?|{LOCAL_DATE}")
_FROM_YEAR: Final = re.compile(r"(19|20)\d\d+")
_SPELLERS: Final = ("dpipe", "concat", "concat_ws", "left", "right", "lpad", "rpad", "reverse")
"""They would spell a timestamp in the engine's way, and not as its directory does."""
_PARSERS: Final = ("to_date", "to_time", "to_unixtime")
"""The beginnings of the names of functions that take a format. They ignore it for a number."""
_CHOOSERS: Final = (
    "min", "max", "coalesce", "nvl", "ifnull", "nullif", "greatest", "least", "any_value", "first_value",
    "last_value", "nth_value", "lag", "lead", "paren", "alias", "window", "filter", "order", "ignorenulls",
    "distinct", "subquery", "select", "case", "if", "array", "array_agg", "unnest", "bracket", "nvl2",
    "make_array", "struct", "named_struct", "propertyeq", "dot", "union", "intersect", "except",
)  # fmt: skip
"""The functions and nodes whose value is one of their operands."""
_MAKE_NULL: Final = ("trycast", "null", "case", "regexp_match", "array", "list_", "bracket")
"""The beginnings of the names of what can turn a key into NULL."""


class Keys:
    """The keys of one table, with their values."""

    def __init__(self) -> None:
        self._values = defaultdict[str, set[str]](set)

    def add(self, directories: Iterable[Mapping[str, str | None]]) -> None:
        """Note the keys of some files. The table has them as text, or as NULL if the engine has read them."""
        for own in directories:
            for key, value in own.items():
                self._values[key].add(_HIVE_NULL if value is None else value)

    @cached_property
    def types(self) -> dict[str, pa.DataType]:
        """Those of the keys that are not text. Ask after the last `add`."""
        types = {key: _type_of(x.difference(_NULLS)) for key, x in self._values.items()}
        return {key: kind for key, kind in types.items() if kind != pa.string()}

    @cached_property
    def days(self) -> set[str]:
        """The keys that are both integers and dates, such as 20260203."""
        numbers = (x for x, kind in self.types.items() if kind == pa.int64())
        dashed = {
            x: [f"{y[:4]}-{y[4:6]}-{y[6:]}" for y in self._values[x] if y not in _NULLS]
            for x in numbers
        }
        return {x for x, values in dashed.items() if _type_of(values) == pa.date32()}

    @cached_property
    def periods(self) -> dict[str, int]:
        """The keys of one width that begin with a year, such as 202602, each with that width."""
        values = {x: self._values[x].difference(_NULLS) for x in self.types}
        widths = {
            x: set(map(len, y)) for x, y in values.items() if all(map(_FROM_YEAR.fullmatch, y))
        }
        return {x: min(y) for x, y in widths.items() if len(y) == 1}

    def typed(
        self, frame: datafusion.DataFrame, query: str, types: Mapping[str, pa.DataType]
    ) -> datafusion.DataFrame:
        """Convert the columns of the keys to their own types, or to the given ones."""
        columns = {x: datafusion.col(quoted(x)) for x in frame.schema().names}
        for key, values in self._values.items():
            column = columns[key]
            for null in sorted(values.intersection(_NULLS if key in self.types else [_HIVE_NULL])):
                column = datafusion.functions.nullif(column, datafusion.lit(pa.scalar(null)))
            kind = types.get(key, self.types[key]) if key in self.types else pa.string()
            # Every value fits. But a plain cast would also convert the engine's statistics, as text.
            column = column.try_cast(kind)
            if values.intersection(_NULLS) or _makes_null(tree_of(query)):
                # The engine may keep a directory for which a filter is NULL, and not filter its rows.
                # It moves no filter below a volatile expression, so this one tests every row.
                always = datafusion.functions.random() < datafusion.lit(1.0)
                column = datafusion.functions.when(always, column).end()
            columns[key] = column.alias(key)
        return frame.select(*columns.values()) if self._values else frame

    def check_order(self, name: str, as_text: Container[str], usages: Usages) -> None:
        """Raise `QueryError` if a query sorts a key as text, although its values have another order."""
        for key, values in self._values.items():
            is_text = key not in self.types or (key in as_text and self.types[key] == pa.int64())
            example = _misleading(values.difference(_NULLS), usages[key]) if is_text else ""
            if example:
                raise QueryError(
                    f"{name}: the key {quoted(key)} is text in this query, so values such as {example!r} would"
                    f" sort as text. For numbers or dates, use CAST({quoted(key)} AS DOUBLE) or to_date();"
                    f" for text, write CAST({quoted(key)} AS VARCHAR)"
                )

    def text_uses(self, key: str, tree: exp.Expr, texts: Container[str]) -> Iterator[exp.Expr]:
        """Yield the uses of a key that the engine would accept with its type, but with another meaning.

        `texts` are the names of the columns of text, in lower case.
        """
        for node, user in uses_of(key, tree):
            others, call = (
                [x.unnest() for x in user.iter_expressions() if x is not node],
                function_of(user),
            )
            if call.startswith(_PARSERS):
                is_text = bool(others) or key in self.days
            elif user.key in ("eq", "neq") and others[0].key == "column":
                is_text = node.name.lower() == key.lower() and others[0].name.lower() in texts
            elif key in self.days and any(
                map(_is_date, others if user.key in COMPARISONS else [user])
            ):
                is_text = True
            elif user.key in ORDERINGS:  # as in day < '202410'
                strings = [x.name for x in others if x.is_string and _FROM_YEAR.fullmatch(x.name)]
                is_text = key in self.periods and any(len(x) != self.periods[key] for x in strings)
            else:
                is_text = (call or user.key) in _SPELLERS and pa.types.is_timestamp(self.types[key])
            defaults = node.expressions if function_of(node) == "coalesce" else []
            if is_text or any(x.key == "column" and x.name.lower() in texts for x in defaults):
                yield node


def uses_of(key: str, tree: exp.Expr) -> Iterator[tuple[exp.Expr, exp.Expr]]:
    """Yield the expressions that have the values of a key, also under another name, each with its parent."""
    columns, names = defaultdict[str, list[exp.Expr]](list), [key.lower()]
    for column in tree.find_all(exp.Column):
        columns[column.name.lower()].append(column)
    for source in tree.find_all(exp.Table, exp.Select):
        if source.key == "table" or any(x.is_star for x in source.expressions):
            names += _new_names(source, slice(None))  # the position of the key is unknown
    while names:
        for node in columns.pop(names.pop(), []):
            while (user := node.parent) and (function_of(user) or user.key) in _CHOOSERS:
                if user.key in ("case", "window") and (node is user.this) == (user.key == "case"):
                    break  # the key only chooses the branch or the partition
                if user.key == "select" and node.index is not None:
                    names += _new_names(user, slice(node.index, node.index + 1))
                yield node, user
                names.append((node := user).alias.lower())
            if user:
                yield node, user


def _new_names(source: exp.Expr, places: slice) -> list[str]:
    """Return the names that a UNION or an alias such as `t(a, b)` gives to some columns of a table."""
    names = source.alias_column_names[places]
    while isinstance(above := source.parent, exp.SetOperation | exp.Subquery | exp.CTE):
        if isinstance(above, exp.SetOperation) and source is above.expression:
            names += [x.alias_or_name for x in above.selects[places]]
        names += (source := above).alias_column_names[places]
    return [x.lower() for x in names]


def comparisons_of(key: str, tree: exp.Expr) -> Iterator[tuple[exp.Expr, exp.Expr]]:
    """Yield each use of a key in a comparison, with each other operand."""
    for node, user in uses_of(key, tree):
        if user.key in (*COMPARISONS, "nullsafeeq", "nullsafeneq"):
            yield from ((node, x) for x in user.iter_expressions() if x is not node)


def _is_date(node: exp.Expr) -> bool:
    return isinstance(node, exp.Cast) and node.to.is_type(*exp.DataType.TEMPORAL_TYPES)


def _makes_null(tree: exp.Expr | None) -> bool:
    return tree is None or any(
        (function_of(x) or x.key).startswith(_MAKE_NULL)
        for x in tree.dfs()
        if not (x.key == "null" and isinstance(x.parent, exp.Is))
    )


def _type_of(values: Collection[str]) -> pa.DataType:
    """As a number, a code such as 01067 would lose its zero, so it stays text."""
    for kind, pattern, parse in _FORMS:
        try:
            if values and all(
                re.fullmatch(pattern, x, re.A) and parse(x) is not None for x in values
            ):
                return kind
        except ValueError, OverflowError:
            break
    return pa.string()


def _misleading(values: Collection[str], usages: set[Usage]) -> str:
    """Return a value that looks like a number or a date, if the text may give a wrong result for the usages."""
    found = sorted(filter(_FIGURE.fullmatch, values))
    figures = Figures()
    figures.has_words = len(found) < len(values)
    for value in found:
        figures.add(value)
    return found[0] if usages & figures.misled_usages() else ""
