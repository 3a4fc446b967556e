"""The archive, SQL, search, views and telemetry, on real processes."""

import contextlib
import copy
import dataclasses
import json
import random
import shlex
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from raftdeck import Producer, Record, Store, TransactionalProducer, Warehouse

from cluster.client.dlog.errors import QueryError
from cluster.client.store import with_prefix
from cluster.client.types import ClientError
from cluster.services.sql import archiver
from cluster.services.sql.archiver import Archiver
from cluster.services.sql.catalog import DIRECTORY, Catalog, View, id_of
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.views import create_view, state_of
from dashboard.presenter.pages.sql import sql_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import FIRST_QUERY, Size
from dashboard.presenter.view import View as Screen
from dashboard.sources.queries import Queries
from node.kv.model import Delete
from node.kv.reserved import Scope
from tests.cluster.services.sql.orders import drain, halted_archiver, numbers, on_nodes, orders
from tests.support.commands import run_raftdeck
from tests.support.dlog import WAIT_S, launched, write
from tests.support.suites import sized

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(0, marks=pytest.mark.long(30)),
        *(pytest.param(n, marks=pytest.mark.long(10)) for n in range(1, sized(4, 21))),
    ],
)
def test_sql_equals_a_scan_of_all_records_whatever_the_archiver_has_done(
    admin, work, warehouse, seed
):
    chance, sent = random.Random(seed), orders(0, 5)
    write(admin, sent)
    archive(admin, "log", segment_s=0, trim=True)
    with TransactionalProducer(admin.endpoints, "test") as producer:
        for _ in range(60 if seed else 12):
            more, roll = (
                orders(len(sent), len(sent) + chance.randrange(1, 20)),
                chance.randrange(10),
            )
            with contextlib.suppress(KeyError), producer.transaction():
                producer.send_many("log", more).result()
                if roll == 0:
                    raise KeyError
                sent += more
            if roll == 1:
                archive(
                    admin,
                    "log",
                    sort_by=chance.choice([(), ("dish",)]),
                    search=chance.random() < 0.5,
                )
            if roll == 2:
                admin.split("log", len(admin.log("log").partitions) - 1)
            for _ in range(chance.choice((0, 1, 2))):
                work.turn()
            assert numbers(warehouse) == list(range(len(sent)))
            assert numbers(warehouse, "log MATCHING '\"hot pizza\"'", "key = 'k1'") == list(
                range(15, len(sent), 21)
            )
    drain(work)
    assert not any(admin.offsets("log").values())
    frame = warehouse.frame("log").filter(polars.col("n") > 2).sort("n").collect()
    assert frame["value"].to_list() == [x.value.decode() for x in sent[3:]]


@pytest.mark.long(10)
def test_segments_merge_have_their_indexes_and_go_with_their_log(cluster, admin, work, warehouse):
    directory = cluster.spec.data_dir / DIRECTORY
    archive(admin, "log", {"n": "int"}, bloom=("n",), segment_s=0, search=True, trim=True)
    with Producer(admin.endpoints, "log") as producer:
        for n in range(8):
            producer.send_many(orders(n, n + 1), 0).result()
            drain(work)
    (path,) = directory.glob("*.parquet")
    group = pq.read_metadata(path).row_group(0).to_dict()
    columns = {x["path_in_schema"]: x for x in group["columns"]}
    assert (columns["offset"]["statistics"]["max"], group["num_rows"]) == (7, 8)
    assert [x for x in columns if columns[x]["bloom_filter_offset"]] == ["key", "n"]
    assert numbers(warehouse, "log MATCHING 'pizza -not'") == [0, 3, 6]
    path.rename(hidden := path.with_suffix(".gone"))
    with pytest.raises(QueryError, match="is missing"):
        numbers(warehouse)
    hidden.rename(path)
    admin.remove("log")
    work.turn()
    assert not [*directory.glob("log-*")]


def test_time_travel_sees_the_log_as_it_was(cluster, admin, work, warehouse):
    archive(admin, "log", segment_s=0, trim=True)
    with Producer(admin.endpoints, "log") as producer:
        producer.send_many(orders(0, 3), 0).result()
        drain(work)
        (then,) = warehouse.sql("SELECT max(appended) FROM log")[0].to_pylist()
        producer.send_many(orders(3, 6), 0).result()
    assert numbers(warehouse, f"log AS OF '{then}'") == [0, 1, 2]
    assert numbers(warehouse, "log", "n NOT IN (SELECT n FROM log AS OF OFFSET 3)") == [4, 5]


