"""The forms that the engine answers wrongly give DuckDB's rows, or are refused with a remedy."""

import subprocess
from collections import Counter
from random import Random

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.incremental import Incremental
from cluster.services.sql.warehouse import Warehouse
from tests.cluster.services.sql import generated
from tests.support.commands import RAFTDECK

A = {"x": [1, 1, 1, 2, 2, 3, None, None], "y": [1, 1, 2, 2, None, 3, 1, None]}
B = {"x": [1, 2, 2, 2, None, 5], "y": [1, None, 2, 2, 3, 1]}
MATCHES = "FROM @b WHERE b.x = a.x"


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "query",
    [
        "EXCEPT ALL SELECT x FROM @b",
        "intersect /* */ all SELECT x FROM @b",
        "EXCEPT SELECT x FROM @b UNION ALL SELECT length('EXCEPT ALL')",
        "UNION ALL SELECT y FROM @a INTERSECT ALL SELECT x FROM @b ORDER BY x LIMIT 9",
        "EXCEPT ALL SELECT y FROM @a INTERSECT ALL SELECT x FROM @b EXCEPT ALL SELECT 1 -- end",
        "WHERE x IN (SELECT x FROM @a EXCEPT ALL SELECT x FROM @b)",
        "FULL JOIN @b USING (x) ORDER BY a.x NULLS FIRST, x LIMIT 3",
        "FULL JOIN @b USING (x) GROUP BY x HAVING x > 2",
        "FULL JOIN @b USING (x)",
        "NATURAL RIGHT JOIN @b",
        "LEFT JOIN @b USING (x)",
        "LEFT JOIN @b USING (x) WHERE x > 1",
        "EXCEPT ALL VALUES (1), (2) ORDER BY 1 LIMIT 2",
        "FULL JOIN @b USING (x) WHERE x > 2",
        "WHERE x NOT IN (SELECT x FROM @b)",
        "WHERE x NOT IN (SELECT x FROM @b WHERE y = 1) AND y > 0",
        "WHERE x NOT IN (SELECT x FROM @b) OR y = 2",
        "WHERE x IN (SELECT x FROM @b) OR y = 2",
        "WHERE NOT (x IN (SELECT x FROM @b) AND y > 0)",
        "WHERE (x IN (SELECT x FROM @b)) IS NULL",
        "WHERE x NOT IN (SELECT x FROM @b WHERE b.y > a.y)",
        "WHERE 3 NOT IN (SELECT x FROM @b)",
        f"WHERE NOT EXISTS (SELECT 1 {MATCHES}) OR y = 2",
        f"WHERE EXISTS (SELECT 1 {MATCHES} HAVING count(*) = 0)",
        f"WHERE EXISTS (SELECT 1 {MATCHES} HAVING count(*) > 1)",
        f"WHERE y IN (SELECT max(y) {MATCHES})",
        f"WHERE y >= (SELECT count(*) {MATCHES}) AND EXISTS (SELECT 1 {MATCHES})",
        f"WHERE y >= (SELECT count(*) {MATCHES}) AND EXISTS (SELECT max(y) {MATCHES})",
    ],
)
def test_a_column_has_the_rows_of_duckdb(tmp_path, query):
    assert_equals_duckdb(tmp_path, f"SELECT x FROM @a {query}")


def with_files(tmp_path, query):
    for name, rows in {"a": A, "b": B}.items():
        pq.write_table(pa.table(rows), path := tmp_path / f"{name}.parquet")
        query = query.replace(f"@{name}", f"'{path}' {name}")
    return query


