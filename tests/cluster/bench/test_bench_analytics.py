"""`bench analytics`, with little data."""

from importlib.util import find_spec

import pytest

from cluster.bench.analytics import files
from cluster.bench.analytics.run import AnalyticsBench, sections
from cluster.bench.harness import run_bench
from cluster.common.exits import CommandError

pytestmark = pytest.mark.long(10)


@pytest.fixture
def measure(tmp_path, monkeypatch):
    """Twelve small segments, so that the order of their names is not that of their offsets."""
    monkeypatch.setattr(files, "SEGMENT_ROWS", 1_000)
    monkeypatch.setattr(files, "USERS", 500)
    return lambda *parts: run_bench(AnalyticsBench(tmp_path, parts, 12_000, 2, 1.5), print)


def test_every_installed_engine_answers_all_queries_in_each_round(measure):
    report = measure("queries", "formats")
    peers = {"pandas": "pandas", "DuckDB": "duckdb", "chDB": "chdb", "chDB, MergeTree": "chdb"}
    installed = [who for who, module in peers.items() if find_spec(module)]
    engines = [row["who"] for row in report.section("queries")]
    assert engines == ["DataFusion", "Polars", *installed, "Python rows"]
    records = {row["who"]: row["records"] for row in report.section("formats")}
    assert records == {"Arrow columns": 12_000, "SQLite rows": 12_000}
    assert {len(row[f"{name}_rounds"]) for row in report.rows for name in files.QUERIES} == {2}
    assert len(list(sections(report))) == 2


def test_different_answers_of_rows_and_columns_fail_the_bench(measure, monkeypatch):
    # Only SQLite's LIKE ignores the case.
    query = "SELECT count(*) FROM {orders} WHERE status LIKE 'PAID'"
    monkeypatch.setitem(files.QUERIES, "filter", query)
    with pytest.raises(CommandError, match="disagree on the query filter"):
        measure("formats")


def test_the_row_group_with_the_key_does_not_count_against_the_bloom_filters(measure):
    found = {row["who"]: row["measured"] for row in measure("storage").rows}
    assert found["row groups that a bloom filter skips, %"] < 92
    assert 97 < found["the same among those without the key, %"] <= 100


def test_each_load_on_a_cluster_reports_its_rounds_without_the_first_turn(home, measure):
    report = measure("tables")
    names = [row["who"] for row in report.rows]
    assert names[3:] == ["read", "transactions", "Percolator transactions"]
    assert [len(row["per_s_rounds"]) for row in report.rows] == 6 * [2]
    assert all(min(row["per_s_rounds"]) > 0 for row in report.rows)
    assert len(list(sections(report))) == 2
