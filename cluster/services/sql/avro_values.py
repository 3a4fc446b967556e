"""Decodes the values that were written with a schema of the registry.

Confluent's serializers write a zero byte, the schema's id in four bytes, and Avro's binary encoding. A record that is
marked with an id (`Record.schema`) may have the encoding alone.

A decoded row has JSON in `value`, and its original bytes in `_value`. No other row has both. So fields, views and
search treat it like any JSON record, and a segment stays readable if its schema is deleted.
"""

import base64
import importlib.util
import io
import json
from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Final, override

import pyarrow as pa
import pyarrow.compute as pc

from cluster.client.api import Client
from cluster.services.schemas.subjects import InvalidSchemaError, Registry, parse_schema
from cluster.services.sql.catalog import COLUMNS_MAX, Columns, Kind
from cluster.services.sql.fields import object_of
from cluster.services.sql.rows import base_of, column_of, field_of, is_decoded

_HEADER_BYTES: Final = 5
_FLOAT_DIGITS: Final = 15
"""A float keeps every decimal with so many digits."""
_KINDS: Final[dict[str, Kind]] = {
    "int": "int", "long": "int", "float": "float", "double": "float", "boolean": "bool",
}  # fmt: skip
"""All other types are text."""
_ITEMS_PER_BYTE: Final = 1_000
"""Nulls take no space, so a few bytes can claim an array without end."""


class AvroValues:
    """For one thread. The methods raise `ClientError`."""

    def __init__(self, client: Client) -> None:
        """`client` is `Admin.map`."""
        self._client = client
        self._schemas: dict[int, _Schema] = {}

    def decoded(self, rows: pa.Table) -> pa.Table:
        """Decode the Avro values of some rows. If there are any, the result has only the columns of `base_rows`."""
        values = pc.coalesce(rows["_value"], rows["value"].cast(pa.binary()))
        is_marked = pc.or_kleene(pc.starts_with(values, "\0"), pc.not_equal(rows["_schema"], 0))
        if not pc.any(is_new := pc.and_not(is_marked, is_decoded(rows))).as_py():
            return rows
        raw, marks = values.to_pylist(), rows["_schema"].to_pylist()
        parts = {
            at: _split(raw[at], marks[at])
            for at, wanted in enumerate(is_new.to_pylist())
            if wanted and raw[at] is not None
        }
        self._learn({number for number, _ in parts.values()})
        texts: list[str | None] = [None] * len(rows)
        for at, (number, body) in parts.items():
            if number in self._schemas and object_of(raw[at]) is None:
                texts[at] = self._schemas[number].json_of(body)
        found = pa.array(texts, pa.string())
        if found.null_count == len(rows):
            return rows
        changed = {
            "value": pc.coalesce(found, rows["value"]),
            "_value": pc.if_else(found.is_valid(), values, rows["_value"]),
        }
        base = base_of(rows)
        return pa.table([changed.get(x, base[x]) for x in base.column_names], schema=base.schema)

    def columns(self, tables: Iterable[pa.Table]) -> Columns:
        """Return the columns of all schemas that some `decoded` rows have."""
        numbers = set[int]()
        for table in tables:
            if table["_value"].null_count < len(table):
                rows = table.select(["_value", "_schema"]).filter(is_decoded(table))
                heads = pc.binary_slice(rows["_value"], 0, _HEADER_BYTES)
                pairs = zip(heads.to_pylist(), rows["_schema"].to_pylist(), strict=True)
                numbers |= {_split(*pair)[0] for pair in set(pairs)}
        self._learn(numbers)
        columns: Columns = {}
        for number in sorted(numbers & self._schemas.keys()):
            for name, kind in self._schemas[number].columns.items():
                columns[name] = _common({kind, columns.get(name, kind)})
        return columns

    def _learn(self, numbers: set[int]) -> None:
        if (new := numbers - self._schemas.keys() - {0}) and importlib.util.find_spec("avro"):
            for _, each in Registry(self._client).entries(deleted=True):
                if each.id in new:
                    try:
                        self._schemas[each.id] = _Schema(each.text)
                    except InvalidSchemaError:
                        continue  # its records count as unreadable


def evolved(columns: Columns, declared: Columns) -> Columns:
    """Add the new fields of some schemas to the columns of an archive. An int that has become a double widens."""
    wider: Columns = {
        x: "float" for x, kind in declared.items() if (columns.get(x), kind) == ("int", "float")
    }
    new = [(name, kind) for name, kind in declared.items() if name not in columns]
    return columns | wider | dict(new[: max(0, COLUMNS_MAX - len(columns))])


def _split(value: bytes, mark: int) -> tuple[int, bytes]:
    """Return the id of a value's schema, and its encoding. The id 0 names none."""
    has_header = value[:1] == b"\0" and len(value) >= _HEADER_BYTES
    number = int.from_bytes(value[1:_HEADER_BYTES]) if has_header else 0
    return (mark, value) if mark not in (0, number) else (number, value[_HEADER_BYTES:])


class _Schema:
    """Reads the values of one schema. Times and dates stay the integers that Avro stores."""

    def __init__(self, text: str) -> None:
        from avro.io import DatumReader

        class BoundedReader(DatumReader):
            items_left = 0

            @override
            def read_data(self, *arguments: Any) -> Any:
                self.items_left -= 1
                if self.items_left < 0:
                    raise ValueError("the value has too many items")
                return super().read_data(*arguments)

        schema = parse_schema(json.dumps(json.loads(text, object_hook=_without_times)))
        self._reader = BoundedReader(schema)
        self.columns: Columns = {
            column_of(x.name): _kind_of(x.type) for x in getattr(schema, "fields", ())
        }
        self._floats = [field_of(x) for x, kind in self.columns.items() if kind == "float"]

    def json_of(self, body: bytes) -> str | None:
        """Return None unless the bytes are exactly one value of this schema."""
        from avro.io import BinaryDecoder

        source = io.BytesIO(body)
        self._reader.items_left = _ITEMS_PER_BYTE * (len(body) + 1)
        try:
            value: Any = self._reader.read(BinaryDecoder(source))
            for name in self._floats:
                if isinstance(value[name], Decimal):
                    value[name] = float(value[name])
            text = json.dumps(value, ensure_ascii=False, default=_plain)
        except Exception:  # for wrong bytes, the package raises many kinds of errors
            return None
        return text if source.tell() == len(body) else None


def _without_times(fields: dict[str, Any]) -> dict[str, Any]:
    """Python's times end in the year 9999, and Avro's do not."""
    return {x: y for x, y in fields.items() if x != "logicalType" or y == "decimal"}


def _plain(value: bytes | Decimal) -> str:
    return base64.b64encode(value).decode() if isinstance(value, bytes) else f"{value:f}"


def _kind_of(schema: Any) -> Kind:
    if schema.type == "union":
        return _common({_kind_of(x) for x in schema.schemas if x.type != "null"})
    if getattr(schema, "logical_type", None) == "decimal":
        return "float" if schema.precision <= _FLOAT_DIGITS else "text"
    return _KINDS.get(schema.type, "text")


def _common(kinds: set[Kind]) -> Kind:
    if len(kinds) == 1:
        return next(iter(kinds))
    return "float" if kinds == {"int", "float"} else "text"
