"""Directories as tables, as other programs and people leave them."""

import os
import subprocess
from datetime import date, datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.clauses import file_names_in
from cluster.services.sql.listing import joined_table, result_marks
from cluster.services.sql.warehouse import Warehouse
from tests.cluster.services.sql.against_duckdb import differences
from tests.support.commands import RAFTDECK

NULL = "__HIVE_DEFAULT_PARTITION__"


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(name, content=None, **columns):
    """Write one row, in the format of the name."""
    os.makedirs(os.path.dirname(name), exist_ok=True)
    columns = columns or {"n": 1}
    if content is None and name.endswith(".parquet"):
        pq.write_table(pa.Table.from_pylist([columns]), name)
        return
    row = f"{','.join(columns)}\n{','.join(map(str, columns.values()))}\n"
    text = f'{{"n": {columns["n"]}}}' if name.endswith(".json") else row
    with open(name, "wb") as file:
        file.write(text.encode() if content is None else content)


def read(table, select="*"):
    with Warehouse(threads=1) as warehouse:
        rows = warehouse.sql(f"SELECT {select} FROM '{table}' ORDER BY 1")
        return rows.to_pydict(), "\n".join(warehouse.warnings)


@pytest.mark.parametrize(
    ("names", "values", "refusal"),
    [
        (["10", "9", "-1", NULL, "NULL"], [-1, 9, 10, None, None], ""),
        (["2026-10-01", NULL], [date(2026, 10, 1), None], ""),
        (["2026-10-01T12%3A00%3A00+02%3A00"], [datetime.fromisoformat("2026-10-01 10:00")], ""),
        (["NULL", "a%2Fb", "50%2541", NULL], ["50%41", "NULL", "a/b", None], ""),
        (["01", "12"], ["01", "12"], ""),
        (["01067", "9"], ["01067", "9"], "sort as text"),
        (["10.5", "9"], ["10.5", "9"], "sort as text"),
        ([str(2**63), "95"], [str(2**63), "95"], "sort as text"),
        (["10", "9", *"abcdefg"], ["10", "9", *"abcdefg"], "sort as text"),
        (["2026-02-30"], ["2026-02-30"], ""),
    ],
)
@pytest.mark.parametrize("suffix", ["parquet", "csv", "json"])
def test_a_key_gets_the_type_that_all_its_values_have(suffix, names, values, refusal):
    for name in names:
        write(f"t/Key={name}/a.{suffix}")
    write("t/_SUCCESS", b"")
    if refusal:
        with pytest.raises(QueryError, match=refusal):
            read("t", '"Key"')
        with Warehouse(threads=1) as warehouse:
            query = """SELECT "Key" FROM 't' ORDER BY CAST("Key" AS VARCHAR)"""
            assert warehouse.sql(query).to_pydict() == {"Key": values}
    else:
        assert read("t", '"Key"') == ({"Key": values}, "")


def keyed(query):
    for n, (day, month) in enumerate([("2023-02-01", 2), ("2024-09-05", 9), ("2024-10-07", 10)]):
        write(f"t/day={day}/ymd={day.replace('-', '')}/month={month}/a.parquet", n=n)
    with Warehouse(threads=1) as warehouse:
        return warehouse.sql(query)[0].to_pylist(), warehouse.warnings


@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT max(month) FROM 't' WHERE day LIKE '2024-%'", [10]),
        ("SELECT min(month + 1) FROM 't' WHERE day >= '2024-09'", [10]),
        ("SELECT substr(day, 1, 7) FROM 't' WHERE month LIKE '1%'", ["2024-10"]),
        ("SELECT left(a.day, 4) FROM 't' a JOIN 't/' b ON b.day LIKE '%7' AND a.n = b.n", ["2024"]),
        ("SELECT min(to_date(t.ymd, '%Y%m%d')) FROM 't' t", [date(2023, 2, 1)]),
        ("SELECT max(month) FROM 't' WHERE month > '9' AND ymd >= '20240101'", [10]),
        ("SELECT n FROM 't' JOIN 'names.parquet' o ON o.name = month", [1]),
        ("SELECT n FROM 't' WHERE month IN (SELECT lower(name) FROM 'names.parquet')", [1]),
        ("SELECT n FROM 't' JOIN 'names.parquet' o(month) USING (month)", [1]),
        ("SELECT DISTINCT coalesce(month, 'all') FROM 'names.parquet' LEFT JOIN 't' ON n = 7", ["all"]),
        ("SELECT max(month) FROM 't' -- to_date(month, '%m')", [10]),
    ],
)  # fmt: skip
def test_a_key_is_text_for_a_query_that_uses_it_as_text(query, values):
    pq.write_table(pa.table({"name": ["9", "all"]}), "names.parquet")
    assert keyed(query) == (values, [])


