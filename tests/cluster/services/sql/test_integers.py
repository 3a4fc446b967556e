"""The types of a log's columns follow all its values, wherever the records are, as those of a file do."""

import json
from functools import partial

import pytest
from raftdeck import Record, Warehouse

from cluster.client.dlog.archived import archive_prefix
from cluster.client.dlog.errors import QueryError
from cluster.services.sql import rows, source
from cluster.services.sql.catalog import Catalog, View, id_of
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view, create_view
from tests.cluster.services.sql.against_duckdb import log_differences
from tests.cluster.services.sql.orders import assert_equal, catch_up, rows_of, write_values
from tests.support.dlog import WAIT_S, write

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
MICROS = [1_790_000_000_000_001 + 2 * n for n in range(1, 8)]


@pytest.fixture
def step(cluster, admin):
    return partial(catch_up, cluster, admin)


def cells(warehouse, query):
    return warehouse.sql(query)[0].to_pylist()


@pytest.mark.parametrize("seed", range(6))
def test_generated_queries_of_a_log_equal_duckdb(seed, cluster, admin):
    assert not list(log_differences(seed, cluster, admin))


@pytest.mark.parametrize("archived", [0, 2, 4], ids=["live", "both", "archived"])
def test_a_log_has_the_types_of_a_file_also_with_a_limit(
    cluster, admin, step, *, tmp_path, monkeypatch, archived
):
    for module in (rows, source):
        monkeypatch.setattr(module, "SAMPLE", 1)
    monkeypatch.setattr("cluster.client.dlog.reader.HEADS_MAX", 1)
    records = [
        {"id": 2**53 + n, "x": x, "on": n > 2 and "yes"} for n, x in enumerate([1, 2, 3, 4.0])
    ]
    for count, record in enumerate(records, 1):
        write_values(admin, record)
        if count <= archived and count % 2 == 0:
            archive(admin, "log", segment_s=0, trim=True)
            step()
    (file := tmp_path / "log.jsonl").write_text("\n".join(map(json.dumps, records)))
    for query in ('SELECT id, x, "on" FROM {}', "SELECT 'no. ' || id AS a, x / 2 AS b FROM {}"):
        with Warehouse(cluster, timeout=WAIT_S) as warehouse:
            _, types, (first,) = rows_of(warehouse.sql(query.format("log LIMIT 1")))
            wanted = rows_of(warehouse.sql(query.format(f"'{file}'")))
            assert rows_of(warehouse.sql(query.format("log"))) == wanted
        assert types == wanted[1]
        assert first in wanted[2]


def test_a_view_adds_integers_exactly(admin, step, warehouse):
    write_values(admin, *({"micros": x} for x in MICROS))
    create_sql_view(admin, "v", "SELECT sum(micros) FROM log")
    step()
    assert cells(warehouse, "SELECT * FROM v") == [sum(MICROS)]


def test_a_first_fraction_stops_only_the_views_whose_results_it_changes(admin, step, warehouse):
    queries = {
        "sums": "SELECT sum(price) AS total, max(price) AS most, avg(price) AS mean FROM log",
        "counts": "SELECT price, count(*) AS n FROM log GROUP BY price",
        "dear": "SELECT price * 2 AS x FROM log WHERE price > 5",
    }
    write_values(admin, {"price": 9}, {"price": 5})
    for name, query in queries.items():
        create_sql_view(admin, name, query)
    create_sql_view(admin, "halves", "SELECT price / 2 FROM log")
    for price in (8, 9.5, 9):
        write_values(admin, {"price": price})
        step()
        for name, query in queries.items():
            assert_equal(warehouse, name, query)
    with pytest.raises(QueryError, match=r"halves has stopped.*--column price:float"):
        warehouse.sql("SELECT * FROM halves")


def test_numbers_after_words_stop_only_a_view_that_sorts_them(admin, step, warehouse):
    write_values(admin, {"price": "pending"})
    create_sql_view(admin, "most", "SELECT max(price) FROM log")
    create_sql_view(admin, "prices", "SELECT price FROM log")
    write_values(admin, {"price": 9}, {"price": 100})
    step()
    assert cells(warehouse, "SELECT * FROM prices") == ["pending", "9", "100"]
    assert cells(warehouse, 'SELECT max(price) FROM log WHERE "offset" > 0') == [100]
    with pytest.raises(QueryError, match="most has stopped"):
        warehouse.sql("SELECT * FROM most")


def test_an_archive_that_stored_integers_as_floats_is_migrated(admin, step, warehouse):
    write_values(admin, *({"micros": x, "ratio": 2.0, "price": 9} for x in MICROS))
    archive(
        admin, "log", dict.fromkeys(("micros", "ratio", "price"), "float"), segment_s=0, trim=True
    )
    step()
    key = archive_prefix(admin) + b"tables/%d" % id_of(admin.log("log"))
    stored = json.loads(admin.map.get(key).item.value)
    del stored["declared"], stored["keeps_integers"]
    admin.map.put(key, json.dumps(stored).encode())
    archive(admin, "log", {"price": "float"})
    for _ in ("as stored", "migrated"):
        assert cells(warehouse, "SELECT sum(micros) FROM log") == [sum(MICROS)]
        assert cells(warehouse, "SELECT max(ratio / 4 + price / 2) FROM log") == [5]
        step()
    (table,) = Catalog(admin).tables().values()
    assert table.columns == {"micros": "int", "ratio": "float", "price": "float"}


@pytest.mark.parametrize("is_archived", [False, True])
def test_a_truncated_record_drops_out_of_no_sum(admin, step, warehouse, is_archived):
    write(admin, [Record(b'{"n": 1}'), Record(b'{"n": 2'), Record(b"heartbeat")], partition=0)
    write(admin, [Record(b'{"n": 10}'), Record(b'{"n": 100}')], partition=1)
    create_sql_view(admin, "v", "SELECT sum(n) FROM log")
    create_view(admin, View("w", "tumble", ("log",), 1_000, aggregates=(("sum", "n"),)))
    if is_archived:
        archive(admin, "log", segment_s=0, trim=True)
    step()
    for table in "vw":
        with pytest.raises(QueryError, match=r"has stopped.*not a whole JSON object"):
            warehouse.sql(f"SELECT * FROM {table}")
    with pytest.raises(
        QueryError, match="partition 0 at offset 1, the value is not a whole"
    ) as error:
        warehouse.sql("SELECT sum(n) FROM log")
    remedy = str(error.value).partition("record (")[2].partition("), or")[0]
    assert cells(warehouse, f"SELECT sum(n) FROM log {remedy}") == [111]
    assert (cells(warehouse, "SELECT count(*) FROM log"), warehouse.warnings) == ([5], [])


def test_the_local_dates_of_a_log_are_not_sorted_as_text(admin, warehouse):
    write_values(admin, {"day": "9.1.2026"}, {"day": "10.2.2026"})
    with pytest.raises(QueryError, match=r"offset 0: .*to_date\(\"day\", '%d.%m.%Y'\)"):
        warehouse.sql("SELECT max(day) FROM log")
    query = "SELECT day FROM log ORDER BY to_date(day, '%d.%m.%Y')"
    assert cells(warehouse, query) == ["9.1.2026", "10.2.2026"]
