"""A log that was written with the registry's Avro has columns. `fastavro` encodes, as it does for Confluent's client."""

import io
import json
from decimal import Decimal

import fastavro
import pytest
from raftdeck import Record

from cluster.client.dlog.errors import QueryError
from cluster.services.schemas.subjects import register
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view
from tests.cluster.services.sql.orders import assert_equal, drain
from tests.support.dlog import write

pytestmark = pytest.mark.long(10)


@pytest.fixture
def encoder(admin, request):
    """Register a schema with these fields. Return its id, and a function that encodes a value without a header."""

    def make(**types):
        fields = [{"name": name, "type": kind} for name, kind in types.items()]
        schema = {"type": "record", "name": "Order", "fields": fields}

        def encode(**values):
            fastavro.schemaless_writer(sink := io.BytesIO(), schema, values)
            return sink.getvalue()

        return register(admin.map, request.node.name, json.dumps(schema), "none").id, encode

    return make


def framed(number, body):
    return Record(b"\0" + number.to_bytes(4) + body, b"")


def test_each_type_has_a_column_and_each_unreadable_value_a_refusal(admin, encoder, warehouse):
    decimal = {"type": "bytes", "logicalType": "decimal", "scale": 2}
    number, encode = encoder(
        id="long", key="string", note=["null", "string"], hot="boolean", raw="bytes",
        at={"type": "long", "logicalType": "timestamp-millis"}, tags={"type": "array", "items": "null"},
        price=decimal | {"precision": 9}, wealth=decimal | {"precision": 30},
    )  # fmt: skip
    cells = {"id": -(1 << 63), "note": None, "hot": True, "at": (1 << 63) - 1}
    body = encode(
        **cells,
        key="crêpe",
        raw=b"\xff",
        tags=[None],
        price=Decimal("-1.25"),
        wealth=Decimal("1.10"),
    )
    endless = body.replace(b"\xff\x01\x02\x00", b"\xff\x01" + b"\xfe" * 8 + b"\x01\x00")
    wrong = [framed(number, x) for x in (body[:-1], body + b"\0", endless)]
    write(admin, [framed(number, body), Record(body, b"", schema=number), *wrong, framed(0, body)])
    table = warehouse.sql('SELECT * FROM log WHERE "offset" < 2')
    rows = table.select(range(6, table.num_columns)).to_pylist()
    cells |= {"value.key": "crêpe", "raw": "/w==", "tags": "[null]", "price": -1.25}
    assert rows == [cells | {"wealth": "1.10"}] * 2
    for offset in range(2, 6):
        with pytest.raises(
            QueryError, match=f"offset {offset}, the value is not Avro with a schema"
        ):
            warehouse.sql(f'SELECT price FROM log WHERE "offset" = {offset}')
    assert len(warehouse.sql("SELECT value FROM log MATCHING 'crêpe'")) >= 2


@pytest.mark.parametrize("is_archived", [False, True])
def test_columns_and_views_follow_the_evolution_of_a_schema(
    is_archived, admin, encoder, work, warehouse
):
    old, encode = encoder(n="int", dropped="string")
    write(admin, [first := framed(old, encode(n=300, dropped="x"))])
    if is_archived:
        archive(admin, "log", segment_s=0, trim=True)
        drain(work)
    new, encode = encoder(n="double", dish="string")
    write(admin, [framed(new, encode(n=0.5, dish="soup"))])
    query = "SELECT dish, dropped, sum(n) AS n FROM log GROUP BY dish, dropped"
    expected = [
        {"dish": "soup", "dropped": None, "n": 0.5},
        {"dish": None, "dropped": "x", "n": 300},
    ]
    assert warehouse.sql(f"{query} ORDER BY n").to_pylist() == expected
    create_sql_view(admin, "v", query)
    drain(work)
    assert warehouse.sql(f"{query} ORDER BY n").to_pylist() == expected
    assert not warehouse.warnings
    assert_equal(warehouse, "v", query)
    assert first.value in warehouse.frame("log").collect()["_value"]


def test_a_limit_has_the_columns_of_schemas_after_the_sample(
    admin, encoder, warehouse, monkeypatch
):
    monkeypatch.setattr("cluster.services.sql.source.SAMPLE", 1)
    monkeypatch.setattr("cluster.client.dlog.reader.HEADS_MAX", 1)
    (old, encode_old), (new, encode_new) = encoder(id="long"), encoder(id="long", hot="boolean")
    for record in [framed(old, encode_old(id=1))] * 3 + [framed(new, encode_new(id=2, hot=True))]:
        write(admin, [record], partition=0)
    assert warehouse.sql("SELECT id, hot FROM log LIMIT 1").to_pylist() == [{"id": 1, "hot": None}]
