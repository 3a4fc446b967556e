"""A view equals its query and DuckDB, on seeded tables that reach the ends of each type's range.

python -m tests.cluster.services.sql.test_view_oracle 1000 30    # seeds from 1000 on, for 30 minutes
"""

import contextlib
import itertools
import json
import sys
import time
from random import Random

import pytest
from raftdeck import Record, Warehouse

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.catalog import DIRECTORY
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view, drop_view
from tests.cluster.services.sql import generated
from tests.cluster.services.sql.orders import drain
from tests.support.dlog import WAIT_S, launched, write
from tests.support.homes import fresh_home

VIEWS = 4
KINDS = {"int64": "int", "double": "float", "string": "text", "bool": "bool"}
OF_VIEWS = [
    "SELECT 100 * count(*) FILTER (WHERE flag) / count(*) AS x FROM {table}",
    "SELECT k_word, 100 * count(k_int) / count(*) AS x FROM {table} GROUP BY k_word",
    "SELECT sum(i64) AS x, sum(j64) AS y FROM {table}",
    "SELECT flag, sum(i64) - sum(j64) AS x, min(i64) AS y FROM {table} GROUP BY flag",
]
"""These can fail on a part of a table, although they work on all of it."""


def queries_of(rng, rows):
    text = rng.choice(OF_VIEWS)
    own = generated.Query(text, text.replace("/", "//"), fits_view=True, may_overflow="64" in text)
    return [own, *(generated.query_of(rng, rows, for_view=True) for _ in range(VIEWS - 1))]


def answer(warehouse, query):
    """Return a table, or the text of an error. A view that has stopped counts as its error."""
    try:
        table = warehouse.sql(query)
    except QueryError as error:
        return str(error)
    return next((x for x in warehouse.warnings if "out of date" in x), table)


def difference(warehouse, name, query, rows):
    own, direct = (
        answer(warehouse, x) for x in (f"SELECT * FROM {name}", query.text.format(table="log"))
    )
    if isinstance(own, str) != isinstance(direct, str):
        return f"the view gives {own}, but the query {direct}"
    if not isinstance(own, str) and own.schema.types != direct.schema.types:
        return f"the view has the types {own.schema.types}, but the query {direct.schema.types}"
    return generated.difference(query, rows, own) or generated.difference(query, rows, direct)


def differences(seed, cluster, admin, warehouse):
    """Write a table to the empty log `log` in two parts, with a new archiver for each."""
    rng, views, found = Random(seed), {}, []
    rows = generated.table_of(rng, generated.IN_JSON)
    columns = {x.name: KINDS[str(x.type)] for x in rows.schema}
    archive(admin, "log", columns, segment_s=rng.choice([0, 600]), trim=True)
    for number, query in enumerate(queries_of(rng, rows)):
        text = query.text.format(table="log")
        try:
            views[create_sql_view(admin, f"v{number}", text).name] = query
        except QueryError as error:
            if why := generated.difference(query, rows, str(error)):
                found.append(f"{text}: the view is {why}")
    for part in (rows[: (cut := rng.randrange(len(rows)))], rows[cut:]):
        write(admin, [Record(json.dumps(x).encode()) for x in part.to_pylist()])
        with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, [].append)) as work:
            drain(work)
    for name, query in views.items():
        if why := difference(warehouse, name, query, rows):
            found.append(f"{query.text}: {why}")
        drop_view(admin, name)
    return found


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(0, marks=pytest.mark.long(30)),
        *(pytest.param(x, marks=pytest.mark.long(3)) for x in range(1, 30)),
    ],
)
def test_a_view_equals_its_query_and_duckdb(seed, cluster, admin, warehouse):
    assert not differences(seed, cluster, admin, warehouse)


def main(first, minutes):
    deadline, failed = time.monotonic() + 60 * float(minutes), []
    with (
        fresh_home() as home,
        launched(home, nodes=1, dlog_groups=1) as (cluster, admin),
        Warehouse(cluster, threads=1, timeout=WAIT_S) as warehouse,
    ):
        (cluster.spec.data_dir / DIRECTORY).mkdir()
        for seed in itertools.count(int(first)):
            admin.create("log", 2)
            found = differences(seed, cluster, admin, warehouse)
            admin.remove("log")
            failed += [seed] if found else []
            print(f"seed {seed}:", "\n  ".join(found) or "ok", flush=True)
            if time.monotonic() >= deadline:
                break
    print(f"failed seeds: {failed or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
