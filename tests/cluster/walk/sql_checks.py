"""Compares views, queries, Flight's streams and the schema registry with the model.

An answer equals the query over all acknowledged records, or it says that it lacks some.
"""

import json
import re
from collections import Counter

from raftdeck import ClientError

from tests.cluster.walk import ports
from tests.cluster.walk.desk import TIMEOUT_S

SUBJECT = "walk-value"
_KNOWN = "FROM {} WHERE key <> 'unacknowledged'"
_STALE = re.compile("out of date|open transaction")
_LOST = re.compile("trimmed|lost|removed by retention")


def copies(records):
    return [(*place, x.key.decode()) for place, x in records.items()]


def counts(records):
    return list(Counter(x.key.decode() for x in records.values()).items())


def ratio(records):
    low = sum(x.key < b"k5" for x in records.values())
    return [(100 * low // len(records),)] if records else None


def sums(records):
    numbers = [x.fields["n"] for x in records.values() if x.fields]
    return [(len(numbers), sum(numbers), min(numbers)) if numbers else (0, None, None)]


QUERIES = {
    "copies": (f'SELECT partition AS p, "offset" AS o, key AS k {_KNOWN}', copies),
    "counts": (f"SELECT key AS k, count(*) AS c {_KNOWN} GROUP BY key", counts),
    "ratio": (f"SELECT 100 * count(*) FILTER (WHERE key < 'k5') / count(*) AS p {_KNOWN}", ratio),
    "sums": (f"SELECT count(n) AS c, sum(n) AS s, min(n) AS m {_KNOWN}", sums),
}
"""By kind of view: its query, and what the model expects of it. None is an error. `n` is a field of Avro."""


def through_python(desk, query):
    from raftdeck import Warehouse  # slow to import, and most walks have no SQL

    with Warehouse(desk.cluster, threads=1, timeout=TIMEOUT_S) as warehouse:
        try:
            return warehouse.sql(query), warehouse.warnings
        except ClientError as error:
            return None, [*warehouse.warnings, str(error)]


def through_flight(desk, query):
    import pyarrow as pa

    try:
        table = ports.flight_table(desk, {"sql": query})
    except pa.ArrowException as error:
        return None, [str(error)]
    return table, json.loads((table.schema.metadata or {}).get(b"warnings", b"[]"))


def judge(desk, way, query, log, kind):
    """Fail on an answer that is wrong in silence. Return what keeps it from being final, or None."""
    table, said = way(desk, query)
    expected, said = QUERIES[kind][1](log.trimmed | log.records), " ".join(said)
    may_lack = not log.is_whole
    if table is None:
        return None if expected is None or may_lack else f"`{query}` fails: {said}"
    rows = [tuple(x.values()) for x in table.to_pylist()]
    if _STALE.search(said):
        return f"`{query}` warns: {said}"
    assert Counter(rows) == Counter(expected or ()) or (may_lack and _LOST.search(said)), (
        f"`{query}` {way.__name__} has {len(rows)} rows such as {rows[:3]}, but the model has"
        f" {len(expected or ())} such as {(expected or [])[:3]}; its warnings: {said or 'none'}"
    )
    return None


def judge_views(desk):
    """Judge each view once. Return why some are not final yet."""
    return [
        problem
        for log in desk.model.logs.values()
        for name, kind in log.views.items()
        for way in (through_python, through_flight)
        if (problem := judge(desk, way, f"SELECT * FROM {name}", log, kind))
    ]


def check_sql(desk):
    def await_answers():
        problems = judge_views(desk) + [
            judge(desk, through_python, QUERIES[kind][0].format(log.name), log, kind)
            for log in desk.model.logs.values()
            for kind in log.views.values()
        ]
        if any(problems):
            raise TimeoutError(next(filter(None, problems)))

    desk.retry("a current answer", await_answers, TimeoutError)
    listed = json.loads(desk.call("view", "ls", "--json", "--timeout", TIMEOUT_S, codes=(0, 1)))
    names = {name for log in desk.model.logs.values() for name in log.views}
    assert {x["view"] for x in listed["views"]} == names, f"`view ls` has {listed['views']}"
    for log in desk.model.logs.values():
        check_stream(desk, log)
    check_registry(desk)


def check_stream(desk, log):
    import pyarrow as pa

    ticket = {"log": log.name, "skip_gaps": True}
    table = desk.retry("Flight", lambda: ports.flight_table(desk, ticket), pa.ArrowException)
    log.compare("query", [((x["partition"], x["offset"]), x["value"]) for x in table.to_pylist()])


def check_registry(desk):
    schemas = desk.model.schemas
    subjects = ports.registry(desk, "GET", "/subjects")
    assert subjects == ([SUBJECT] if schemas else []), f"the registry has the subjects {subjects}"
    for version, (number, schema) in enumerate(schemas, 1):
        found = ports.registry(desk, "GET", f"/subjects/{SUBJECT}/versions/{version}")
        by_id = ports.registry(desk, "GET", f"/schemas/ids/{number}")
        is_same = json.loads(found["schema"]) == json.loads(by_id["schema"]) == schema
        assert is_same, f"version {version} is {found}, and the id {number} is {by_id}"
        assert found["id"] == number, f"version {version} has the id {found['id']}, not {number}"
