"""Turns batches of records into an Arrow table. The fields of JSON values become columns.

A field that is missing, or has another type than its column, is NULL. `value` always has the whole record.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from cluster.analytics.catalog import COLUMNS_MAX, FIXED, Columns, Kind
from node.dlog.records import Batch, unpack_records

SAMPLE: Final = 10_000
"""So many records decide which columns a table has."""
_TIME: Final = pa.timestamp("ms", "UTC")
_TIME_MS_MAX: Final = 9_000_000_000_000
"""The year 2255. Later times do not fit into the nanoseconds of the engines, and count as this one."""
_TYPES: Final = {"int": pa.int64(), "float": pa.float64(), "text": pa.string(), "bool": pa.bool_()}
_KINDS: Final[dict[type, Kind]] = {int: "int", float: "float", str: "text", bool: "bool"}
_FIELDS: Final = msgspec.json.Decoder(dict[str, Any])
_BASE: Final = pa.schema(
    {
        "partition": pa.int32(), "offset": pa.int64(), "time": _TIME, "appended": _TIME,
        "key": pa.string(), "value": pa.string(), "_key": pa.binary(), "_value": pa.binary(),
        "_headers": pa.binary(), "_schema": pa.int64(), "_epoch": pa.int64(),
    }
)  # fmt: skip


def schema_of(columns: Columns) -> pa.Schema:
    """Return the schema of segments and of the tail."""
    return pa.schema([*_BASE, *(pa.field(name, _TYPES[kind]) for name, kind in columns.items())])


def base_rows(batches: Iterable[Batch], partition: int, start: int = 0) -> pa.Table:
    """Return the records from an offset on, without the columns of their fields."""
    records, offsets, appended, epochs = list[Any](), list[int](), list[int](), list[int]()
    for batch in batches:
        head, own = batch.head, unpack_records(batch.payload)
        places: Sequence[int] = range(head.offset, head.end)
        if head.offset < start or not all(own):
            places = [at for at, record in zip(places, own, strict=True) if record and at >= start]
            own = [own[at - head.offset] for at in places]
        records += own
        offsets += places
        appended += repeat(head.totals.appended_ms, len(own))
        epochs += repeat(head.epoch, len(own))

    def column(field: str, kind: pa.DataType) -> pa.Array:
        return pa.array(list(map(attrgetter(field), records)), kind)

    (key, odd_key), (value, odd_value) = (_text(column(x, pa.binary())) for x in ("key", "value"))
    times, stamps = column("time_ms", pa.int64()), pa.array(appended, pa.int64())
    times = pc.min_element_wise(pc.if_else(pc.equal(times, 0), stamps, times), _TIME_MS_MAX)
    headers = [msgspec.msgpack.encode(x.headers) if x.headers else None for x in records]
    arrays = (
        pa.repeat(pa.scalar(partition, pa.int32()), len(records)), offsets, times.cast(_TIME), stamps.cast(_TIME),
        key, value, odd_key, odd_value, headers, column("schema", pa.int64()), epochs,
    )  # fmt: skip
    return pa.table(list(arrays), schema=_BASE)


def _text(column: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the values that are UTF-8, and the others."""
    try:
        return column.cast(pa.string()), pa.nulls(len(column), pa.binary())
    except pa.ArrowInvalid:
        values = column.to_pylist()
        is_text = pa.array([x is None or x.decode(errors="replace").encode() == x for x in values])
        return pc.if_else(is_text, column, None).cast(pa.string()), pc.if_else(
            is_text, None, column
        )


def fields_of(value: str | None) -> dict[str, Any]:
    """Return the fields of a JSON object; none for any other value."""
    try:
        return _FIELDS.decode(value or "")
    except (msgspec.DecodeError, RecursionError):
        return {}


def columns_in(tables: Iterable[pa.Table]) -> Columns:
    """Choose columns by the first records of each table.

    A number becomes a float, because a later one may have a fraction. Only an id that is too long for a float
    becomes an int. Apart from that, the first type of a field wins.
    """
    columns: Columns = {}
    for table in tables:
        for fields in map(fields_of, table["value"][:SAMPLE].to_pylist()):
            for name, value in fields.items():
                kind = _KINDS.get(type(value))
                kind = "float" if kind == "int" and not 1 << 53 < abs(value) < 1 << 63 else kind
                is_new = name not in columns and len(columns) < COLUMNS_MAX and is_free(name)
                if kind and (is_new or (columns.get(name), kind) == ("float", "int")):
                    columns[name] = kind
    return columns


def is_free(name: str) -> bool:
    """Tell whether a field can have a column."""
    return name not in FIXED and name.isidentifier() and not name.startswith("_")


def with_columns(table: pa.Table, columns: Columns) -> pa.Table:
    """Add the columns of the fields to `base_rows`, in place of earlier ones."""
    if table.schema == schema_of(columns):
        return table
    table = table.select(_BASE.names)
    if not columns:
        return table
    schema = pa.schema({name: _TYPES[kind] for name, kind in columns.items()})
    fields = _parsed_at_once(table["value"], schema)
    if fields is None:
        objects = [fields_of(value) for value in table["value"].to_pylist()]
        fields = pa.table(
            {x: [_as(kind, each.get(x)) for each in objects] for x, kind in columns.items()}, schema
        )
    return pa.table([*table.columns, *fields.columns], schema=schema_of(columns))


def _parsed_at_once(values: pa.ChunkedArray, schema: pa.Schema) -> pa.Table | None:
    """Let Arrow parse the values as lines, which is ten times faster. None if any of them is unusual."""
    if not len(values) or values.null_count:
        return None
    # One object in each line. Arrow would also take two, or half of one, and then the rows would shift.
    is_object = pc.and_(pc.starts_with(values, "{"), pc.ends_with(values, "}"))
    if (
        not pc.all(is_object).as_py()
        or pc.any(pc.match_substring_regex(values, r"[\r\n]|NaN|Inf")).as_py()
    ):
        return None
    lines = "\n".join(values.to_pylist()).encode()
    try:
        parsed = pyarrow.json.read_json(
            io.BytesIO(lines),
            pyarrow.json.ReadOptions(use_threads=False, block_size=len(lines) + 1),
            pyarrow.json.ParseOptions(schema, unexpected_field_behavior="ignore"),
        )
        parsed.validate(full=True)
    except pa.ArrowException:
        return None
    return parsed if len(parsed) == len(values) else None


def _as(kind: Kind, value: object) -> object:
    if kind == "float" and type(value) is int and abs(value) < 1e308:
        return float(value)
    if type(value) is int and not -(1 << 63) <= value < 1 << 63:
        return None
    return value if _KINDS.get(type(value)) == kind else None
