"""Scripts of several queries, a query that is stopped, and the forms of a result."""

import csv
import io
import os
import signal
import threading
from contextlib import closing
from pathlib import Path

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.syntax import Lexicon, Script
from cluster.services.sql.warehouse import Warehouse
from dashboard.cli.streams.sql_output import RAW_CSV, write_result
from dashboard.sources.queries import Queries
from tests.support.children import child_process
from tests.support.commands import RAFTDECK, run_raftdeck
from tests.support.waiting import until

ENDLESS = "SELECT max(value % 7) FROM range(1000000000000000)"


@pytest.mark.parametrize(
    ("script", "statements", "rest"),
    [
        ("a; b;; c", ["a", "b"], "c"),
        ("a -- b;", [], "a -- b;"),
        ("a; -- that's all", ["a"], ""),
        ("a ';\n", [], "a ';"),
        ("a ';\n;\n'\nb; c /*;\n*/;", ["a ';\n;\n'\nb", "c /*;\n*/"], ""),
        ("/* a; */", [], ""),
    ],
)
def test_only_a_semicolon_outside_comments_and_quotes_ends_a_statement(script, statements, rest):
    reader = Script()
    assert [x for line in script.split("\n") for x in reader.add(line)] == statements
    assert reader.end() == ([rest] if rest else [])


@pytest.mark.parametrize(
    ("first", "line", "last"),
    [("a", "-- b;", ";"), ("a", "'b;',", ";"), ("a '", "b;", "';"), ("a '", "b;'),('c", "';")],
)
def test_a_long_statement_is_tokenized_in_linear_time(monkeypatch, first, line, last):
    sizes, tokenize = [], Lexicon.Tokenizer.tokenize
    monkeypatch.setattr(
        Lexicon.Tokenizer, "tokenize", lambda self, x: sizes.append(len(x)) or tokenize(self, x)
    )
    reader, lines = Script(), [first, *[line] * 200, last]
    assert [x for each in lines for x in reader.add(each)] == ["\n".join(lines)[:-1].strip()]
    assert sum(sizes) < 3 * len("\n".join(lines))


@pytest.mark.process
@pytest.mark.long(3)
def test_a_script_from_windows_runs_each_of_its_queries_whole(home):
    script = "SELECT 1 AS a\n-- + 5;\nWHERE false; SELECT 'x;\ny' AS b;\n-- the end"
    given = script.replace("\n", "\r\n").encode("utf-16")
    done = run_raftdeck("sql", "--json", input=given, text=False, check=True)
    assert done.stdout == b'{"b":"x;\\ny"}\n'


def has_draft(pid, place):
    """On Linux, an unfinished output has no name."""
    opened = map(os.path.realpath, Path(f"/proc/{pid}/fd").glob("*"))
    return any(place.glob(".n.csv.*")) or any(x.startswith(f"{place}/#") for x in opened)


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_ctrl_c_ends_a_join_that_the_engine_cannot_interrupt(home, tmp_path):
    (place := tmp_path / "query").mkdir()
    pq.write_table(pa.table({"x": pa.array(range(50_000), pa.float64())}), place / "v.parquet")
    query = (
        "SELECT count(*) FROM 'v.parquet' a, 'v.parquet' b, 'v.parquet' c WHERE a.x + b.x + c.x < 0"
    )
    with child_process([*RAFTDECK, "sql", query, "-o", "n.csv"], cwd=place) as command:
        until(psutil.Process(command.pid).children)
        (worker,) = psutil.Process(command.pid).children()
        until(lambda: has_draft(worker.pid, place))
        began = worker.cpu_times().user
        until(lambda: worker.cpu_times().user > began + 0.3)
        command.send_signal(signal.SIGINT)
        assert command.wait(60) == 128 + signal.SIGINT
    assert [x.name for x in place.iterdir()] == ["v.parquet"]


def test_another_thread_stops_a_query_and_its_work():
    stop, process = threading.Event(), psutil.Process()
    with Warehouse(threads=1) as warehouse, warehouse.stream(ENDLESS, stop=stop) as batches:
        threading.Timer(0.1, stop.set).start()
        with pytest.raises(QueryError, match="stopped"):
            batches.read_all()
    until(lambda: process.cpu_percent(0.2) < 10)


def test_a_new_query_of_the_dashboard_stops_the_old_one(tmp_path, monkeypatch):
    monkeypatch.setattr(Queries, "_connected", lambda *_: Warehouse(threads=1))
    with closing(Queries(tmp_path)) as page:
        assert page.answer(ENDLESS) is None
        assert until(lambda: page.answer("SELECT 7")).rows == [(7,)]


@pytest.mark.parametrize("form", ["csv", RAW_CSV])
@pytest.mark.parametrize(
    ("value", "cell"),
    [
        ("CAST(5 AS VARCHAR)", "5"), ("[1, NULL]", "[1,null]"), ("{'a': 'b'}", '{"a":"b"}'),
        ("NULL", ""), ("X'61ff'", r"a\xff"), ("arrow_cast(X'61', 'BinaryView')", "a"),
        ("INTERVAL '1 day'", "[0,1,0]"), ("arrow_cast(5, 'Dictionary(Int8, Int64)')", "5"),
        ("arrow_cast('a', 'Dictionary(Int8, Utf8View)')", "a"), ("MAP {'a': 1}", '[["a",1]]'),
    ],
)  # fmt: skip
def test_csv_accepts_every_type(form, value, cell):
    with Warehouse(threads=1) as warehouse:
        write_result(warehouse, f"SELECT 1 AS n, {value} AS x", form, file := io.BytesIO())
    assert list(csv.reader(file.getvalue().decode().splitlines())) == [["n", "x"], ["1", cell]]


def test_the_parts_of_a_checked_query_have_the_names_of_its_columns():
    query = "SELECT TRY_CAST(a.value AS INT), b.value FROM range(3) a, range(1) b"
    with (
        Warehouse(threads=1) as warehouse,
        warehouse.execute(f"{query} ORDER BY 1 DESC") as (schema, parts),
    ):
        rows = pa.Table.from_batches(x.to_pyarrow().cast(schema) for x in parts)
    assert rows.to_pydict() == {"a.value": [2, 1, 0], "value": [0, 0, 0]}
