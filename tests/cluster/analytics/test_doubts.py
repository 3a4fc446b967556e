"""A query gets a warning exactly if the engine's answer differs from DuckDB's."""

from __future__ import annotations

from collections import Counter

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.analytics.warehouse import Warehouse
from cluster.dlog.errors import QueryError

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
        "TABLESAMPLE (0 PERCENT)",
        "FULL JOIN @b USING (x)",
        "NATURAL RIGHT JOIN @b",
        "LEFT JOIN @b USING (x)",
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
def test_a_wrong_answer_has_a_warning_and_a_right_one_has_none(tmp_path, query):
    query = f"SELECT x FROM @a {query}"
    for name, rows in {"a": A, "b": B}.items():
        pq.write_table(pa.table(rows), path := tmp_path / f"{name}.parquet")
        query = query.replace(f"@{name}", f"'{path}' {name}")
    with Warehouse(threads=1) as warehouse, duckdb.connect() as oracle:
        found = Counter(warehouse.sql(query)[0].to_pylist())
        wanted = Counter(x for (x,) in oracle.sql(query).fetchall())
        assert len(warehouse.warnings) == (found != wanted)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "test", [f"EXISTS (SELECT 1 {MATCHES} LIMIT 1 OFFSET 1)", f"0 IN (SELECT count(*) {MATCHES})"]
)
def test_a_subquery_that_the_engine_cannot_answer_is_refused(tmp_path, test):
    pq.write_table(pa.table(A), path := tmp_path / "a.parquet")
    with Warehouse(threads=1) as warehouse, pytest.raises(QueryError, match="not implemented"):
        warehouse.sql(f"SELECT x FROM '{path}' a WHERE {test}".replace("@b", f"'{path}' b"))