def test_a_view_reads_segments_and_tail_and_drops_what_is_late(admin, work, warehouse):
    write(admin, orders(0, 25))
    archive(admin, "log", segment_s=0, trim=True)
    drain(work)
    create_view(
        admin, View("sums", "tumble", ("log",), 1_000, aggregates=(("sum", "n"),), drops_late=True)
    )
    write(admin, orders(25, 35))
    drain(work)
    write(admin, orders(0, 1))
    drain(work)
    found = warehouse.sql("SELECT start_ms, count, sum_n FROM sums ORDER BY 1").to_pydict()
    assert found == {"start_ms": [1_000, 2_000, 3_000], "count": [10] * 3, "sum_n": [45, 145, 245]}
    assert state_of(admin, Catalog(admin).views()[0]).late == 1


@pytest.mark.long(10)
def test_the_verbs_answer_in_each_format(cluster, admin, work, tmp_path):
    def said(line, code=0, **options):
        done = run_raftdeck(*shlex.split(line), "-c", cluster.spec.name, **options)
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    write(admin, orders(0, 4))
    (prices := tmp_path / "prices.csv").write_text("dish,price\nhot pizza,8\n")
    query = f"SELECT n, price FROM log JOIN '{prices}' USING (dish) ORDER BY n"
    assert said("sql -f csv", input=f"\\d\n{query}\n;") == 'log\n"n","price"\n0,8\n3,8\n'
    said(f'sql "{query}" -o {tmp_path}/out.parquet')
    assert "the logs are: log" in said(f"sql 'SELECT * FROM nothing' -o {tmp_path}/out.parquet", 2)
    assert pq.read_table(tmp_path / "out.parquet")["n"].to_pylist() == [0, 3]
    assert said("sql 'SELECT min(time) AS t FROM log' --json") == '{"t":"1970-01-01T00:00:01Z"}\n'


@pytest.mark.long(3)
def test_the_verbs_archive_and_make_views(admin, work, said):

    write(admin, orders(0, 4))
    assert "no column price" in said("archive add log --sort-by price", 2)
    assert "n:int, dish:text" in said("archive add log --segment-s 0 --no-trim")
    said("view create pairs --from log --join log --by dish --within 1s")
    assert "--window" in said("view create v --from log --every 1s", 2)
    drain(work)
    (table,) = json.loads(said("archive ls --json"))["tables"]
    assert (table["rows"], table["waiting"], on_nodes(admin)) == (4, 0, 4)
    assert json.loads(said("view ls --json"))["views"][0]["behind"] == 0
    assert len(said("dlog consume pairs").splitlines()) == 6
    said("view rm pairs --yes")
    assert [log.name for log in admin.logs()] == ["log"]


@pytest.mark.long(100)
def test_an_archiver_that_is_killed_at_any_step_loses_and_repeats_nothing(
    cluster, admin, warehouse
):
    """A second thread queries all the time. It must see all records that were there before it began."""
    directory, written, over = cluster.spec.data_dir / DIRECTORY, [0], threading.Event()
    archive(admin, "log", {"n": "int"}, segment_s=0, search=True, trim=True)
    create_view(admin, View("counts", "tumble", ("log",), 1_000))

    def watch():
        with Warehouse(cluster, threads=1, timeout=WAIT_S) as own:
            looks = 0
            while not over.wait(0.05):
                before = written[0]
                found = numbers(own)
                assert (found[:before], len(set(found))) == (list(range(before)), len(found))
                looks += 1
        return looks

    blows = Counter[str]()
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        watcher = pool.submit(watch)
        stack.callback(over.set)
        for step in [*range(1, 61), 0]:
            write(admin, orders(written[0], written[0] + 10))
            written[0] += 10
            blows[halted_archiver(cluster, step, WAIT_S)] += 1
            assert numbers(warehouse) == list(range(written[0]))
    print(f"{watcher.result()} queries beside these kills: {dict(blows)}")
    assert len(blows.keys() - {""}) >= 14
    listed = {
        x.file for own in Catalog(admin).segments(id_of(admin.log("log"))).values() for x in own
    }
    assert {path.name for path in directory.glob("*.parquet")} == listed
    assert warehouse.sql("SELECT count FROM counts")[0].to_pylist() == [10] * 60


