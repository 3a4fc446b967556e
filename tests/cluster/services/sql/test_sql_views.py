"""A view of a query has the rows that the query gives over the log."""

import contextlib
import fcntl
import json
import random
from functools import partial
from itertools import count

import msgspec
import pyarrow as pa
import pytest
from raftdeck import Consumer, Record, TransactionalProducer, Warehouse

from cluster.client.dlog.errors import LogError, QueryError
from cluster.services.sql import freshness, views
from cluster.services.sql.catalog import DIRECTORY, Catalog, View
from cluster.services.sql.incremental import Incremental, source_of
from cluster.services.sql.main import Work
from cluster.services.sql.tables import archive
from cluster.services.sql.view_rows import json_rows, packed, typed_rows, unpacked
from cluster.services.sql.views import create_sql_view, create_view, drop_view, state_of
from dashboard.cli.main import main
from tests.cluster.services.sql.orders import (
    assert_equal,
    drain,
    halted_archiver,
    orders,
    records_of,
    rows_of,
    warned,
    write_values,
)
from tests.support.dlog import WAIT_S, launched, write

COLUMNS = {"n": "float", "dish": "text", "hot": "bool", "id": "int"}
TOTALS = "SELECT dish, count(*) AS orders, sum(n) AS total FROM log GROUP BY dish"
# No result may depend on the order of the records: numbers are multiples of 1/4, and max gets no NaN.
FIELDS = {
    "n": [0, 1, 2, -3, 7, 0.25, -1.5, 100, None],
    "dish": ["soup", "Soup", "pizza", "", "crêpe", None, 5, False, {"a": 1}],
    "hot": [True, False, None],
    "id": [1, 2, (1 << 53) + 1, 2.0, None],
}
MISFITS = {"n": ["n/a", True, [1]], "hot": [1, "yes"], "id": [0.5, "x"]}
KEYS = [
    "dish", "hot", "key", "id", "n", "partition", "upper(dish)", "n > 1", "CAST(n AS INT) % 3",
    "coalesce(dish, 'none')", "date_trunc('second', time)", "CASE WHEN hot THEN dish END",
]  # fmt: skip
AGGREGATES = [
    "count(*)", "count(n)", "sum(n)", "sum(id)", "avg(n)", "avg(length(dish))", "min(dish)", "max(n)",
    "max(time)", "min(offset)", "bool_and(hot)", "bool_or(n > 1)", "sum(n * 2 + 1) - min(n)",
    "count(*) FILTER (WHERE hot)", "sum(n) FILTER (WHERE dish = 'soup')", "sum(n) / count(*)",
    "sum(CAST(-n AS DECIMAL(10, 2)))", "round(avg(n), 1)", "max(appended - time)",
    "max(n / 0) FILTER (WHERE n <> 0)",
]  # fmt: skip
WHERES = ["n > 0", "dish IS NULL OR hot", "dish LIKE '%p%'", "n IN (1, 2, 7)", "NOT hot", "1 = 0"]
HAVINGS = ["count(*) % 2 = 1", "sum(n) > 3", "count(*) < 4", "min(dish) IS NOT NULL"]
CELLS = [*KEYS, "time", "value", "n / 0", "CAST(time AS DATE)", "CAST(n AS DECIMAL(9, 2))", "NULL"]


def random_query(rng):
    source = rng.choice(["log", "log AS l"])
    source += f" WHERE {rng.choice(WHERES)}" if rng.random() < 0.5 else ""
    if rng.random() < 0.2:
        cells = ", ".join(f"{x} AS c{n}" for n, x in enumerate(rng.sample(CELLS, 5)))
        return f"SELECT {cells} FROM {source}"
    keys = rng.sample(KEYS, rng.randrange(3))
    cells = [*keys[rng.randrange(2) :], *rng.sample(AGGREGATES, rng.randint(1, 5))]
    named = [rng.choice([x, f"{x} AS c{n}"]) for n, x in enumerate(cells)]
    query = f"SELECT {', '.join(named)} FROM {source}"
    query += f" GROUP BY {', '.join(keys)}" if keys else ""
    return query + (f" HAVING {rng.choice(HAVINGS)}" if rng.random() < 0.5 else "")


