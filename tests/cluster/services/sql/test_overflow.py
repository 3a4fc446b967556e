"""Arithmetic gives the exact result or an error, with the names and types that the engine gives it."""

import threading
from datetime import date, timedelta
from decimal import Decimal

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.incremental import Incremental
from cluster.services.sql.warehouse import Warehouse

MAX, MIN = 2**63 - 1, -(2**63)
ROWS = {
    "id": [1, 2],
    "big": [MAX, MAX - 1],
    "low": [MIN, MIN],
    "limit": [MAX, 0],
    "by": [MAX, 1],
    "i8": pa.array([127, -128], pa.int8()),
    "u64": pa.array([2**64 - 1, 1], pa.uint64()),
    "f": [0.25, 1.5],
    "huge": pa.array([Decimal(10**38 - 1)] * 2, pa.decimal128(38, 0)),
    "narrow": pa.array([Decimal(10**9 - 1)] * 2, pa.decimal32(9, 0)),
    "span": pa.array([MAX, MAX], pa.duration("ns")),
    "price": [Decimal("8.50"), Decimal("9.00")],
    "code": ["9", "10"],
    "odd": [1.0, float("nan")],
    "day": [date(2026, 1, 1), date(2026, 1, 3)],
}


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    pq.write_table(pa.table(ROWS), path := tmp_path_factory.mktemp("ends") / "t.parquet")
    return path


def answer(path, query):
    with Warehouse(threads=1) as warehouse:
        return warehouse.sql(query.replace("@", f"'{path}'")), warehouse.warnings


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "expression",
    [
        "big + 1", "low - 1", "big * 2", "-low", "-i8", "i8 * i8", "u64 + u64", "u64 - u64 - u64",
        "9223372036854775807 + 1", "limit + 1", "big::BIGINT+1", "abs(low)", "low / -1",
        "sum(big)", "sum(u64)", "sum(DISTINCT big)", "sum(big) FILTER (WHERE id > 0)",
        "sum(big ORDER BY id)", "sum(big) OVER (ORDER BY id ROWS 1 PRECEDING)", "sum(huge)",
        "sum(span)", "day + big", "(day - DATE '2000-01-01') * big", "[big][1] + 1",
        "(SELECT max(big) FROM @) + 1", "CASE WHEN id > 0 THEN big END + 1", "big" + " + id" * 60,
        "by + 1", "by * 2", "sum(0 + by)", "sum(by ORDER BY by)", "rank() OVER (ORDER BY by + 1)",
        f"(SELECT max(column1) FROM (VALUES {'(1), ' * 6}(abs({MAX}) + 1)))",
        "(SELECT count(*) FROM @ WHERE id = 1 AND abs(big + 1) > 0)", f"id IN ({'0, ' * 200}abs(big + 1))",
        "coalesce(coalesce(coalesce(big + 1, 0) + 1, 0) + 1, 0)",
    ],
)  # fmt: skip
def test_a_result_beyond_its_type_is_an_error(path, expression):
    with pytest.raises(QueryError, match=r"(?i)overflow|too large"):
        answer(path, f"SELECT {expression} FROM @")