@pytest.mark.long(10)
def test_telemetry_tells_of_kills_while_they_happen(home):
    with launched(home, telemetry=True) as (cluster, _), Warehouse(cluster) as warehouse:

        def has(what, least):
            with contextlib.suppress(ClientError):
                return (
                    warehouse.sql(f"SELECT count(*) FROM telemetry WHERE {what}")[0][0].as_py()
                    >= least
                )
            return False

        cluster.wait_for(lambda _: has("fsync_ms > 0", 3), WAIT_S)
        for node in (1, 2, 3):
            cluster.node.kill(f"n{node}")
            cluster.wait_for(
                lambda _, n=node: has(f"node = {n} AND (state = 'killed' OR name = 'killed')", 2),
                WAIT_S,
            )
            cluster.node.start(f"n{node}")
        cluster.wait_for(lambda _: has("kind = 'span' AND name = 'sealing'", 1), WAIT_S)
        queries = Queries(cluster.spec.data_dir)
        cluster.wait_for(lambda _: queries.answer(FIRST_QUERY) is not None, WAIT_S)
        page = "\n".join(map(plain, sql_page(Screen(), Size(80, 20), queries.answer(FIRST_QUERY))))
        queries.close()
    assert all(words in page for words in ("3 rows", "fsync_ms", "█"))


@pytest.mark.long(3)
def test_a_new_log_of_the_same_name_is_not_trimmed_to_the_old_archive(cluster, admin, work):
    archive(admin, "log", segment_s=0, trim=True)
    write(admin, orders(0, 10))
    drain(work)
    archiver = Archiver(admin, cluster.spec.data_dir / DIRECTORY)
    ((log, table),) = archiver.tables()
    admin.remove("log")
    admin.create("log", 2)
    write(admin, orders(0, 15))
    with contextlib.suppress(ClientError):
        archiver.step(log, table)
    assert on_nodes(admin) == 15


@pytest.mark.parametrize("prefix", ["/archive/{}/tables/", "/archive/", "/dlog/catalog"])
@pytest.mark.long(3)
def test_a_deleted_key_deletes_no_segment(cluster, admin, work, prefix):
    directory = cluster.spec.data_dir / DIRECTORY
    archive(admin, "log", segment_s=0, trim=True)
    write(admin, orders(0, 10))
    drain(work)
    (directory / "mine.parquet").touch()
    files, prefix = {*directory.glob("*.parquet")}, prefix.format(cluster.spec.cluster_id).encode()
    items = (
        Store(admin.map, scope=Scope.INTERNAL).do(Delete(*with_prefix(prefix), previous=True)).items
    )
    assert items
    if prefix == b"/archive/":
        archive(admin, "log")
    Work(admin, directory, print).turn()
    for item in items:
        admin.map.put(item.key, item.value)
    assert {*directory.glob("*.parquet")} == files
    (directory / "mine.parquet").unlink()


@pytest.mark.long(3)
def test_an_open_transaction_holds_the_watermark(admin, work, warehouse):
    create_view(admin, View("sums", "tumble", ("log",), 60_000, aggregates=(("sum", "n"),)))
    early = [Record(b'{"n": %s}' % x, time_ms=1) for x in (b"null", b"1.5", b"1", b"-1")]
    with (
        TransactionalProducer(admin.endpoints, "slow") as slow,
        Producer(admin.endpoints, "log") as fast,
    ):
        with slow.transaction():
            slow.send_many("log", early, 0).result()
            fast.send_many([Record(b"{}", time_ms=70_000)], 1).result()
            drain(work)
        drain(work)
    assert warehouse.sql("SELECT count, sum_n FROM sums").to_pylist() == [
        {"count": 4, "sum_n": 1.5}
    ]


def test_a_query_learns_of_new_fields_and_fractions(admin, warehouse):
    write(admin, [Record(b'{"p": 8}', b"")])
    warehouse.sql("SELECT p FROM log")
    write(admin, [Record(b'{"p": 8.5, "q": "new"}', b"")])
    assert warehouse.sql("SELECT sum(p) AS p, max(q) AS q FROM log").to_pylist() == [
        {"p": 16.5, "q": "new"}
    ]


ODD = [
    Record(x, b"", 1)
    for x in (
        b'{"price": null}',
        '{"price": 100, "dish": "one\\ntwo"}'.encode("utf-8-sig"),
        '{"price": 20, "dish": "two"}'.encode("utf-16"),
        b'{"price": 3, "ratio": NaN}',
    )
]


@pytest.mark.long(3)
def test_odd_records_count_in_the_tail_in_segments_and_in_views(admin, work, warehouse):
    write(admin, ODD)
    for _ in ("tail", "segments"):
        assert warehouse.sql("SELECT sum(price) FROM log")[0].to_pylist() == [123]
        assert warehouse.sql("SELECT sum(price) FROM log MATCHING 'two'")[0].to_pylist() == [120]
        archive(admin, "log", segment_s=0, search=True, trim=True)
        drain(work)
    create_view(admin, View("sums", "tumble", ("log",), 1_000, aggregates=(("sum", "price"),)))
    write(admin, [Record(b"{}", time_ms=5_000)])
    drain(work)
    assert warehouse.sql("SELECT sum_price FROM sums")[0].to_pylist() == [123]
    assert not warehouse.warnings