def random_records(rng, misfits=0):
    records = []
    for _ in range(rng.randint(1, 25)):
        fields = {x: rng.choice(own) for x, own in FIELDS.items() if rng.random() < 0.85}
        if misfits and rng.random() < misfits:
            name = rng.choice(list(MISFITS))
            fields[name] = rng.choice(MISFITS[name])
        value = rng.choices([json.dumps(fields).encode(), None, b"text", b"\xff"], [20, 1, 1, 1])[0]
        key = rng.choice([None, b"a", b"b", b"c", b"\xff"])
        records.append(Record(value, key, rng.randint(1, 3_000)))
    return records


def is_refused(run):
    try:
        run()
    except QueryError as error:
        if "change the column's type" not in str(error):
            raise
        return True
    return False


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(0, marks=pytest.mark.long(30)),
        *(pytest.param(x, marks=pytest.mark.long(10)) for x in range(1, 12)),
    ],
)
def test_a_view_equals_its_query_over_a_log_with_aborts_splits_and_segments(
    seed, cluster, admin, warehouse, monkeypatch
):
    rng, queries = random.Random(seed), {}
    monkeypatch.setattr(views, "STEP_ROWS", rng.choice([25, 50_000]))
    events = ["abort", "split", "archive", "commit"]
    rng.shuffle(events)
    misfits, told = 0.03 if seed % 3 == 0 else 0, []
    write(admin, random_records(rng, misfits))
    for number, event in enumerate(events):
        queries[f"v{number}"] = query = random_query(rng)
        create_sql_view(admin, f"v{number}", query, COLUMNS)
        if event == "split":
            admin.split("log", rng.randrange(2))
        elif event == "archive":
            archive(admin, "log", COLUMNS, segment_s=0, trim=True)
        else:
            producer = TransactionalProducer(admin.endpoints, "test", timeout=WAIT_S)
            with producer, contextlib.suppress(InterruptedError), producer.transaction():
                producer.send_many("log", random_records(rng, misfits)).result()
                if event == "abort":
                    raise InterruptedError
        write(admin, random_records(rng, misfits))
        with contextlib.closing(
            Work(admin, cluster.spec.data_dir / DIRECTORY, told.append)
        ) as work:
            drain(work)
    assert misfits or not told
    for name, query in queries.items():
        if misfits and is_refused(partial(warehouse.sql, query)):
            assert is_refused(partial(warehouse.sql, f"SELECT * FROM {name}")), query
            continue
        assert_equal(warehouse, name, query)
        latest = dict(records_of(admin, name))
        if admin.log(name).compact and latest:
            assert sum(x is not None for x in latest.values()) == len(warehouse.sql(query)), query


