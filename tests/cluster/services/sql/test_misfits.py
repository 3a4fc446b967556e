"""A value that does not fit its column widens the column, or makes its readers fail."""

import contextlib
import json

import pytest
from raftdeck import Record

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import rows, source
from cluster.services.sql.catalog import DIRECTORY, View
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_sql_view, create_view, drop_view
from tests.cluster.services.sql.orders import drain, on_nodes, orders, records_of, write_values
from tests.support.dlog import write

pytestmark = [pytest.mark.process, pytest.mark.long(3)]
IDS = [1, 2, 2**53, 2**53 + 1]


@pytest.fixture(autouse=True)
def small_sample(monkeypatch):
    for module in (rows, source):
        monkeypatch.setattr(module, "SAMPLE", 2)


@pytest.fixture
def catch_up(cluster, admin):
    """Run a new archiver, which may have problems."""

    def run():
        with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, [].append)) as work:
            drain(work)

    return run


def cells(warehouse, query):
    return warehouse.sql(query)[0].to_pylist()


@pytest.mark.parametrize("is_archived", [False, True])
def test_later_long_ids_stay_distinct(admin, work, warehouse, is_archived):
    write_values(admin, *({"id": x} for x in IDS))
    if is_archived:
        assert archive(admin, "log", segment_s=0, trim=True).columns == {"id": "int"}
        drain(work)
    assert cells(warehouse, "SELECT DISTINCT id FROM log ORDER BY id") == IDS
    assert not warehouse.warnings
    assert warehouse.frame("log").collect()["id"].to_list() == IDS
    write_values(admin, {"id": 0.5})
    with pytest.raises(QueryError, match='offset 3, "id" is too long for a float'):
        warehouse.sql("SELECT max(id) FROM log")


@pytest.mark.parametrize("is_archived", [False, True])
def test_only_a_query_that_reads_a_misfit_fails(admin, work, warehouse, is_archived):
    write_values(admin, *({"price": x, "n": 1} for x in (1, 2, "it's 4", [8])))
    if is_archived:
        archive(admin, "log", segment_s=0, trim=True)
        drain(work)
    for query in ("sum(price) FROM log", "n FROM log WHERE price IS NULL", "count(price) FROM log"):
        with pytest.raises(QueryError, match=r"^log: in .*archive add log --column price:text$"):
            warehouse.sql(f"SELECT {query}")
    with pytest.raises(QueryError, match="price:text"):
        warehouse.frame("log").select("price").collect()
    assert warehouse.frame("log").select("n").collect()["n"].sum() == 4
    assert cells(warehouse, "SELECT sum(n) FROM log") == [4]
    assert cells(warehouse, 'SELECT sum(price) FROM log WHERE "offset" < 2') == [3]
    assert not warehouse.warnings
    archive(admin, "log", {"price": "text"})
    assert cells(warehouse, "SELECT price FROM log ORDER BY 1") == ["1", "2", "[8]", "it's 4"]


def test_a_text_that_an_earlier_version_stored_as_null_is_read_again(
    admin, work, warehouse, monkeypatch
):
    write_values(admin, {"s": [1]})
    log, table = admin.log("log"), archive(admin, "log", {"s": "text"}, segment_s=0)
    with monkeypatch.context() as patch:
        patch.setattr(rows, "typed", lambda *_: (None, "is not of type text, and is read as NULL"))
        work._archiver.step(log, table)
    for _ in ("old segment", "rewritten"):
        assert cells(warehouse, "SELECT s FROM log") == ["[1]"]
        drain(work)


def test_binary_keys_and_values_stay_distinct(admin, work, warehouse):
    write(admin, [Record(x, x) for x in (b"\xfe", b"\xff", b"a")], partition=0)
    create_sql_view(admin, "v", "SELECT key, value FROM log")
    drain(work)
    wanted = {x: ["\\xfe", "\\xff", "a"] for x in ("key", "value")}
    for table in ("log", "v"):
        assert warehouse.sql(f"SELECT key, value FROM {table} ORDER BY 1").to_pydict() == wanted
    assert warehouse.frame("log").select(*wanted).collect().to_dict(as_series=False) == wanted


def test_a_view_stops_before_it_merges_ids(admin, catch_up, warehouse):
    query = "SELECT id, count(*) AS n FROM log GROUP BY id"
    write_values(admin, *({"id": x} for x in IDS))
    create_sql_view(admin, "v", query, {"id": "float"})
    catch_up()
    with pytest.raises(QueryError, match=r"the view v has stopped.*--column id:int"):
        warehouse.sql("SELECT * FROM v")
    assert not records_of(admin, "v")
    drop_view(admin, "v")
    create_sql_view(admin, "v", query, {"id": "int"})
    catch_up()
    assert cells(warehouse, "SELECT id FROM v ORDER BY id") == IDS


