"""Numbered JSON records, and how tests write, archive and query them."""

from __future__ import annotations

import json

import pyarrow as pa

from cluster import Consumer, Producer, Record
from tests.support.dlog import WAIT_S

WORDS = ("hot pizza", "cold soup", "pizza, not hot")


def orders(start, stop):
    values = {n: json.dumps({"n": n, "dish": WORDS[n % 3]}) for n in range(start, stop)}
    return [Record(x.encode(), b"k%d" % (n % 7), 1_000 + 100 * n) for n, x in values.items()]


def numbers(warehouse, table="log", where="true"):
    return warehouse.sql(f"SELECT n FROM {table} WHERE {where} ORDER BY n")["n"].to_pylist()


def drain(work):
    while work.turn():
        pass


def rows_of(table):
    """Text compares NaN as equal, and holds nanoseconds."""
    texts = [x if x.type == pa.null() else x.cast(pa.string()) for x in table.columns]
    rows = sorted(zip(*(x.to_pylist() for x in texts), strict=True), key=repr)
    return table.schema.names, table.schema.types, rows


def assert_equal(warehouse, name, query):
    assert rows_of(warehouse.sql(f"SELECT * FROM {name}")) == rows_of(warehouse.sql(query)), query


def records_of(admin, name):
    with Consumer(admin.endpoints, name, follow=False, timeout=WAIT_S) as consumer:
        return [(entry.key, entry.value and json.loads(entry.value)) for entry in consumer]


def write(admin, records):
    with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
        producer.send_many(records).result()


def write_values(admin, *values):
    write(admin, [Record(json.dumps(x).encode(), b"") for x in values])