@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT big - 1 + 1 FROM @", [MAX, MAX - 1]),
        ("SELECT sum(CAST(big AS DECIMAL(38, 0))) FROM @", [2 * MAX - 1]),
        ("SELECT sum(x) FROM (SELECT big x FROM @ UNION ALL SELECT low FROM @)", [-3]),
        ("SELECT id FROM @ WHERE CAST(price AS INT) = 8 AND price::DECIMAL(3, 0) = 9", [1]),
        ("SELECT id FROM @ WHERE TRY_CAST(big AS INT) > 0", []),
        ("SELECT max(x) FROM (SELECT CAST(code AS INT) x FROM @)", [10]),
        ("SELECT max(x) FROM (SELECT CAST(code AS INT) x FROM @), range(1)", [10]),
        ("SELECT count(*) FROM @ a JOIN @ b USING (id) WHERE a.code BETWEEN 2 AND 10", [2]),
        (
            "SELECT rank() OVER (ORDER BY id) - rank() OVER (ORDER BY big) FROM @ ORDER BY id",
            [-1, 1],
        ),
        (
            "SELECT count(*) FROM (SELECT row_number() OVER (PARTITION BY id) a, ROW_NUMBER () OVER () b FROM @) GROUP BY a - b",
            [1, 1],
        ),
        ("SELECT sum(DISTINCT id) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) FROM @", [1, 3]),
        ("SELECT f * 2 f FROM (SELECT f * 2 f FROM (SELECT f * 2 f FROM @) WHERE f > 1)", [12]),
        ("SELECT a b, b a FROM (SELECT a b, b a FROM (SELECT id a, big b FROM @))", [MAX, MAX - 1]),
        ("SELECT id FROM @ WHERE by < 9 AND by * 2 > 0", [2]),
        ("SELECT id FROM @ WHERE by > 9 OR id > 0 AND by * 2 > 0", [1, 2]),
        ("SELECT id FROM @ WHERE by < 9 AND abs(by * 2) > 0", [2]),
        ("SELECT id FROM @ WHERE (by * 2) > 2.5", [1]),
        ("SELECT y FROM (SELECT by * 2 y FROM @ WHERE id > 1) WHERE y > 0", [2]),
        ("SELECT by FROM @ WHERE id > 1 GROUP BY by HAVING by * 2 > 0", [1]),
        ("SELECT id FROM @ JOIN range(2, 3) ON id = value AND by * 2 > 0", [2]),
        ("SELECT CASE WHEN by < 9 THEN by * 2 END FROM @", [None, 2]),
        ("SELECT count(DISTINCT code) FROM @ GROUP BY low HAVING sum(id) > 2", [2]),
        ("SELECT stddev_pop(DISTINCT f), sum(id) FROM @", [0.625]),
        ("SELECT isnan(max(odd)) FROM @", [True]),
        ("SELECT sum(narrow) FROM @, range(3)", [6 * (10**9 - 1)]),
        ("SELECT avg(span) = max(span) FROM @", [True]),
        ("SELECT sum(CASE WHEN id = 1 THEN 0 ELSE f END) FROM @", [1.5]),
        ("SELECT CASE WHEN id = 1 THEN 0 ELSE f END FROM @", [0, 1.5]),
        ("SELECT x + 1 FROM (SELECT 1 x UNION ALL SELECT 2.5) ORDER BY 1", [2, 3.5]),
        ("SELECT sum(day::TIMESTAMP - TIMESTAMP '2026-01-01') FROM @", [timedelta(2)]),
    ],
)
def test_a_result_within_its_type_is_exact(path, query, values):
    table, warnings = answer(path, query)
    assert (table[0].to_pylist(), warnings) == (values, [])


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT id+1, -id*2, id - -1 x, 2*(id+f), .5*id, 1e+1-id, id%2+id/2 FROM @",
        "SELECT (t.id + 1) * 2 k, sum(i8) FROM @ t GROUP BY id + 1 HAVING sum(i8) * 2 < 999 ORDER BY 1",
        "SELECT DISTINCT id + 1 k FROM @ ORDER BY k LIMIT 1 + 1",
        "SELECT f * 2 AS id FROM @ WHERE id + 1 > 0 ORDER BY id + 1",
        'SELECT "sum(t.id)" > 0 FROM (SELECT sum(id) AS "sum(t.id)" FROM @ t)',
        "SELECT t.*, count(*) OVER w * 2 FROM (SELECT id FROM @) t WINDOW w AS (ORDER BY id + 1)",
        "SELECT day + 1, day + INTERVAL '1' DAY - day a, extract(year FROM day) - 1 b FROM @",
        "SELECT id::DOUBLE PRECISION * id, 'a' || (id * 2) a, id & 1 + 2 b FROM (SELECT 1 id) WHERE false",
        "SELECT id FROM @ a WHERE EXISTS (SELECT 1 FROM @ b WHERE b.id = a.id + 1)",
        "WITH RECURSIVE r AS (SELECT 1 n UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT sum(n) FROM r",
        "SELECT value * 2 FROM range(1, (1 + 1) * 2)",
        "SELECT unnest([1, 2]) + 1, {'a': id}['a'] * 2 FROM @",
        "SELECT avg(CAST(id AS DECIMAL(38, 2))), sum(CAST(f AS DECIMAL(30, 2))) FROM @",
    ],
)  # fmt: skip
def test_the_check_changes_no_name_type_or_value(path, query):
    context = datafusion.SessionContext(datafusion.SessionConfig().with_target_partitions(1))
    context.register_parquet(f'"{path}"', path)
    wanted = context.sql(query.replace("@", f"'{path}'")).to_arrow_table()
    table, warnings = answer(path, query)
    assert (table.to_pydict(), table.schema.types, warnings) == (
        wanted.to_pydict(),
        wanted.schema.types,
        [],
    )


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("template", "start"),
    [("({}) + 1", "id"), ("SELECT id + 1 id FROM ({})", "SELECT id FROM @")],
    ids=["brackets", "subqueries"],
)
def test_nested_arithmetic_ends(path, template, start):
    """If the work doubled with each level, this would take hours."""
    text = nested(template, 22, start)
    table, warnings = answer(path, text if "@" in text else f"SELECT {text} FROM @")
    assert (table[0].to_pylist(), warnings) == ([23, 24], [])