def test_a_key_of_numbers_is_not_sorted_while_it_is_text():
    with pytest.raises(QueryError, match=r'"month" is text in this query.*CAST'):
        keyed("SELECT max(month) FROM 't' WHERE month LIKE '%'")
    assert keyed("SELECT max(CAST(month AS DOUBLE)) FROM 't' WHERE month LIKE '%'")[0] == [10]


@pytest.mark.parametrize(
    "test",
    [
        "ymd BETWEEN '2024' AND '202410'", "'2024' <= ymd AND ymd < '202410'",
        "CAST(ymd AS DATE) = @", "ymd::DATE = @", "ymd = @", "ymd IN (SELECT @)", "to_date(ymd) = @",
        "arrow_cast(ymd, 'Date32') = @", "ymd = day AND month = 9",
        "day = (SELECT to_date(max(ymd), '%Y%m%d') FROM 't' WHERE month < 10)",
        "day IN (SELECT to_date(a, '%Y%m%d') FROM (SELECT ymd FROM 't' WHERE n = 1) u(a))",
        "ymd % 100 = 5", "ymd % 100 > 1 AND ymd::DATE <= @", "ymd % 100 = 5 AND ymd = day",
        "n = 1 AND ymd > to_char(@, '%Y') AND NOT ymd > (SELECT '202410')",
        "ymd % 100 = 5 AND ymd IS NOT DISTINCT FROM @", "to_date(make_array(ymd)[1]) = @",
        "n IN (SELECT m FROM (SELECT * FROM (SELECT n, ymd FROM 't')) u(m, k) WHERE to_date(k) = @)",
        "n IN (SELECT m FROM (SELECT 0 m, NULL k UNION SELECT n, ymd FROM 't') WHERE to_date(k) = @)",
        "DATE '2024-08-31' + ymd % 100 = @", "CAST(month AS DATE) = DATE '1970-01-10'",
    ],
)  # fmt: skip
def test_a_key_of_digits_works_as_text_as_a_number_and_as_a_date(test):
    test = test.replace("@", "DATE '2024-09-05'")
    assert keyed(f"SELECT n FROM 't' WHERE {test}")[0] == [1]


def test_a_key_that_counts_days_since_1970_is_refused():
    with pytest.raises(QueryError, match=r"1970.*CAST\(key AS DATE\)"):
        keyed("SELECT ymd % 100 FROM 't' WHERE greatest(ymd, day) > day")
    assert keyed("SELECT ymd % 100 FROM 't' WHERE greatest(CAST(ymd AS DATE), day) >= day")[0]
    assert not keyed("SELECT day + ymd % 100 FROM 't'")[1]


def test_a_column_that_only_shares_its_name_with_a_key_leaves_the_key_a_number():
    query = "SELECT min(t.ymd) FROM 't' t, (SELECT '2024-01-01' ymd) u WHERE u.ymd::DATE > day"
    assert keyed(query) == ([20230201], [])


def test_a_timestamp_key_that_is_used_as_text_keeps_its_spelling():
    write("t/k=2026-10-01 12%3A00%3A00/a.csv")
    assert read("t", "left(k, 13) AS x")[0] == {"x": ["2026-10-01 12"]}


@pytest.mark.parametrize(
    ("other", "test"),
    [
        (NULL, "k < 1"),
        (NULL, "NOT k > 3"),
        (300, "TRY_CAST(k AS TINYINT) < 1"),
        (300, "nullif(k, 300) <> 5"),
        (300, "CASE WHEN k < 9 THEN k END < 1"),
    ],
)
def test_a_directory_for_which_a_filter_is_null_is_left_out(other, test):
    for n, key in enumerate([0, 5, other]):
        write(f"t/k={key}/a.parquet", n=n)
    with Warehouse(threads=1) as warehouse:
        assert warehouse.sql(f"SELECT n FROM 't' WHERE {test}")[0].to_pylist() == [0]


def test_a_distinct_sum_of_a_case_that_is_never_null_is_answered():
    write("t/a.csv", b"k,j\n,1\n2,\n3,3\n")
    assert read("t", "sum(DISTINCT CASE WHEN k = j THEN j ELSE -1 END) AS x")[0] == {"x": [2]}