@pytest.mark.parametrize(
    "cell", ["sum(price)", "price", "max(kind) AS k, sum(price)", "kind, price"]
)
def test_a_view_stops_only_at_a_misfit_that_it_reads_and_so_do_its_readers(
    admin, catch_up, warehouse, cell
):
    write_values(admin, {"kind": "order", "price": 2}, {"kind": "note", "price": "n/a"})
    write(admin, [Record(b"{}", time_ms=1 << 50)])
    query = f"SELECT {cell} AS x FROM log WHERE kind LIKE 'o%' AND price > 0"
    create_sql_view(admin, "v", query, {"kind": "text", "price": "float"})
    catch_up()
    assert (cells(warehouse, "SELECT x FROM v"), warehouse.warnings) == ([2], [])
    assert cells(warehouse, f"SELECT x FROM ({query})") == [2]
    write_values(admin, {"kind": "order", "price": "n/a"})
    catch_up()
    with pytest.raises(QueryError, match=r"v has stopped.*view again with --column price:text$"):
        warehouse.sql("SELECT x FROM v")


def test_a_view_inherits_the_stop_of_a_view_that_it_reads(admin, catch_up, warehouse):
    create_view(admin, View("a", "tumble", ("log",), 1_000, aggregates=(("sum", "n"),)))
    create_view(admin, View("b", "tumble", ("a",), 1_000))
    create_sql_view(admin, "c", "SELECT count(*) FROM b")
    write_values(admin, {"n": "n/a"})
    catch_up()
    with pytest.raises(QueryError, match=r'c has stopped.*view b, and.*view a, and.*"n"'):
        warehouse.sql("SELECT * FROM c")


def test_a_view_of_an_earlier_release_goes_on_after_misfits_and_warns(admin, catch_up, warehouse):
    create_view(admin, View("w", "tumble", ("log",), 1_000, aggregates=(("sum", "n"),)))
    create_sql_view(admin, "v", "SELECT sum(n) AS sum_n FROM log", {"n": "float"})
    for name in "vw":
        key = f"/archive/{admin.endpoints.cluster_id.hex()}/views/{name}".encode()
        stored = json.loads(admin.map.get(key).item.value)
        del stored["drops_late"]
        admin.map.put(key, json.dumps(stored).encode())
    for value, time_ms in (
        (b'{"n": "n/a"}', 1),
        (b'{"n": 2}', 2),
        (b"{}", 5_000),
        (b"{}", 1 << 50),
    ):
        write(admin, [Record(value, time_ms=time_ms)], partition=0)
        catch_up()
    for name in "vw":
        assert cells(warehouse, f"SELECT sum_n FROM {name}") == [2]
        assert any('the field "n" is not' in x for x in warehouse.warnings)


def test_a_result_that_is_too_large_for_a_record_stops_its_view(admin, catch_up, warehouse):
    write_values(admin, {"n": 1})
    create_sql_view(admin, "v", "SELECT repeat(value, 600000) AS x FROM log")
    catch_up()
    with pytest.raises(QueryError, match=r"v has stopped.*too large for a record of 4 MiB"):
        warehouse.sql("SELECT count(*) FROM v")


def test_a_late_record_stops_a_view_unless_it_may_be_dropped(admin, catch_up, warehouse, said):
    create_view(admin, View("strict", "tumble", ("log",), 1_000))
    said("view create lenient --from log --window 1s --lateness 0s --drop-late")

    def counts(name, *times):
        write(admin, [Record(b"{}", time_ms=x) for x in times], partition=0)
        catch_up()
        return cells(warehouse, f"SELECT count FROM {name} ORDER BY start_ms")

    assert counts("strict", 1_000, 2_900) == [1]
    assert counts("strict", 2_000, 3_000) == [1, 2], "its window was still open"
    with pytest.raises(QueryError, match=r"0\.001 s older than offset 3 .*--drop-late"):
        counts("strict", 2_999)
    assert (counts("lenient", 4_000), warehouse.warnings) == ([1, 1, 1], [])


def test_an_archive_leaves_the_records_for_later_consumers(admin, work, said):
    write(admin, orders(0, 5))
    assert "does not trim" in said("archive add log --segment-s 0")
    drain(work)
    assert (on_nodes(admin), len(said("dlog consume log --group later").splitlines())) == (5, 5)
