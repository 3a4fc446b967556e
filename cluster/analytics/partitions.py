"""Gives the keys of KEY=VALUE directories their types, by DuckDB's rules. It does no I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from datetime import date, datetime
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


def with_typed_keys(
    frame: datafusion.DataFrame,
    name: str,
    directories: Iterable[Mapping[str, str]],
    warnings: list[str],
) -> datafusion.DataFrame:
    """Convert the columns that have the values of `directories` as text, and add to `warnings`."""
    keys = defaultdict[str, set[str]](set)
    for own in directories:
        for key, value in own.items():
            keys[key].add(value)
    columns = {x: datafusion.col(quoted(x)) for x in frame.schema().names}
    for key, values in keys.items():
        kind = _type_of(filled := values.difference(_NULLS))
        column = columns[key]
        for null in sorted(values.intersection([_HIVE_NULL] if kind == pa.string() else _NULLS)):
            column = datafusion.functions.nullif(column, datafusion.lit(pa.scalar(null)))
        # Every value fits. But a plain cast would also convert the engine's statistics, as text.
        columns[key] = column.try_cast(kind).alias(key)
        if kind == pa.string() and (example := _misleading(filled)):
            warnings.append(
                f'{name}: the key "{key}" is read as text, so values such as {example!r} also sort as'
                " text; for numbers or dates, use TRY_CAST or to_date()"
            )
    return frame.select(*columns.values()) if keys else frame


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