def assert_equals_duckdb(tmp_path, query):
    query = with_files(tmp_path, query)
    with Warehouse(threads=1) as warehouse, duckdb.connect() as oracle:
        table = warehouse.sql(query)
        found = Counter(zip(*(x.to_pylist() for x in table.columns), strict=True))
        assert (found, warehouse.warnings) == (Counter(oracle.sql(query).fetchall()), [])
    return table


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("SELECT * FROM @b LEFT JOIN @a USING (x)", "x,y,y"),
        ("SELECT x, a.x FROM @b FULL JOIN @a USING (x)", "x,x"),
        ("SELECT x + 1, b.y FROM @a RIGHT JOIN @b USING (x)", "a.x + Int64(1),y"),
        ("SELECT DISTINCT x FROM @a FULL JOIN ((SELECT x FROM @b)) q USING (x) ORDER BY x", "x"),
        ("SELECT * FROM @a NATURAL FULL JOIN @b JOIN range(2) r(x) ON r.x = b.y", "x,y,x"),
        ("SELECT * EXCLUDE (y) FROM @a NATURAL FULL JOIN @b", "x"),
        ("SELECT * REPLACE (x + 1 AS y) FROM @a NATURAL FULL JOIN @b", "x,y"),
        ("SELECT * FROM (SELECT 7 k), @b FULL JOIN (SELECT x FROM @a) USING (x)", "k,x,y"),
        ("SELECT * FROM (@a NATURAL FULL JOIN @b) FULL JOIN range(7) r(x) USING (x)", "x,y"),
        ("SELECT x, (SELECT max(x) FROM @a) m FROM @a FULL JOIN @b USING (x)", "x,m"),
        ('SELECT x + 1, y "Y" FROM @a EXCEPT ALL SELECT x, y * 1.0 FROM @b', "a.x + Int64(1),Y"),
        (
            (
                "WITH p AS (SELECT * FROM @b NATURAL LEFT JOIN @a), q AS (SELECT * FROM p EXCEPT ALL"
                " SELECT 2, 2) SELECT * FROM q INTERSECT ALL SELECT * FROM p"
            ),
            "x,y",
        ),
        ("SELECT CAST(-123456789012345678901234567890 AS DECIMAL(38, 0)) n", "n"),
        ("SELECT 0.1234567890123456789012::DECIMAL(38, 22) n", "n"),
        ("SELECT x::DOUBLE * 3.14159265358979323846 n FROM @a", "n"),
        ("SELECT x FROM @a WHERE x::DOUBLE < 100000000000000000001", "x"),
    ],
)
def test_a_rewritten_query_keeps_its_names(tmp_path, query, names):
    assert assert_equals_duckdb(tmp_path, query).column_names == names.split(",")


@pytest.mark.parametrize(
    ("query", "remedy"),
    [
        ("SELECT x FROM @a TABLESAMPLE (0 PERCENT)", "WHERE random"),
        ("SELECT 18446744073709551617", "cast it to DECIMAL"),
        ("SELECT x::DECIMAL(38, 22) = 1.0000000000000000000001 FROM @a", "cast it to DECIMAL"),
        ("SELECT like FROM (SELECT x AS like FROM @a) EXCEPT ALL SELECT 1", "row_number"),
        ("SELECT like FROM (SELECT x, y AS like FROM @a) FULL JOIN @b USING (x)", "join with ON"),
    ],
)
def test_a_form_without_a_rewrite_is_refused(tmp_path, query, remedy):
    with Warehouse(threads=1) as warehouse, pytest.raises(QueryError, match=remedy):
        warehouse.sql(with_files(tmp_path, query))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "test", [f"EXISTS (SELECT 1 {MATCHES} LIMIT 1 OFFSET 1)", f"0 IN (SELECT count(*) {MATCHES})"]
)
def test_a_subquery_that_the_engine_cannot_answer_is_refused(tmp_path, test):
    pq.write_table(pa.table(A), path := tmp_path / "a.parquet")
    with Warehouse(threads=1) as warehouse, pytest.raises(QueryError, match="not implemented"):
        warehouse.sql(f"SELECT x FROM '{path}' a WHERE {test}".replace("@b", f"'{path}' b"))


def test_a_view_has_the_same_rewrites_and_refusals():
    view = Incremental(f"SELECT count(*) + {10**30 + 1}::DECIMAL(38, 0) AS n FROM log", "log", {})
    assert view.results(view.merged(None))[0].to_pydict() == {"n": [10**30 + 1]}
    with pytest.raises(QueryError, match="WHERE random"):
        Incremental("SELECT count(*) AS n FROM log TABLESAMPLE (0 PERCENT)", "log", {})


@pytest.mark.long(3, core=["0", "1"])
@pytest.mark.parametrize("seed", range(12))
def test_generated_forms_equal_duckdb(tmp_path, seed):
    rng = Random(seed)
    pq.write_table(rows := generated.table_with_nulls(rng), path := tmp_path / "t.parquet")
    with Warehouse(threads=2) as warehouse:
        for _ in range(8):
            query = generated.nested_query_of(rng, rows)
            answer = warehouse.sql(query.text.format(table=f"'{path}'"))
            assert not generated.difference(query, rows, answer), query.text


@pytest.mark.process
@pytest.mark.long(10)
def test_generated_forms_equal_duckdb_on_the_command_line(home):
    rng = Random(100)
    pq.write_table(rows := generated.table_with_nulls(rng), path := home / "t.parquet")
    for number in range(4):
        query, saved = generated.nested_query_of(rng, rows), home / f"{number}.parquet"
        command = [*RAFTDECK, "sql", query.text.format(table=f"'{path}'"), "-o", saved]
        subprocess.run(command, capture_output=True, check=True)
        assert not generated.difference(query, rows, pq.read_table(saved)), query.text