def nested(template, count, text="id"):
    for _ in range(count):
        text = template.format(text)
    return text


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT {nested('coalesce({} + 1, 0)', 7)} FROM @",
        f"SELECT id{' + 1' * 200} FROM @",
        nested("SELECT coalesce(id + 1, 0) id FROM ({}) WHERE id > 0", 7, "SELECT id FROM @"),
        "SELECT like + 1 FROM (SELECT id AS like FROM @)",
    ],
    ids=["coalesce", "chain", "subqueries", "no tree"],
)
def test_a_query_beyond_the_check_is_refused(path, query):
    with pytest.raises(QueryError, match=overflow.UNCHECKED):
        answer(path, query)


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize(
    ("template", "added"),
    [
        (nested("abs({} + 1)", 14), 14),
        (nested("{} + 1", 100), 100),
        (", ".join(f"id + {n}" for n in range(301)), 0),
    ],
    ids=["calls", "chain", "columns"],
)
def test_a_long_query_is_checked(path, template, added):
    table, warnings = answer(path, f"SELECT {template} FROM @")
    assert (table[0].to_pylist(), warnings) == ([1 + added, 2 + added], [])
    with pytest.raises(QueryError, match="integer overflow"):
        answer(path, f"SELECT {template.replace('id', 'big')} FROM @")


def test_a_query_that_needs_no_check_may_be_beyond_it(path):
    assert answer(path, f"SELECT f{' + f' * 199} FROM @")[0][0].to_pylist() == [50, 300]
    assert answer(path, "SELECT like FROM (SELECT id AS like FROM @)")[0][0].to_pylist() == [1, 2]


@pytest.mark.parametrize("stop", [None, threading.Event()], ids=["plain", "awaited"])
@pytest.mark.parametrize(
    "wide",
    ["no type", "BOOLEAN", "INT) / CAST(id - id AS INT"],
    ids=["parsing", "planning", "running"],
)
def test_a_query_whose_check_fails_does_not_run(path, monkeypatch, wide, stop):
    monkeypatch.setattr(overflow, "_WIDE", wide)
    with (
        pytest.raises(QueryError),
        Warehouse() as warehouse,
        warehouse.stream(f"SELECT id * 2 FROM '{path}'", stop=stop) as rows,
    ):
        rows.read_all()


def test_a_view_that_cannot_be_checked_is_refused():
    with pytest.raises(QueryError, match=overflow.UNCHECKED):
        Incremental(f"SELECT count(*){' + 1' * 200} AS n FROM log", "log", {})


