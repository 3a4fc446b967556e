"""Turns batches of records into an Arrow table. The fields of JSON values become columns.

A field that is missing is NULL. `value` always has the whole record. The hidden column `_unread` names the cells that
differ from their fields, so that `misfits` can refuse to read them, also after they have moved into segments.
"""

import io
import json
import re
from collections.abc import Collection, Container, Iterable, Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from cluster.services.sql.catalog import COLUMNS_MAX, FIXED, HIDDEN, Columns
from cluster.services.sql.fields import (
    EXACT_MAX,
    is_unicode,
    is_wider,
    kind_of,
    kinds_in,
    object_of,
    text_of,
    typed,
)
from cluster.services.sql.misfits import (
    BROKEN,
    NOT_AVRO,
    TIME_MS_MAX,
    TOO_FAR,
    UNREAD,
    WIDER,
    has_stale_problems,
    misfits_in,
    notices_in,
    wider_in,
)
from node.dlog.records import Batch, unpack_records

SAMPLE: Final = 10_000
"""So many records decide which columns a table has."""
_TIME: Final = pa.timestamp("ms", "UTC")
_TYPES: Final = {"int": pa.int64(), "float": pa.float64(), "text": pa.string(), "bool": pa.bool_()}
_TAKEN: Final = frozenset((*FIXED, *HIDDEN, UNREAD, ""))
_BINARY: Final = "the {} is not UTF-8, and is read as hex digits".format
_JSON_SIGN: Final = re.compile(r'[{}]|"\s*:')
"""Any part of a JSON object that has a field has one of these."""
_PREFIX: Final = "value."
_BASE: Final = pa.schema(
    {
        "partition": pa.int32(), "offset": pa.int64(), "time": _TIME, "appended": _TIME,
        "key": pa.string(), "value": pa.string(), "_key": pa.binary(), "_value": pa.binary(),
        "_headers": pa.binary(), "_schema": pa.int64(), "_epoch": pa.int64(),
    }
)  # fmt: skip


def schema_of(columns: Columns) -> pa.Schema:
    """Return the schema of segments and of the tail."""
    fields = [pa.field(name, _TYPES[kind]) for name, kind in columns.items()]
    return pa.schema([*_BASE, pa.field(UNREAD, pa.string()), *fields])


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
    times = pc.min_element_wise(pc.if_else(pc.equal(times, 0), stamps, times), TIME_MS_MAX)
    times = pc.max_element_wise(times, 0)  # see TIME_ZERO
    headers = [msgspec.msgpack.encode(x.headers) if x.headers else None for x in records]
    arrays = (
        pa.repeat(pa.scalar(partition, pa.int32()), len(records)),
        offsets,
        times.cast(_TIME),
        stamps.cast(_TIME),
        key,
        value,
        odd_key,
        odd_value,
        headers,
        column("schema", pa.int64()),
        epochs,
    )
    return pa.table(list(arrays), schema=_BASE)


def base_of(rows: pa.Table) -> pa.Table:
    """Return rows without the columns of their fields."""
    return rows.select(_BASE.names)