def test_a_wrong_query_gets_the_error_for_typed_keys():
    with pytest.raises(QueryError, match="Date32"):
        keyed("SELECT day * month FROM 't'")


def test_the_keys_of_arrow_files_have_types():
    for month in (9, 10):
        os.makedirs(f"t/month={month}")
        with pa.ipc.new_file(f"t/month={month}/a.arrow", pa.schema({"n": pa.int8()})) as file:
            file.write(pa.table({"n": pa.array([1], pa.int8())}))
    assert read("t", "month") == ({"month": [9, 10]}, "")


def test_a_file_outside_a_key_is_read_with_null():
    for name in ("a.parquet", "x=1/a.parquet", "y=2/x=3/a.parquet"):
        write(f"t/{name}")
    assert read("t", "x, y") == ({"x": [1, 3, None], "y": [None, 2, None]}, "")


def test_a_key_that_is_also_in_the_files_must_have_the_same_value_there():
    write("t/k=7/a.parquet", k=7)
    assert read("t") == ({"k": [7]}, "")
    write("t/k=7/b.parquet", k=8)
    with pytest.raises(QueryError, match=r'b.parquet: the column "k" differs from the directory'):
        read("t")


@pytest.mark.parametrize("table", ["sales [2026]", "sales [2026]/*.parquet", "a=b"])
def test_odd_names_and_the_files_of_macos_change_nothing(table):
    directory = table.partition("/")[0]
    write(f"{directory}/a.parquet")
    write(f"{directory}/._a.parquet", b"\0\5\x16\7")
    assert read(table) == ({"n": [1]}, "")


@pytest.mark.parametrize("suffix", ["parquet", "csv", "json"])
@pytest.mark.parametrize("table", ["t", "t/*", "t/**/*"])
def test_an_empty_part_is_named(table, suffix):
    write(f"t/failed.{suffix}", b"")
    with pytest.raises(QueryError, match=f"failed.{suffix}.* is empty"):
        read(table)
    write(f"t/good.{suffix}")
    found, warnings = read(table)
    assert found == {"n": [1]}
    assert f"skipped: 1, first t/failed.{suffix}" in warnings


@pytest.mark.parametrize("suffix", ["parquet", "csv"])
@pytest.mark.parametrize("table", ["t", "t/**/*"])
def test_a_broken_link_is_named(tmp_path, table, suffix):
    write(f"t/a.{suffix}")
    (tmp_path / f"t/b.{suffix}").symlink_to("gone")
    with pytest.raises(QueryError, match=f"t/b.{suffix} is a broken link"):
        read(table)


def test_a_directory_that_may_not_be_read_is_named(tmp_path, heeds_permissions):
    write("t/k=1/a.parquet")
    (closed := tmp_path / "t/k=2").mkdir(0)
    try:
        with pytest.raises(QueryError, match="t/k=2: Permission denied"):
            read("t")
        with pytest.raises(QueryError, match="you may not read t/k=2"):
            read("t/**/*.parquet")
    finally:
        closed.rmdir()


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_a_column_that_may_have_another_name_in_one_file_is_not_read_alone(suffix):
    write(f"t/a.{suffix}", p=1)
    write(f"t/b.{suffix}", P=1)
    with pytest.raises(QueryError, match=r'has no column "p" .* coalesce\("p", "P"\)'):
        read("t", "sum(p)")
    assert read("t", 'sum(coalesce("p", "P")) AS x')[0] == {"x": [2]}


def test_a_missing_column_is_named():
    write("t/a.parquet", n=1, x=2)
    write("t/b.parquet", n=2)
    table, warnings = read("t")
    assert table == {"n": [1, 2], "x": [2, None]}
    assert 'b.parquet: the column "x" is missing' in warnings


@pytest.mark.parametrize("name", ["t", "t/data", "t/data/k=1", "t/**/*.parquet", "*/*/*/*.parquet"])
@pytest.mark.parametrize(
    ("log", "writer"),
    [
        ("_delta_log/0.json", "Delta Lake"),
        (".hoodie/a.json", "Hudi"),
        ("_spark_metadata/0.json", "Spark"),
        ("metadata/v1.metadata.json", "Iceberg"),
    ],
)
def test_a_table_with_a_log_of_its_files_is_refused(name, log, writer):
    write("t/data/k=1/a.parquet", n=1)
    write(f"t/{log}")
    with pytest.raises(QueryError, match=f"is a table of {writer}.*export the table"):
        read(name)
    assert read("t/data/k=1/a.parquet")[0] == {"n": [1]}


