"""The stored forms of an SQL view: its rows as JSON records, and its groups in Arrow's stream format.

Times, dates and decimals are JSON strings, and so are NaN and the infinities. A duration is an integer, and so
is a time or a date that no text can hold, such as one after the year 9999.
"""

import contextlib
import math
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.dlog.errors import QueryError
from node.dlog.records import Record


def _json_type(kind: pa.DataType) -> pa.DataType | None:
    if _is_moment(kind) or pa.types.is_decimal(kind):
        return pa.string()
    if pa.types.is_duration(kind):
        return pa.int64()
    plain = (pa.null(), pa.bool_(), pa.string(), pa.large_string(), pa.string_view())
    is_number = pa.types.is_integer(kind) or kind in (pa.float32(), pa.float64())
    return kind if is_number or kind in plain else None


def has_json_form(kind: pa.DataType) -> bool:
    """Tell whether a column of a view can have this type."""
    return _json_type(kind) is not None


def _is_moment(kind: pa.DataType) -> bool:
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date(kind))


def _integer_type(kind: pa.DataType) -> pa.DataType:
    return pa.int32() if kind == pa.date32() else pa.int64()


def _moment_cells(column: pa.ChunkedArray) -> list[Any]:
    with contextlib.suppress(pa.ArrowInvalid):
        if (texts := column.cast(pa.string())).cast(column.type).equals(column):
            return list(texts.to_pylist())
    if len(column) == 1:
        return list(column.cast(_integer_type(column.type)).to_pylist())
    half = len(column) // 2
    return _moment_cells(column[:half]) + _moment_cells(column[half:])


def _column(cells: list[Any], kind: pa.DataType) -> pa.Array:
    """Reverse `_cells`."""
    if pa.types.is_floating(kind):
        cells = [float(x) if isinstance(x, str) else x for x in cells]
    if not _is_moment(kind):
        return pa.array(cells, _json_type(kind)).cast(kind)
    numbers = pa.array([x if isinstance(x, int) else None for x in cells], _integer_type(kind))
    texts = pa.array([None if isinstance(x, int) else x for x in cells], pa.string())
    return pc.coalesce(texts.cast(kind), numbers.cast(kind))


def _cells(column: pa.ChunkedArray) -> list[Any]:
    if _is_moment(column.type):
        return _moment_cells(column)
    cells: list[Any] = column.cast(_json_type(column.type)).to_pylist()
    if pa.types.is_floating(column.type):
        return [x if x is None or math.isfinite(x) else str(x) for x in cells]
    return cells


def json_rows(rows: pa.Table) -> list[bytes]:
    """Return a JSON object for each row."""
    names, columns = rows.column_names, map(_cells, rows.columns)
    return [
        msgspec.json.encode(dict(zip(names, x, strict=True))) for x in zip(*columns, strict=True)
    ]


def by_group(rows: pa.Table, keys: pa.Table) -> dict[bytes, bytes]:
    """Return `json_rows` by the keys of their records: the values of GROUP BY, as a JSON array."""
    values = zip(*map(_cells, keys.columns), strict=True) if keys.num_columns else [()] * len(rows)
    return dict(zip(map(msgspec.json.encode, values), json_rows(rows), strict=True))


def changes(old: dict[bytes, bytes], new: dict[bytes, bytes]) -> list[Record]:
    """Compare two results of `by_group`. A group that has left the result gets a tombstone."""
    changed = [Record(row, key) for key, row in new.items() if old.get(key) != row]
    return changed + [Record(None, key) for key in old if key not in new]


def typed_rows(view: str, values: pa.Array, schema: pa.Schema) -> pa.Table:
    """Reverse `json_rows`. Raises `QueryError` for a record that the view has not written."""
    try:
        rows = [msgspec.json.decode(x) for x in values.to_pylist()]
        columns = [_column([row[field.name] for row in rows], field.type) for field in schema]
    except ValueError, TypeError, KeyError, OverflowError, msgspec.DecodeError:
        raise QueryError(
            f"the log {view} has a record that its view has not written; create the view again"
        ) from None
    return pa.table(columns, schema=schema)


def packed(groups: pa.Table) -> bytes:
    """Return the groups as `State.groups` holds them."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, groups.schema) as writer:
        writer.write_table(groups)
    return bytes(sink.getvalue())


def unpacked(stored: bytes) -> pa.Table | None:
    """Reverse `packed`. None if the view has not read any record yet."""
    return pa.ipc.open_stream(stored).read_all() if stored else None