def _text(column: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the values that are UTF-8, and the others."""
    try:
        return column.cast(pa.string()), pa.nulls(len(column), pa.binary())
    except pa.ArrowInvalid:
        # Most binary values have a byte that UTF-8 never uses, and need no look from Python.
        unsure = pc.if_else(pc.match_substring_regex(column, r"[\xc0\xc1\xf5-\xff]"), None, column)
        is_text = pa.array([x is not None and _is_utf8(x) for x in unsure.to_pylist()])
        return pc.if_else(is_text, column, None).cast(pa.string()), pc.if_else(
            is_text, None, column
        )


def _is_utf8(value: bytes) -> bool:
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True


def values_in(table: pa.Table) -> list[str | bytes | None]:
    """Return the value of each row, as bytes if it is not UTF-8, and as JSON if it is Avro."""
    values: list[str | bytes | None] = table["value"].to_pylist()
    if "_value" in table.column_names and table["_value"].null_count < len(table):
        return [x or odd or x for x, odd in zip(values, table["_value"].to_pylist(), strict=True)]
    return values


def is_decoded(rows: pa.Table) -> pa.ChunkedArray:
    """Tell for each row whether `avro_values` has decoded it."""
    return pc.and_(rows["value"].is_valid(), rows["_value"].is_valid())


def why_no_fields(value: str | bytes | None) -> str:
    """Say why a value that is not a JSON object may hide fields. Return "" for plain text, which has none."""
    if not value:
        return ""
    if value[0] in ("\0", 0):
        return NOT_AVRO
    return BROKEN if _JSON_SIGN.search(text_of(value)) else ""


def fields_of(value: str | bytes | None) -> dict[str, Any]:
    """Return the fields of a JSON object; none for any other value."""
    return (object_of(value) if value else None) or {}


def columns_in(tables: Iterable[pa.Table]) -> Columns:
    """Choose columns by the first records of each table."""
    kinds = kinds_in(fields_of(x) for table in tables for x in values_in(table[:SAMPLE]))
    named = [(column_of(name), kind) for name, kind in kinds.items() if is_free(column_of(name))]
    return dict(named[:COLUMNS_MAX])


def column_of(field: str) -> str:
    """Return the name of a field's column. The field `key` becomes `value.key`."""
    return _PREFIX + field if field in _TAKEN or field.startswith(_PREFIX) else field


def field_of(column: str) -> str:
    """Return the field that a column shows."""
    return column.removeprefix(_PREFIX)


def is_free(name: str) -> bool:
    """Tell whether the column of a field can have this name."""
    return column_of(field_of(name)) == name and "\0" not in name and is_unicode(name)


def with_columns(table: pa.Table, columns: Columns) -> pa.Table:
    """Add the columns of the fields to `base_rows`, in place of earlier ones."""
    if table.schema == schema_of(columns) and not has_stale_problems(table[UNREAD], table.schema):
        return table
    table = base_of(table)
    schema = pa.schema({field_of(name): _TYPES[kind] for name, kind in columns.items()})
    if not columns:
        added = [pa.nulls(len(table), pa.string())]
    elif (fields := _parsed_at_once(table["value"], schema)) is not None:
        added = [pa.nulls(len(table), pa.string()), *fields.columns]
    else:
        added = _parsed_one_by_one(table, columns)
    return pa.table([*table.columns, *added], schema=schema_of(columns))


def with_inferred(
    parts: list[pa.Table], columns: Columns, inferred: Container[str]
) -> tuple[list[pa.Table], Columns]:
    """Apply `with_columns`, after widening the `inferred` columns to fit the values. Also return the columns."""
    parts = [with_columns(part, columns) for part in parts]
    unread = Unread()
    for part in parts:
        unread.add(part)
    columns = columns | unread.wider(inferred)
    return [with_columns(part, columns) for part in parts], columns


def _parsed_one_by_one(table: pa.Table, columns: Columns) -> list[list[Any]]:
    """Return `UNREAD` and the columns."""
    unread: list[str | None] = []
    cells = {name: list[Any]() for name in columns}
    wanted = [(name, field_of(name), kind, cells[name]) for name, kind in columns.items()]
    for value, is_avro in zip(values_in(table), is_decoded(table).to_pylist(), strict=True):
        fields, problems = {} if value is None else object_of(value), []
        if fields is None:
            fields = {}
            if problem := why_no_fields(value):
                problems.append(problem)
        for name, field, kind, own in wanted:
            found = fields.get(field)
            if is_avro and kind == "text" and not isinstance(found, str | None):
                found = json.dumps(found, ensure_ascii=False)
            cell, problem = typed(kind, found)
            own.append(cell)
            if problem:
                problems.append(f'the field "{name}" {problem}')
            if (its := kind_of(found)) and its != kind and is_wider(its, kind):
                problems.append(WIDER(name, its))
        unread.append(json.dumps(problems) if problems else None)
    return [unread, *cells.values()]


class Unread:
    """Counts what could not be read in the rows of one log."""

    COLUMNS: Final = ("partition", "offset", "time", "_key", "_value", UNREAD)

    def __init__(self) -> None:
        self._found: dict[str, tuple[int, tuple[int, int]]] = {}
        """For each problem: the number of records, and partition and offset of the first one."""

    def add(self, rows: pa.Table) -> None:
        """Count rows that have at least `COLUMNS`, and `value` if any has a `_value`."""
        is_far = pc.equal(rows["time"].cast(pa.int64()), TIME_MS_MAX)
        self._add(rows, is_far, TOO_FAR)
        self._add(rows, rows["_key"].is_valid(), _BINARY("key"))
        if rows["_value"].null_count < len(rows):
            self._add(
                rows, pc.and_not(rows["_value"].is_valid(), is_decoded(rows)), _BINARY("value")
            )
        self._add(rows, rows[UNREAD].is_valid(), None)

    def _add(self, rows: pa.Table, chosen: pa.ChunkedArray, problem: str | None) -> None:
        """Without a `problem`, each row has a list of its own."""
        if not pc.any(chosen).as_py():
            return
        keys = ["partition"] if problem else ["partition", UNREAD]
        odd = rows.select([*keys, "offset"]).filter(chosen)
        for group in (
            odd.group_by(keys).aggregate([("offset", "count"), ("offset", "min")]).to_pylist()
        ):
            for each in [problem] if problem else json.loads(group[UNREAD]):
                self._count(each, group["offset_count"], (group["partition"], group["offset_min"]))

    def counts(self) -> dict[str, int]:
        """Return the number of records for each problem."""
        return {problem: count for problem, (count, _) in self._found.items()}

    def unfit(self, fields: Collection[str]) -> list[str]:
        """Return the columns that have misfits, in a table with these columns for fields."""
        return sorted({x for misfit in misfits_in(self._found) for x in misfit.columns(fields)})

    def wider(self, inferred: Container[str]) -> Columns:
        """Return those of the `inferred` columns whose values need a wider type, with that type."""
        return {x: kind for x, kind in wider_in(self._found).items() if x in inferred}

    def binary(self) -> list[str]:
        """Return those of the columns `key` and `value` that have bytes which are no text."""
        return [x for x in ("key", "value") if _BINARY(x) in self._found]

    def merge(self, other: Unread) -> None:
        """Add the counts of other rows."""
        for problem, (count, place) in other._found.items():
            self._count(problem, count, place)

    def _count(self, problem: str, count: int, place: tuple[int, int]) -> None:
        before, first = self._found.get(problem, (0, place))
        self._found[problem] = before + count, min(first, place)

    def warnings(self, log: str) -> list[str]:
        """Return one line for each problem that is no misfit."""
        notices = notices_in(self._found)
        return [
            f"{log}: {notices[problem]} (records: {count:,}, first: partition {number}, offset {offset})"
            for problem, (count, (number, offset)) in sorted(self._found.items())
            if problem in notices
        ]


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
    floats = (pc.max(pc.abs(x)).as_py() for x in parsed.columns if x.type == pa.float64())
    is_exact = all(most is None or most < EXACT_MAX for most in floats)
    return parsed if is_exact and len(parsed) == len(values) else None