def test_long_ids_beside_floats_are_refused():
    write("t/a.parquet", n=2**53 + 1)
    write("t/b.parquet", n=0.5)
    with pytest.raises(QueryError, match="a float cannot hold its integers"):
        read("t")


@pytest.mark.parametrize(("suffix", "value"), [("parquet", "1"), ("csv", "01067")])
def test_a_pattern_reads_the_directories_that_it_matches(suffix, value):
    write(f"t/a.{suffix}/part-0.{suffix}", n=value)
    assert read(f"t/*.{suffix}")[0] == {"n": [value]}


@pytest.mark.parametrize("own", ["a.csv", "a.json", "a.parquet"])
@pytest.mark.parametrize("other", ["z.txt", "z.xlsx", "000000_0", "old/z.tsv.bak", "k=1/z.arrow"])
def test_a_directory_with_further_data_is_refused_with_a_pattern_that_works(own, other):
    write(f"t/{own}")
    write(f"t/{other}", b"n\n2\n")
    with pytest.raises(QueryError, match="may have rows") as error:
        read("t")
    assert read(str(error.value).split("'")[-2])[0] == {"n": [1]}


@pytest.mark.parametrize("other", ["README", "notes.md", "load.py", "docs/plot.png"])
def test_documents_beside_the_data_are_skipped(other):
    write("t/a.csv")
    write(f"t/{other}", b"words")
    assert read("t")[0] == {"n": [1]}


def test_a_column_of_numbers_and_text_in_different_parquet_files_is_not_sorted_as_text():
    write("t/a.parquet", n=100)
    write("t/b.parquet", n="9")
    with pytest.raises(QueryError, match=r'"n" is int64 in .* so it is read as text'):
        read("t")
    assert read("t", "max(CAST(n AS DOUBLE)) AS x")[0] == {"x": [100]}


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("SELECT replace(x, '.', ''), '*' FROM 'a.csv' ORDER BY 1, '.'", ["a.csv"]),
        ("FROM 'a' JOIN 'b' ON f(x, '.'), (SELECT 1, '.' FROM 'c'), 'd'", ["a", "b", "c", "d"]),
        ("SELECT 'from', '.'", []),
        ("SELECT 'open", []),
    ],
)
def test_only_the_tables_of_a_query_can_take_in_its_result(query, names):
    assert file_names_in(query) == names


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_the_backup_of_a_replaced_output_is_not_a_part_of_its_directory(suffix):
    write(f"t/a.{suffix}")
    Path(f"t/a.{suffix}.~1~").write_bytes(Path(f"t/a.{suffix}").read_bytes())
    assert read("t")[0] == {"n": [1]}


def test_only_a_result_of_a_whole_directory_is_marked(tmp_path):
    write("t/a.csv")
    result = tmp_path / "t/total.parquet"
    assert not result_marks(["t/a.csv", "orders"], result)
    assert not result_marks(["t"], tmp_path / "total.parquet")
    pq.write_table(pa.table({"n": [9]}, metadata=result_marks(["t"], result)), result)
    assert read("t")[0] == {"n": [1]}
    assert joined_table(["t"], result) is None


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("suffix", "rows"), [("csv", 1), ("parquet", 2)])
def test_a_result_that_is_saved_beside_its_input_stays_out_or_says_so(home, suffix, rows):
    write(f"t/a.{suffix}")
    command = [*RAFTDECK, "sql", "SELECT sum(n) + 8 AS n FROM 't'", "-o", "t/total.parquet"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert read("t")[0] == {"n": [1, 9][:rows]}
    assert ("now a part of the table 't'" in done.stderr) == (rows == 2)


@pytest.mark.long(3, core=["0"])
@pytest.mark.parametrize("seed", range(25))
def test_generated_queries_of_generated_directories_equal_duckdb(seed):
    assert not list(differences(seed, starts_processes=False))


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("table", ["t/a.parquet", "t"])
def test_a_result_does_not_replace_its_input(home, table):
    write("t/a.parquet")
    command = [*RAFTDECK, "sql", f"SELECT n + 8 AS n FROM '{table}'", "-o", "t/a.parquet"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, read("t")[0]) == (2, {"n": [1]})
    assert "is an input" in done.stderr
