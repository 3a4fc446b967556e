"""Gives the keys of KEY=VALUE directories their types, by DuckDB's rules. It does no I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from datetime import date, datetime
from functools import cached_property
from typing import Final

import datafusion
import pyarrow as pa

from cluster.analytics.dates import LOCAL_DATE
from cluster.analytics.syntax import quoted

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
_TABLE: Final = r'(?:(?:\w+|"[^"]+")\.)?'
"""What may qualify a column."""
_YEAR_DIGITS: Final = 4
_MAKES_NULL: Final = re.compile(
    r"\b(?:try_cast|nullif|case|regexp_match|array_\w+|list_\w+)\b|[(,=<>]\s*null\b|\[", re.I
)
"""What can turn a key that is not NULL into NULL."""


class Keys:
    """The keys of one table, with their values."""

    def __init__(self) -> None:
        self._values = defaultdict[str, set[str]](set)

    def add(self, directories: Iterable[Mapping[str, str]]) -> None:
        """Note the keys of some files. The table has them as text."""
        for own in directories:
            for key, value in own.items():
                self._values[key].add(value)

    @cached_property
    def types(self) -> dict[str, pa.DataType]:
        """Those of the keys that are not text. Ask after the last `add`."""
        types = {key: _type_of(x.difference(_NULLS)) for key, x in self._values.items()}
        return {key: kind for key, kind in types.items() if kind != pa.string()}

    def typed(
        self, frame: datafusion.DataFrame, query: str, as_text: Container[str]
    ) -> datafusion.DataFrame:
        """Convert the columns of the keys, except those that a query needs `as_text`."""
        columns = {x: datafusion.col(quoted(x)) for x in frame.schema().names}
        for key, values in self._values.items():
            column = columns[key]
            for null in sorted(values.intersection(_NULLS if key in self.types else [_HIVE_NULL])):
                column = datafusion.functions.nullif(column, datafusion.lit(pa.scalar(null)))
            kind = pa.string() if key in as_text else self.types.get(key, pa.string())
            # Every value fits. But a plain cast would also convert the engine's statistics, as text.
            column = column.try_cast(kind)
            if values.intersection(_NULLS) or _MAKES_NULL.search(query):
                # The engine may keep a directory for which a filter is NULL, and not filter its rows.
                # It moves no filter below a volatile expression, so this one tests every row.
                always = datafusion.functions.random() < datafusion.lit(1.0)
                column = datafusion.functions.when(always, column).end()
            columns[key] = column.alias(key)
        return frame.select(*columns.values()) if self._values else frame

    def warnings(self, name: str, query: str, as_text: Container[str]) -> Iterator[str]:
        """Say where the type of a key may surprise the author of `query`."""
        for key, values in self._values.items():
            filled, its = values.difference(_NULLS), f'{name}: the key "{key}"'
            if key not in self.types:
                if example := _misleading(filled):
                    yield (
                        f"{its} is read as text, so values such as {example!r} also sort as"
                        " text; for numbers or dates, use TRY_CAST or to_date()"
                    )
            elif key in as_text:
                yield (
                    f"{its} is read as text, because the query uses it as text, so it also sorts as"
                    f" text; to keep its type elsewhere, write CAST({quoted(key)} AS VARCHAR) there"
                )
            elif self.types[key] == pa.int64() and (prefix := _prefix_for(key, filled, query)):
                yield (
                    f"{its} is compared as a number with '{prefix}'; to compare it as text, write"
                    f" CAST({quoted(key)} AS VARCHAR)"
                )


def is_named(key: str, query: str) -> bool:
    """Tell whether a query may use a key."""
    return re.search(_column(key), query, re.I) is not None


def parsed_names(query: str) -> frozenset[str]:
    """Return the columns that a query parses with a format. The engine would ignore it for a number."""
    calls = re.finditer(
        rf"\bto_(?:date|timestamp\w*|unixtime)\s*\(\s*{_TABLE}(?:\"([^\"]+)\"|(\w+))\s*,",
        query,
        re.I,
    )
    return frozenset(x[1] or x[2].lower() for x in calls)


def is_matched_with(key: str, columns: Iterable[str], query: str) -> bool:
    """Tell whether a query tests a key and one of these columns for equality."""
    pairs = ((x, y) for other in columns for x, y in [(key, other), (other, key)])
    return any(
        re.search(rf"{_column(left)}\s*(?:=|<>|!=)\s*{_TABLE}{_column(right)}", query, re.I)
        for left, right in pairs
    )


def _column(key: str) -> str:
    return rf'(?<!\w)"?{re.escape(key)}"?(?!\w)'


def _prefix_for(key: str, values: Collection[str], query: str) -> str:
    """Return a string that the query compares with a key as if it began its values: `day < '202410'`."""
    widths, column = set(map(len, values)), _column(key)
    if len(widths) > 1 or (width := min(widths)) <= _YEAR_DIGITS:
        return ""
    prefix = rf"'(\d{{{_YEAR_DIGITS},{width - 1}}})'"
    pattern = rf"{column}\s*(?:[<>]=?|(?:not\s+)?between(?:\s*'\d*'\s*and)??)\s*{prefix}"
    found = re.search(rf"{pattern}|{prefix}\s*[<>]=?\s*{_TABLE}{column}", query, re.I)
    return found[1] or found[2] if found else ""


def _type_of(values: Collection[str]) -> pa.DataType:
    """As a number, a code such as 01067 would lose its zero, so it stays text."""
    for kind, pattern, parse in _FORMS:
        try:
            if values and all(
                re.fullmatch(pattern, x, re.A) and parse(x) is not None for x in values
            ):
                return kind
        except (ValueError, OverflowError):
            break
    return pa.string()


def _misleading(values: Collection[str]) -> str:
    """Return a value that looks like a number or a date. Digits of one width, as 01 to 12, sort rightly."""
    if all(map(str.isdecimal, values)) and len(set(map(len, values))) == 1:
        return ""
    figures = sorted(filter(_FIGURE.fullmatch, values))
    return figures[0] if figures and 3 * len(figures) >= len(values) else ""