@pytest.mark.long(10)
def test_random_queries_give_the_same_rows_in_steps_as_at_once(admin, warehouse):
    rng = random.Random(0)
    archive(admin, "log", COLUMNS)
    for _ in range(6):
        write(admin, random_records(rng))
    rows = warehouse.sql("SELECT * FROM log")
    for _ in range(60):
        query = random_query(rng)
        plan, cut = Incremental(query, "log", COLUMNS), rng.randrange(len(rows))
        if plan.is_grouped:
            groups = plan.merged(plan.merged(plan.merged(None), rows[:cut]), rows[cut:])
            found = plan.results(unpacked(packed(groups)))[0]
        else:
            values = pa.array(json_rows(plan.selected(rows)), pa.binary())
            found = typed_rows("view", values, plan.schema)
        assert rows_of(found) == rows_of(warehouse.sql(query)), query


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("SELECT n FROM log ORDER BY n", "ORDER BY"),
        ("SELECT n FROM log LIMIT 1", "LIMIT"),
        ("SELECT DISTINCT n FROM log", "DISTINCT"),
        ("SELECT DISTINCT ON (n) dish FROM log", "DISTINCT ON"),
        ("SELECT count(DISTINCT n) FROM log", "count(DISTINCT"),
        ("SELECT median(n) FROM log", "median()"),
        ("SELECT dish FROM log GROUP BY dish HAVING stddev(n) > 1", "stddev()"),
        ("SELECT avg(n) FILTER (WHERE hot) FROM log", "avg() with FILTER"),
        ("SELECT avg(CAST(n AS DECIMAL)) FROM log", "avg() of the type decimal"),
        ("SELECT sum(n) OVER () FROM log", "OVER"),
        ("SELECT count(*) FROM log GROUP BY ROLLUP (n)", "ROLLUP"),
        ("SELECT a.n FROM log a JOIN log b USING (n)", "JOIN"),
        ("SELECT a.n FROM log a, log b", "JOIN"),
        ("SELECT n FROM log UNION ALL SELECT n FROM log", "UNION"),
        ("SELECT n FROM log WHERE n > (SELECT avg(n) FROM log)", "subquery"),
        ("WITH a AS (SELECT n FROM log) SELECT n FROM a", "WITH"),
        ("SELECT n FROM log WHERE time > NOW ()", "now()"),
        ("SELECT n FROM log WHERE time > current_date", "current_date"),
        ("SELECT random() FROM log", "random()"),
        ("SELECT unnest([n, n]) FROM log", "UNNEST"),
        ("SELECT [n] AS ns FROM log", "the column ns of the type list"),
        ("SELECT n FROM log AS OF OFFSET 3", "AS OF"),
        ("SELECT n FROM 's3://bucket/a.parquet'", "a file"),
        ("SELECT n FROM other", "no log 'other'"),
        ("SELECT 1", "reads no log"),
        ("DROP TABLE log", "begin with SELECT"),
        ("SELECT 'n FROM log", "quote"),
    ],
)
def test_what_cannot_be_kept_up_to_date_is_refused_by_name(query, named):
    with pytest.raises(QueryError) as refusal:
        Incremental(query, source_of(query, ["log"]), COLUMNS)
    assert named in str(refusal.value)


def test_words_in_strings_and_other_uses_of_from_are_no_reason_to_refuse():
    query = """SELECT extract(hour FROM time), n IS DISTINCT FROM 1, 'now() JOIN select' FROM "A-b" -- with"""
    assert not Incremental(query, source_of(query, ["A-b", "time"]), COLUMNS).is_grouped


@pytest.mark.long(3)
def test_the_log_of_a_view_has_each_change_and_a_tombstone_for_a_group_that_leaves(
    admin, work, warehouse, said
):

    query = f"{TOTALS} HAVING count(*) < 3"
    assert "--column NAME:TYPE" in said(f"view create v --sql '{query}'", 2)
    assert "combined with --by" in said(f"view create v --sql '{query}' --by n", 2)
    said(f"view create v --sql '{query}' --column dish:text --column n:int")
    assert len(warehouse.sql("SELECT total FROM v")) == 0
    newest = []
    for dishes in (["soup", "pizza"], ["soup"], ["soup"]):
        write_values(admin, *({"dish": x, "n": 2} for x in dishes))
        drain(work)
        newest.append(dict(records_of(admin, "v"))[b'["soup"]'])  # compaction takes older ones
    assert newest == [
        {"dish": "soup", "orders": 1, "total": 2},
        {"dish": "soup", "orders": 2, "total": 4},
        None,
    ]
    assert warehouse.frame("v").collect().rows() == [("pizza", 1, 2)]
    (listed,) = json.loads(said("view ls --json"))["views"]
    assert (listed["sql"], listed["behind"]) == (query, 0)
    assert "cannot read the SQL view v" in said("view create w --sql 'SELECT value FROM v'", 2)
    with pytest.raises(QueryError, match="only its current groups"):
        warehouse.sql("SELECT * FROM v AS OF OFFSET 1")


@pytest.mark.long(3)
def test_a_declared_field_keeps_its_type_in_the_log_while_a_view_reads_it(admin, work, warehouse):
    query = "SELECT code, count(*) FROM log GROUP BY code"
    write_values(admin, {"code": "a"})
    create_sql_view(admin, "v", query, {"code": "text"})
    write_values(admin, {"code": 1}, {"code": 2})
    drain(work)
    assert_equal(warehouse, "v", query)
    warehouse.sql("SELECT * FROM v")
    assert not warehouse.warnings
    with pytest.raises(LogError, match="a view reads code as text"):
        archive(admin, "log", {"code": "float"})
    assert archive(admin, "log").columns == {"code": "text"}
    drop_view(admin, "v")
    assert archive(admin, "log", {"code": "float"}).columns == {"code": "float"}