@pytest.mark.parametrize("end", ["", "LIMIT 2"])
def test_groups_sort_by_a_checked_distance_on_two_threads(end):
    query = f"SELECT count(*) n FROM range(20001) GROUP BY value % 2 ORDER BY abs(n - 20000) {end}"
    with Warehouse(threads=2) as warehouse:
        assert (warehouse.sql(query)[0].to_pylist(), warehouse.warnings) == ([10_001, 10_000], [])


def test_the_advice_for_an_overflow_fits_any_operation(path):
    with pytest.raises(QueryError, match=r"an operand .* as in CAST\(x AS DECIMAL"):
        answer(path, "SELECT big * 10 FROM @")


@pytest.mark.parametrize("kind", [pa.float32(), pa.float64()])
@pytest.mark.parametrize(
    ("query", "ids"),
    [
        ("SELECT id FROM @ WHERE f > 5", [3]),
        ("SELECT id FROM @ WHERE f <> 1 AND id > 1", [3]),
        ("SELECT id FROM @ WHERE f = 'NaN'::DOUBLE", [3]),
        ("SELECT id FROM @ WHERE f IS NULL", [4]),
        ("SELECT id FROM @ ORDER BY f DESC NULLS LAST LIMIT 1", [3]),
    ],
)
def test_statistics_hide_no_nan(tmp_path, kind, query, ids):
    rows = pa.table({"id": range(5), "f": pa.array([2, 3, 1, float("nan"), None], kind)})
    pq.write_table(rows, path := tmp_path / "t.parquet", row_group_size=2)
    table, warnings = answer(path, query.replace("id FROM", "id, f FROM"))
    assert (table["id"].to_pylist(), table["f"].type, warnings) == (ids, kind, [])


def test_a_join_holds_its_smaller_side_in_memory(path, tmp_path):
    pq.write_table(pa.table({"n": range(1_000)}), large := tmp_path / "large.parquet")
    table, _ = answer(path, f"EXPLAIN SELECT n FROM '{large}' JOIN @ ON id = n")
    steps = table["plan"][-1].as_py()
    assert steps.index("t.parquet") < steps.index("large.parquet")


@pytest.mark.parametrize(
    ("total", "small", "large"),
    [
        ("sum(INTERVAL '{} hours')", 1_000_000, 2_000_000),
        ("sum(INTERVAL '{} days')", 1_000_000_000, 2_000_000_000),
        ("sum(INTERVAL '{} months')", 1_000_000_000, 2_000_000_000),
        ("sum(DISTINCT id + {}) OVER (ORDER BY id ROWS 1 PRECEDING)", 1, MAX - 2),
        ("sum(CAST('{}' AS DECIMAL(76, 0)))", 1, "9" * 76),
    ],
)
def test_a_sum_without_a_wider_type_is_checked(path, total, small, large):
    query = f"SELECT {total.format(small)} FROM "
    wanted = datafusion.SessionContext().sql(f"{query} range(1, 3) t(id)").to_arrow_table()
    assert answer(path, f"{query} @")[0][0].to_pylist() == wanted[0].to_pylist()
    with pytest.raises(QueryError, match=r"(?i)overflow:|overflowing|too large"):
        answer(path, f"SELECT {total.format(large)} FROM @")


@pytest.mark.parametrize("test", ["s.f > 5", "s['f'] <> 1 AND id > 1", "l[1] > 5"])
def test_statistics_hide_no_nan_in_a_struct_or_a_list(tmp_path, test):
    values = [2, 3, 1, float("nan"), None]
    rows = {"id": range(5), "s": [{"f": x} for x in values], "l": [[x] for x in values]}
    pq.write_table(pa.table(rows), path := tmp_path / "t.parquet", row_group_size=2)
    assert answer(path, f"SELECT id FROM @ WHERE {test}")[0][0].to_pylist() == [3]
