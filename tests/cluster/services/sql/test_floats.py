"""-0.0 equals 0.0, and a NaN equals every other, wherever a query compares them. DuckDB is the oracle."""

import math
from types import SimpleNamespace

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import floats
from cluster.services.sql.warehouse import Warehouse
from dashboard.presenter.pages.sql import cell

VALUES = [0.0, -0.0, -0.0, math.nan, -math.nan, 1.0, None, -1.0]
OPERANDS = [0.2, -0.2, -0.0, math.nan, math.inf, 1.0, None, -1.0]
SOURCES = {
    "stored": "SELECT id, x FROM {}",
    "computed": "SELECT id, round(y) - (y - y) AS x FROM {}",
}
QUERIES = [
    "SELECT x FROM {0} EXCEPT ALL SELECT x FROM {0} WHERE id in (0,3)",
    "SELECT x FROM {0} INTERSECT ALL SELECT x FROM {0} WHERE id in (0,1,3)",
    "SELECT x FROM {0} EXCEPT SELECT x FROM {0} WHERE id in (0,3)",
    "SELECT x FROM {0} INTERSECT SELECT x FROM {0} WHERE id in (0,3)",
    "SELECT x FROM {0} UNION SELECT x FROM {0}",
    "SELECT DISTINCT x FROM {0}",
    "SELECT DISTINCT x, id>=0 FROM {0}",
    "SELECT DISTINCT ON (x) x FROM {0}",
    "SELECT count(DISTINCT x) FROM {0}",
    "SELECT count(DISTINCT x), count(DISTINCT id) FROM {0}",
    "SELECT count(DISTINCT x), count(DISTINCT id) FROM {0} GROUP BY id>=0",
    "SELECT x,count(*) FROM {0} GROUP BY x",
    "SELECT x,count(*) FROM {0} GROUP BY x, id>=0",
    "SELECT a.id,b.id FROM {0} a JOIN {0} b ON a.x=b.x",
    "SELECT a.id,b.id FROM {0} a JOIN {0} b USING (x)",
    "SELECT a.id,b.id FROM {0} a JOIN {0} b ON a.x<b.x",
    "SELECT id FROM {0} WHERE x=0",
    "SELECT id FROM {0} WHERE x<0",
    "SELECT id FROM {0} WHERE x>=0",
    "SELECT id FROM {0} WHERE x IN (0,5,6,7,8)",
    "SELECT id FROM {0} WHERE x IN (SELECT x FROM {0} WHERE id in (0,3))",
    "SELECT id FROM {0} WHERE x IS NOT DISTINCT FROM 0.0",
    "SELECT id FROM {0} WHERE x BETWEEN 0 AND 1",
    "SELECT id, CASE x WHEN 0 THEN 1 ELSE 2 END FROM {0}",
    "SELECT id, nullif(x,0) FROM {0}",
    "SELECT id,count(*) OVER (PARTITION BY x) FROM {0}",
    "SELECT id,rank() OVER (ORDER BY x) FROM {0}",
    "SELECT id FROM {0} ORDER BY x, id LIMIT 2",
    "SELECT min(x),max(x) FROM {0}",
    "SELECT min(x),max(x) FROM {0} GROUP BY id>=0",
    "SELECT id, greatest(x,0), least(x,0) FROM {0}",
    "SELECT count(DISTINCT [x]) FROM {0}",
    "SELECT array_length(array_agg(DISTINCT x)) FROM {0}",
    "SELECT round(x / 5) + 1, count(*) FROM {0} GROUP BY round(x / 5)",
    "SELECT DISTINCT -x FROM {0} ORDER BY 1",
    "SELECT x * 2, x * 2 + 1 FROM {0} GROUP BY 1",
]


def comparable(rows):
    """Text shows NaN as equal."""
    return sorted(repr([x + 0 if isinstance(x, float) else x for x in row]) for row in rows)


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(
    "query", [QUERIES[0], *(pytest.param(x, marks=pytest.mark.long(1)) for x in QUERIES[1:])]
)
def test_zeros_and_nans_compare_as_in_duckdb(tmp_path, source, query):
    rows = pa.table({"id": range(8), "x": VALUES, "y": OPERANDS})
    pq.write_table(rows, path := tmp_path / "t.parquet")
    text = f"WITH t AS ({SOURCES[source]}) {query.format('t')}"
    with Warehouse(threads=1) as warehouse, duckdb.connect(config={"threads": 1}) as oracle:
        # DuckDB misjudges NaN by the statistics of Parquet, so it gets a table of its own.
        oracle.from_arrow(rows).create("given")
        answer = warehouse.sql(text.format(f"'{path}'"))
        ours = zip(*(x.to_pylist() for x in answer.columns), strict=True)
        assert comparable(ours) == comparable(oracle.execute(text.format("given")).fetchall())


def no_types(*_):
    raise LookupError


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("_EXPRESSIONS_MAX", 0),
        ("_LEVELS_MAX", 0),
        ("overflow", SimpleNamespace(READING=floats.overflow.READING, types_of=no_types)),
        ("tree_of", lambda _: None),
    ],
)
def test_a_query_that_cannot_be_rewritten_is_answered_only_without_floats(
    tmp_path, monkeypatch, setting, value
):
    monkeypatch.setattr(floats, setting, value)
    pq.write_table(pa.table({"id": [2, 4], "x": [0.0, 1.0]}), path := tmp_path / "t.parquet")
    with Warehouse(threads=1) as warehouse:
        assert warehouse.sql(f"SELECT min(id / 2) FROM '{path}'")[0].to_pylist() == [1]
        for result in ("min(x / x)", "max(sqrt(id))", "least(0.0 / 0, 1)"):
            with pytest.raises(QueryError, match="computes with floats"):
                warehouse.sql(f"SELECT {result} FROM '{path}'")


@pytest.mark.parametrize("number", [0.1234567, 12.3456789, 1790000000000015.0, 0.1 + 0.2, 1e300])
def test_a_table_shows_every_digit_of_a_float(number):
    assert float(cell(number)) == number