@pytest.mark.long(3)
@pytest.mark.parametrize("number", [b'"n/a"', b"NaN", 400 * b"9", b"1e308"], ids=lambda x: x[:5])
def test_an_unusable_number_stops_a_view_of_windows(cluster, admin, warehouse, number):
    create_view(admin, View("sums", "tumble", ("log",), 1_000, aggregates=(("sum", "n"),)))
    write(admin, [Record(b'{"n": %s}' % number, time_ms=1), Record(b"{}", time_ms=5_000)])
    with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, [].append)) as work:
        drain(work)
    with pytest.raises(QueryError, match=r'has stopped.*"n" is .*--sql'):
        warehouse.sql("SELECT * FROM sums")
    assert not admin.offsets("sums")[0]


@pytest.mark.long(1)
def test_a_segment_of_an_earlier_version_is_read_again(
    cluster, admin, work, warehouse, monkeypatch
):
    def as_before(rows, table, place):
        nulls = pa.nulls(len(rows), pa.float64())
        rows = rows.set_column(rows.column_names.index("price"), "price", nulls)
        return rows.drop_columns("_unread"), table, place

    write(admin, ODD)
    log, table = admin.log("log"), archive(admin, "log", segment_s=0, trim=True)
    directory, real = cluster.spec.data_dir / DIRECTORY, archiver.write_segment
    with monkeypatch.context() as patch:
        patch.setattr(archiver, "write_segment", lambda to, *rest: real(to, *as_before(*rest)))
        Archiver(admin, directory).step(log, table)
    old = {x: x.read_bytes() for x in directory.glob(f"log-{id_of(log)}-*.parquet")}
    assert warehouse.sql("SELECT sum(price) FROM log")[0].to_pylist() == [123]
    assert old == {x: x.read_bytes() for x in old} != {}
    drain(work)
    assert not any(x.exists() for x in old)
    for name in ("log", log):
        assert warehouse.frame(name).select("price").sum().collect().item() == 123
    archive(admin, "log", {"price": "text"})
    assert {*warehouse.sql("SELECT price FROM log")[0].to_pylist()} == {None, "100", "20", "3"}


@pytest.mark.long(3)
def test_any_name_of_a_field_has_a_column(admin, work, warehouse):
    names = ["first-name", "unit price", "A.b", '"', "_id", "key", "value.key", "_value", "", ".x"]
    write(admin, [Record(json.dumps({x: n for n, x in enumerate(names)}).encode())])
    for _ in ("tail", "segments"):
        assert [*warehouse.sql("SELECT * FROM log").to_pylist()[0].values()][6:] == [*range(10)]
        assert warehouse.sql('SELECT "value.key" + "unit price" FROM log')[0].to_pylist() == [6]
        archive(admin, "log", segment_s=0, trim=True)
        drain(work)


@pytest.mark.long(3)
def test_a_damaged_segment_gives_an_error_and_no_wrong_number(cluster, admin, work, warehouse):
    archive(admin, "log", segment_s=0, trim=True)
    write(admin, orders(0, 10))
    drain(work)
    path = next(
        (cluster.spec.data_dir / DIRECTORY).glob(f"log-{id_of(admin.log('log'))}-*.parquet")
    )
    content = bytearray(path.read_bytes())
    content[50] ^= 1
    path.write_bytes(content)
    with pytest.raises(QueryError, match="is damaged"):
        numbers(warehouse)


def test_search_finds_long_words_and_what_json_has_escaped(admin, warehouse):
    write(admin, [Record(json.dumps({"n": 1, "text": f"one\nerror café {64 * 'a'}"}).encode())])
    found = [
        numbers(warehouse, f"log MATCHING '{x}'")
        for x in ("error café", 64 * "a", f"one {64 * 'b'}")
    ]
    assert found == [[1], [1], []]


@pytest.mark.long(30)
def test_a_recovered_cluster_does_not_take_the_old_archive_for_its_own(admin):
    archive(admin, "log")
    other = copy.copy(admin)
    other.endpoints = dataclasses.replace(admin.endpoints, cluster_id=bytes(16))
    assert id_of(admin.log("log")) in Catalog(admin).tables().keys() - Catalog(other).tables()