@pytest.mark.long(3)
def test_a_query_that_fails_on_a_record_stops_its_view_and_its_readers(cluster, admin, warehouse):
    write_values(admin, {"code": "1"})
    create_sql_view(admin, "v", "SELECT sum(CAST(code AS INT)) AS total FROM log")
    told = []
    with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, told.append)) as work:
        drain(work)
        write_values(admin, {"code": "2"}, {"code": "many"})
        drain(work)
    with pytest.raises(QueryError, match=r"(?s)the view v has stopped.*'many'"):
        warehouse.sql("SELECT total FROM v")
    assert warehouse.sql("SELECT count(*) AS v FROM log").to_pylist() == [{"v": 3}]
    assert "'many'" in told[0]


@pytest.mark.long(3)
def test_a_query_warns_of_a_view_that_is_behind_or_whose_log_was_removed(
    cluster, admin, work, warehouse, *, monkeypatch, capfd
):
    monkeypatch.setattr(freshness, "CATCH_UP_S", 0)

    def warnings():
        warehouse.sql("SELECT * FROM v")
        return warehouse.warnings

    write_values(admin, {"n": 1})
    create_sql_view(admin, "v", "SELECT sum(n) FROM log")
    (warning,) = warnings()
    assert warning.startswith("v: it is out of date, because no archiver runs")
    with (cluster.spec.data_dir / DIRECTORY / ".lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # as an archiver does
        assert "has not caught up yet; see: raftdeck view ls" in warnings()[0]
        main(["view", "ls", "-c", cluster.spec.name])
        listed = capfd.readouterr().err
        assert "has not caught up yet" in listed
        assert "view ls" not in listed
    assert warnings() == [warning]
    drain(work)
    assert warnings() == []
    for change in (admin.remove, admin.create):
        change("log")
        assert warehouse.sql("SELECT * FROM v")[0].to_pylist() == [1]
        (warning,) = warehouse.warnings
        assert "out of date, because its log log was removed" in warning


@pytest.mark.long(3)
@pytest.mark.parametrize(
    "view",
    [View("v", "tumble", ("log",), 10), View("v", "join", ("other", "log"), 10, keys=("dish",))],
    ids=lambda view: view.kind,
)
def test_windows_joins_and_views_of_them_warn_when_they_are_out_of_date(
    view, admin, work, warehouse
):
    warnings = partial(warned, warehouse)

    admin.create("other")
    create_view(admin, view)
    create_sql_view(admin, "total", "SELECT count(*) FROM v")
    assert not warnings("v")
    write(admin, orders(0, 1))
    assert warnings("v").startswith("v: it is out of date, because no archiver runs")
    assert warnings("total").startswith("total: it reads the view v: it is out of date, because no")
    warehouse.frame("v")
    assert "no archiver runs" in warehouse.warnings[0]
    drain(work)
    assert not warnings("v") + warnings("total")
    admin.remove("log")
    assert "its log log was removed" in warnings("v")
    assert "the view v: it is out of date, because its log log was removed" in warnings("total")


@pytest.mark.long(30)
def test_a_reader_whose_state_is_trimmed_meanwhile_reads_the_next_one(admin, work, monkeypatch):
    write(admin, orders(0, 3))
    view = create_sql_view(admin, "v", TOTALS)
    drain(work)
    poll = Consumer.poll

    def overtaken(consumer, *arguments):
        monkeypatch.undo()
        write(admin, orders(3, 5))
        drain(work)
        return poll(consumer, *arguments)

    monkeypatch.setattr(Consumer, "poll", overtaken)
    assert sum(state_of(admin, view).offsets[0].values()) == 5


def test_a_view_that_an_earlier_release_stored_has_no_query():
    stored = b'{"format":2,"name":"v","kind":"tumble","logs":["log"],"size_ms":5,"ids":[1,2,3]}'
    assert msgspec.json.decode(stored, type=View) == View("v", "tumble", ("log",), 5, ids=(1, 2, 3))


def test_groups_that_an_earlier_release_stored_go_on_and_do_not_wrap_around():
    plan = Incremental("SELECT sum(id), sum(appended - time) FROM log", "log", COLUMNS)
    sums = {"partial_0": pa.array([1 << 62]), "partial_1": pa.array([7], pa.duration("ms"))}
    groups = unpacked(packed(pa.table(sums)))
    for each in (groups, plan.merged(groups)):
        assert [x.cast(pa.int64()).to_pylist() for x in plan.results(each)[0]] == [[1 << 62], [7]]
    nothing = {x.name: pa.nulls(1, x.type) for x in plan.no_rows.schema}
    groups = plan.merged(groups, pa.table(nothing | {"id": pa.array([1 << 62])}))
    with pytest.raises(QueryError, match="integer overflow"):
        plan.results(groups)


def test_a_case_whose_first_branch_is_an_integer_keeps_the_fractions_of_the_others():
    case = "CASE WHEN hot THEN 0 ELSE n END"
    plan = Incremental(f"SELECT {case} AS k, sum({case}) AS x FROM log GROUP BY 1", "log", COLUMNS)
    rows = pa.table({x.name: pa.nulls(1, x.type) for x in plan.no_rows.schema} | {"n": [0.25]})
    groups = plan.merged(plan.merged(plan.merged(None), rows), rows)
    assert plan.results(groups)[0].to_pylist() == [{"k": 0.25, "x": 0.5}]


def assert_exactly_once(admin, warehouse, records):
    assert_equal(warehouse, "totals", TOTALS)
    assert sorted(row["n"] for _, row in records_of(admin, "copies")) == list(range(records))
    changes = [(key, row["orders"]) for key, row in records_of(admin, "totals")]
    assert len(set(changes)) == len(changes)
    assert sum(dict(changes).values()) == records


def create_both(admin):
    create_sql_view(admin, "totals", TOTALS, COLUMNS)
    create_sql_view(admin, "copies", "SELECT n FROM log", COLUMNS)


@pytest.mark.long(30)
def test_each_record_counts_once_if_the_archiver_is_killed_at_any_step(cluster, admin, warehouse):
    create_both(admin)
    for step in count(1):
        write(admin, orders(3 * step - 3, 3 * step))
        if not halted_archiver(cluster, step):
            break
    assert step > 12
    assert_exactly_once(admin, warehouse, 3 * step)


@pytest.mark.long(10)
def test_each_record_counts_once_while_nodes_are_killed(home):
    with (
        launched(home, archive=True) as (cluster, admin),
        Warehouse(cluster, timeout=WAIT_S) as own,
    ):
        admin.create("log", 3)
        create_both(admin)
        for turn, victims in enumerate([[1], [2], [3], [1, 2, 3]]):
            write(admin, orders(300 * turn, 300 * turn + 300))
            for node in victims:
                cluster.node.kill(f"n{node}")
            for node in victims:
                cluster.node.start(f"n{node}")
            cluster.wait_ready(WAIT_S)

        def have_read_all(_):
            states = [state_of(admin, view) for view in Catalog(admin).views()]
            return all(sum(x.offsets[0].values()) >= 1_200 for x in states)

        cluster.wait_for(have_read_all, 4 * WAIT_S)
        assert_exactly_once(admin, own, 1_200)


@pytest.mark.parametrize(
    "kind",
    [
        *(pa.timestamp(x) for x in ("s", "ms", "ns")),
        pa.timestamp("us", "Europe/Berlin"),
        pa.date32(),
    ],
    ids=str,
)
def test_times_at_the_ends_of_their_range_survive_the_log_of_a_view(kind):
    most = (1 << kind.bit_width - 1) - 1
    numbers = [0, None, most, -most - 1, most >> 8, -most >> 8, 1]
    rows = pa.table({"at": pa.array(numbers, f"int{kind.bit_width}").cast(kind)})
    assert typed_rows("v", pa.array(records := json_rows(rows)), rows.schema).equals(rows)
    assert records[0].startswith(b'{"at":"1970-01-01')
