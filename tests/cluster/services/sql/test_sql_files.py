"""CSV and JSON lines as tables, in the forms in which people save them; and CSV as a result."""

import bz2
import contextlib
import gzip
import io
import json
import lzma
import random
import re
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cluster.client.dlog.errors import QueryError, UnknownTableError
from cluster.common.exits import Exit
from cluster.common.text.plain import TextError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.services.sql import csv_files, json_files
from cluster.services.sql.dates import is_local_date
from cluster.services.sql.files import Files
from cluster.services.sql.json_files import _items_of
from cluster.services.sql.warehouse import Warehouse, plan
from dashboard.cli.streams.sql_output import RAW_CSV, write_result
from dashboard.presenter.pages.sql import Answer, sql_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import FIRST_QUERY, Size, View
from tests.support.commands import run_raftdeck

MENU = {"dish": ["Crème", "Soup"], "price": [1250.75, -8.5]}
CLEAN = "dish,price\nCrème,1250.75\nSoup,-8.5\n"


def query(text):
    with Files() as files:
        warnings = []
        table = plan(text, datafusion.SessionContext(), files, warnings).to_arrow_table()
        return table.to_pydict(), "\n".join(warnings)


@pytest.fixture(params=[1, 1_000], ids=["many batches", "one batch"])
def read(tmp_path, monkeypatch, request):
    monkeypatch.setattr(csv_files, "_BATCH_CHARACTERS_MAX", request.param)

    def read(content, name="My menu.csv", select="*"):
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        return query(f"SELECT {select} FROM '{tmp_path / name}'")

    return read


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (CLEAN.encode("utf-8-sig"), ""),
        (CLEAN.replace(",", "\t").replace("\n", "\r\n").encode("utf-16"), ""),
        (CLEAN.replace(",", "|"), ""),
        (CLEAN.replace("\n", ",\n"), ""),
        ("dish;price\nCrème;1.250,75\nSoup;-8,50", ""),
        ("sep=;\ndish;price\nCrème;1\u00a0250,75\nSoup;\N{MINUS SIGN}8,50", ""),
        (' dish , price\n\n Crème , "1,250.75"\n   \nSoup, -8.5 \n  ', ""),
        (f"Our menu\n\n{CLEAN}", "header is in line 3; lines skipped above it: 2"),
        (f"Our menu,\n,\n{CLEAN}", "header is in line 3"),
        ("Menu, May\n" + CLEAN.replace(",", ";"), "header is in line 2"),
        (f"{CLEAN},\n,\n", "empty cells are skipped: 2, first in line 4"),
        (f"{CLEAN}dish,price\n", "repeat the header are skipped: 1"),
    ],
)
def test_each_form_of_a_csv_file_gives_the_same_table_and_names_omissions(read, content, warning):
    table, warnings = read(content)
    assert table == MENU
    assert warning in warnings if warning else not warnings


@pytest.mark.parametrize(
    "cell", ["192.168.178.101", "1.10.100", "1.100.200", "22,80,443", "612 345 678"]
)
def test_digits_in_groups_stay_text_and_prove_no_decimal_comma(read, cell):
    assert read(f'x,load\n"{cell}",1.250\n')[0] == {"x": [cell], "load": [1.25]}


@pytest.mark.parametrize(
    ("cell", "value"),
    [("1.250.000", 1_250_000), ("192.168.178.101", None), ("612 345 678", None)],
)
def test_a_decimal_comma_elsewhere_makes_no_number_of_an_address(read, cell, value):
    assert read(f"x;y\n{cell};0,5\n")[0]["x"] == [value or cell]


@pytest.mark.parametrize(
    ("content", "table"),
    [
        ("cmd\nls | wc\nps | grep\n", {"cmd": ["ls | wc", "ps | grep"]}),
        ("to\na;b\nc;d\ne;f\ng\n", {"to": ["a;b", "c;d", "e;f", "g"]}),
        ("a,b\nRome,IT,\nOslo,NO,\n", {"a": ["Rome", "Oslo"], "b": ["IT", "NO"]}),
        ("a;b\nRome;IT;\nOslo;NO;\n", {"a": ["Rome", "Oslo"], "b": ["IT", "NO"]}),
        ("a,\nRome,IT\nOslo,NO\n", {"a": ["Rome", "Oslo"], "column_2": ["IT", "NO"]}),
        ("cmd\nls | wc\nsleep | 5\n", {"cmd": ["ls | wc", "sleep | 5"]}),
        ("a,,\nx,y,z\nu,v,w\n", {"a": ["x", "u"], "column_2": ["y", "v"], "column_3": ["z", "w"]}),
        ("Title,,\na,b,c\nRome,IT,1\n", {"a": ["Rome"], "b": ["IT"], "c": [1]}),
        ("Menu, May\na,b,c\nRome,IT,1\n", {"a": ["Rome"], "b": ["IT"], "c": [1]}),
        ("Title\na,b\nRome,IT\n", {"a": ["Rome"], "b": ["IT"]}),
        ("Title\na|b\nRome|1\n", {"a": ["Rome"], "b": [1]}),
        ("Title\na;b\nRome;1\n", {"a": ["Rome"], "b": [1]}),
        ("Title\n\na;b\nRome;IT\n", {"a": ["Rome"], "b": ["IT"]}),
    ],
)
def test_a_header_is_not_taken_for_a_title(read, content, table):
    assert read(content, select=", ".join(table))[0] == table


@pytest.mark.parametrize(
    ("suffix", "pack"),
    [
        ("gz", gzip.compress),
        ("bz2", bz2.compress),
        ("xz", lzma.compress),
        ("zst", lambda content: pa.compress(content, "zstd", asbytes=True)),
    ],
)
def test_a_compressed_file_is_read_like_a_plain_one(read, suffix, pack):
    packed = pack(b"zip,n\n01067,1\n")
    assert read(packed, f"a.csv.{suffix}")[0] == {"zip": ["01067"], "n": [1]}
    assert read(pack(b'{"a": 1}\n{"a": Infinity}'), f"a.json.{suffix}")[0] == {"a": [1, 1e999]}
    with pytest.raises(QueryError, match=f"a.csv.{suffix}: it cannot be unpacked"):
        read(packed[:-5], f"a.csv.{suffix}")


@pytest.mark.parametrize(
    ("lines", "values"),
    [
        ('{"a":2,"a":2}', [2]),
        ('{"a":{"b":1}}\n{"a":{"b":"x"}}', ['{"b":1}', '{"b":"x"}']),
        ('{"a":[1]}\n{"a":{"b":1}}', ["[1]", '{"b":1}']),
        ('{"a":[9007199254740993,1.5]}', ["[9007199254740993,1.5]"]),
        ('{"a":[9007199254740993,null]}', [[2**53 + 1, None]]),
    ],
)
def test_json_that_fits_no_column_is_json_text(read, lines, values):
    assert read(lines, "a.json") == ({"a": values}, "")


def test_only_partitions_of_a_directory_are_entered_and_they_become_columns(tmp_path):
    files = {"r/a.csv": 1, "r/_b.csv": 2, "r/old/a.csv": 100, "r/z.txt": 7, "h/y=a%20b/a.csv": "01"}
    for name, value in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"n\n{value}\n")
    (tmp_path / "r/empty.csv").touch()
    for name, total in (("r/*.csv", 3), ("r/**/*.csv", 103)):
        assert query(f"SELECT sum(n) AS s FROM '{tmp_path}/{name}'")[0] == {"s": [total]}
    with pytest.raises(QueryError, match="r/old may have rows"):
        query(f"SELECT sum(n) FROM '{tmp_path}/r/'")
    for name in ("h", "h/*.csv", "h/**/*.csv"):
        assert query(f"SELECT * FROM '{tmp_path}/{name}'")[0] == {"n": ["01"], "y": ["a b"]}


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["10115", "01067"], ["10115", "01067"]),
        (["1,250", "3"], ["1,250", "3"]),
        (["1.250", "3"], ["1.250", "3"]),
        (["1,250", "3,5"], [1.25, 3.5]),
        (["1.5", "3,5"], ["1.5", "3,5"]),
        (["n/a", "3", ""], [None, 3, None]),
        (["#DIV/0!", "3"], ["#DIV/0!", "3"]),
        (["$5", "$10"], ["$5", "$10"]),
        (["+49301234567"], ["+49301234567"]),
        ([25 * "1"], [25 * "1"]),
        (["9007199254740993"], [9007199254740993]),
        (["9007199254740993", "1.5"], ["9007199254740993", "1.5"]),
        (["1234", "12E3"], ["1234", "12E3"]),
        (["1.5", "12E3"], ["1.5", "12E3"]),
        (["1e5"], ["1e5"]),
        (["1e-05", "1.2E3", "inf"], [1e-5, 1200, float("inf")]),
        (["1E999"], ["1E999"]),
        (["3.9", "3.10"], [3.9, 3.1]),
        (["+49", "+1"], ["+49", "+1"]),
        (["+2", "-1"], [2, -1]),
        (["INF"], ["INF"]),
        (['" a "', " b ", '" "', '""'], [" a ", "b", " ", None]),
        (['" "'], [" "]),
        (['" 5 "', '" "'], [5, None]),
        (["NA", "DE"], ["NA", "DE"]),
        (["TRUE", "false"], [True, False]),
        (["2026-02-28"], [date(2026, 2, 28)]),
        (["2026-02-28", "2026-02-30"], ["2026-02-28", "2026-02-30"]),
        (["2026-02-28T13:00:00+01:00"], [datetime.fromisoformat("2026-02-28 12:00")]),
        (["2 Jan 2026"], ["2 Jan 2026"]),
        (["", ""], [None, None]),
        (["01/02/2026"], ["01/02/2026"]),
        (['"a;\n\n""b"""'], ['a;\n\n"b"']),
    ],
)
def test_a_column_is_shown_with_a_type_only_if_every_cell_fits(read, cells, values):
    table, warnings = read("id;x\n" + "".join(f"a;{cell}\n" for cell in cells))
    assert (table["x"], warnings) == (values, "")


def test_between_commas_a_decimal_comma_needs_proof(read):
    content = 'a,b,c\n"1,2","3,4",1.250\n'
    assert read(content) == ({"a": ["1,2"], "b": ["3,4"], "c": [1.25]}, "")
    assert read('a,b\n"1,2","1.234,5"\n')[0] == {"a": [1.2], "b": [1234.5]}


@pytest.mark.parametrize("other", [".b.csv", "._b.csv"])
def test_a_hidden_file_of_a_directory_is_skipped(tmp_path, other):
    (tmp_path / "b.csv").write_text("a\n1\n")
    (tmp_path / other).write_text('{"b": 2}\n')
    found, warnings = query(f"SELECT * FROM '{tmp_path}'")
    assert found == {"a": [1]}
    assert f"skipped: 1, first {tmp_path / other}" in warnings


@pytest.mark.parametrize("other", ["a.json", "meta.json"])
def test_a_directory_of_csv_and_json_files_is_refused(tmp_path, other):
    (tmp_path / "b.csv").write_text("a\n1\n")
    (tmp_path / other).write_text('{"b": 2}\n')
    with pytest.raises(QueryError, match="may have rows, but cannot be read together"):
        query(f"SELECT * FROM '{tmp_path}'")


def test_a_file_may_have_one_column(read):
    assert read("note\na\nb;c\nd;e\nf\n") == ({"note": ["a", "b;c", "d;e", "f"]}, "")


def test_the_rest_of_a_file_decides_an_ambiguous_number(read):
    assert read("a,b\n1.250,x\n") == ({"a": [1.25], "b": ["x"]}, "")
    table, warnings = read("a;b\n1.250;0,5\n")
    assert table == {"a": [1250], "b": [0.5]}
    assert not warnings


@pytest.mark.parametrize(
    ("content", "name", "message"),
    [
        (CLEAN.encode("cp1252"), "a.csv", "not text in UTF-8 .*save it as UTF-8"),
        (
            f"{CLEAN}Tea,1,50\n",
            "a.csv",
            "line 4: the header in line 1 has 2 cells, but this row has 3",
        ),
        ("a,b\nx,y,z\nu,v,w\nq,r,s\n", "a.csv", "line 2: the header in line 1 has 2 cells"),
        ("price\n8,50\n9,50\n", "a.csv", "line 2: .*quotes"),
        (f'{CLEAN}Tea,"1\nPie,2\n', "a.csv", "line 4: a quoted cell"),
        (" \n", "a.csv", "it is empty"),
        ("[ ]", "a.json", "it is empty"),
        ('[{"a": 1},\n2]', "a.json", "line 2: it is not a JSON object"),
        ('[{"a": 1},\n{"a": 2}', "a.json", "line 2: it is not a JSON array"),
        ('[{"a": 1}]\n[{"a": 2}]', "a.json", "line 2: .*Text follows the array"),
        ('{"a":{"b":1,"b":2}}', "a.json", 'line 1: "b" is repeated in one object'),
        ('{"a": 1}\n{"a": \n', "a.json", "line 2: it is not a JSON object"),
        ("{}\n" + '{"a":' * 200 + "1" + "}" * 200, "a.json", "a.json: line 2: .*nested too deeply"),
    ],
)
def test_a_file_that_cannot_be_read_is_refused_with_its_line(read, content, name, message):
    with pytest.raises(QueryError, match=message):
        read(content, name)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_numbers_stay_numbers_beside_nan_and_the_infinities(read, encoding):
    lines = "".join(f'{{"a b": {x}}}\r\n \r\n' for x in (9, 100, "NaN", "-Infinity", "Infinity"))
    table, warnings = read(lines.encode(encoding), "a.jsonl")
    assert (repr(table["a b"]), warnings) == ("[9.0, 100.0, nan, -inf, inf]", "")


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(
    ("most", "odd"),
    [(100, '"n/a"'), (100, "true"), (100, "[1]"), (100, "9" * 20), (0.5, 2**53 + 1)],
)
def test_a_query_that_reads_a_misfit_among_json_numbers_fails(tmp_path, most, odd, is_split):
    for n, x in enumerate((odd, 9, most)):
        with (tmp_path / f"{n * is_split}.json").open("a") as file:
            file.write(f'{{"n": {n}, "A b": {x}, "o": {{"l": [1]}}, "z": null}}\n')
    with Warehouse() as warehouse:
        with pytest.raises(QueryError, match=r'^/.*0.json: line 1: "A b" .*replace the value'):
            warehouse.sql(f"""SELECT max("A b") FROM '{tmp_path}'""")
        assert warehouse.sql(f"SELECT sum(n) FROM '{tmp_path}'")[0].to_pylist() == [3]
        rest = warehouse.sql(f"SELECT * FROM '{tmp_path}' WHERE n > 0 ORDER BY n")
        assert rest.to_pydict() == {
            "n": [1, 2],
            "A b": [9, most],
            "o": 2 * [{"l": [1]}],
            "z": [None, None],
        }


def test_patterns_directories_and_parquet_are_tables(tmp_path):
    (folder := tmp_path / "all").mkdir()
    (folder / "a.csv").write_text("x,y\n1,2\n")
    (folder / "b.csv").write_text("y;x\n4;0,5\n")
    pq.write_table(pa.table({"x": [7]}), tmp_path / "c.parquet")
    for name, total in (("all/*.csv", 1.5), ("all/", 1.5), ("c.parquet", 7)):
        assert query(f"SELECT sum(x) AS s FROM '{tmp_path}/{name}'")[0] == {"s": [total]}


MIDNIGHT, NOON = (datetime.fromisoformat(f"2026-01-02 {x}") for x in ("00:00", "12:00"))


@pytest.mark.parametrize("names", ["ab", "ba"])
@pytest.mark.parametrize(
    ("suffix", "cells", "values", "warning"),
    [
        ("csv", ["8", "2.75"], [8.0, 2.75], ""),
        ("csv", ["10115", "01067"], ["10115", "01067"], ""),
        ("csv", ["1.50", "TRUE"], ["1.50", "TRUE"], ""),
        ("csv", ["n/a", "3"], [None, 3], ""),
        ("csv", ["", "3"], [None, 3], ""),
        ("csv", ["", "n/a"], [None, "n/a"], ""),
        ("csv", ["1,250", "0,5"], [1.25, 0.5], ""),
        ("csv", [2**53 + 1, 0.5], ["9007199254740993", "0.5"], ""),
        ("csv", [NOON.date(), NOON], [MIDNIGHT, NOON], ""),
        ("json", [8, 2.75], [8.0, 2.75], ""),
        ("json", ["true", '"a"'], ["true", "a"], ""),
        ("json", ["true", [1]], ["true", "[1]"], ""),
        ("json", ["null", 3], [None, 3], ""),
        ("json", [2**53 + 1, 3], [2**53 + 1, 3], ""),
        ("json", ['{"a":1}', '{"a":0.5,"b":1}'], [{"a": 1, "b": None}, {"a": 0.5, "b": 1}], ""),
        ("parquet", [8, 2.75], [8.0, 2.75], "is read as double"),
        ("parquet", [8, "a"], ["8", "a"], "is read as string"),
        ("parquet", [2**62, Decimal("0.5")], [Decimal(2**62), Decimal("0.5")], "as decimal"),
        ("parquet", [NOON.date(), NOON], [MIDNIGHT, NOON], "as timestamp"),
        ("parquet", [[1], [0.5]], [[1], [0.5]], "as list"),
    ],
)
def test_a_column_gets_a_type_that_fits_all_files(
    tmp_path, names, *, suffix, cells, values, warning
):
    for n, (name, x) in enumerate(zip(names, cells, strict=True)):
        path = tmp_path / f"{name}.{suffix}"
        if suffix == "parquet":
            pq.write_table(pa.table({"n": [n], "x": [x]}), path)
        else:
            path.write_text(f"n;x\n{n};{x}\n" if suffix == "csv" else f'{{"n":{n},"x":{x}}}')
    table, warnings = query(f"SELECT x FROM '{tmp_path}' ORDER BY n")
    assert [(type(x), x) for x in table["x"]] == [(type(x), x) for x in values]
    assert warning in warnings if warning else not warnings


@pytest.mark.parametrize(
    ("name", "read", "other", "skipped"),
    [
        ("", "a.parquet", "old/b.parquet", "old"),
        ("", "b.parquet", "a/a.csv", "a"),
        ("", "a.parquet", "b.parquet/part.parquet", "b.parquet"),
        ("", "k=1/a.parquet", "k=1/old/b.parquet", "k=1/old"),
        ("", "a.parquet", "b.PARQUET", "b.PARQUET"),
        ("", "b.parquet", "a.csv", "a.csv"),
        ("*", "b.parquet", "a.csv", "a.csv"),
        ("*", "a.parquet", "b.csv", "b.csv"),
        ("**", "old/a.parquet", "b.parq", "b.parq"),
        ("", "a.parquet", "_temporary/0/b.parquet", None),
        ("", "a.parquet", "_SUCCESS", None),
        ("*.parquet", "a.parquet", "old/b.parquet", None),
    ],
)
def test_data_that_would_be_skipped_beside_parquet_files_is_refused(
    tmp_path, name, read, other, skipped
):
    for n, path in enumerate([tmp_path / read, tmp_path / other]):
        path.parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(pa.table({"n": [n]}), path)
    text = f"SELECT n FROM '{tmp_path}/{name}'"
    if skipped:
        with pytest.raises(QueryError, match=f"{tmp_path / skipped} may have rows"):
            query(text)
    else:
        assert query(text) == ({"n": [0]}, "")


def test_a_directory_whose_files_are_all_in_plain_subdirectories_names_the_pattern(tmp_path):
    (tmp_path / "old").mkdir()
    pq.write_table(pa.table({"n": [1]}), tmp_path / "old/a.parquet")
    with pytest.raises(QueryError, match=re.escape(f"'{tmp_path}/**/*.parquet'")):
        query(f"SELECT * FROM '{tmp_path}/'")


def test_a_pattern_finds_parquet_files_in_all_subdirectories(tmp_path):
    for n, name in enumerate(["a.parquet", "old [1]/a.parquet", "k=a%20b/a.parquet"]):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        pq.write_table(pa.table({"n": [n]}), tmp_path / name)
    text = f"SELECT * FROM '{tmp_path}/**/*.parquet' ORDER BY n"
    assert query(text) == ({"n": [0, 1, 2], "k": [None, None, "a b"]}, "")
    pq.write_table(pa.table({"n": [[1]]}), tmp_path / "b.parquet")
    with pytest.raises(QueryError, match=r'"n" is int64 in .*a.parquet and list.* in .*b.parquet'):
        query(text)


def test_a_new_file_in_a_directory_is_read_and_its_missing_column_is_named(tmp_path):
    text, warnings = f"SELECT * FROM '{tmp_path}'", []
    with Files() as files:
        for name, content in (("a.csv", "n,x\n1,a\n"), ("b.csv", "n\n2.5\n")):
            (tmp_path / name).write_text(content)
            table = plan(text, datafusion.SessionContext(), files, warnings).to_pydict()
    assert table == {"n": [1, 2.5], "x": ["a", None]}
    assert 'b.csv: the column "x" is missing' in warnings[0]


@pytest.mark.parametrize(
    "rows",
    [
        [("a", '"'), ("b", "c"), ("d", '"')],
        [('"', "a"), ('"', "b")],
        [('"', '"'), ("a", "b")],
        [("a", '"'), ('"', "b")],
        [("a", '"Hi" she said'), ("b", '"open')],
    ],
)
def test_a_tsv_file_with_stray_quotes_is_refused_with_line_and_remedy(read, rows):
    with pytest.raises(QueryError, match=r'a.tsv: line 2: .*(as ""|put quotes around)'):
        read("x\ty\n" + "".join(f"{x}\t{y}\n" for x, y in rows), "a.tsv")


@pytest.mark.parametrize(
    ("content", "name", "warning"),
    [
        ('x,y\na,"Main Street\nBonn, Germany"\n', "a.csv", ""),
        ('x\n""\na\n', "a.csv", "only empty cells are skipped: 1"),
        ('x\ty\na\t"two\nlines"\n', "a.tsv", ""),
    ],
)
def test_standard_quotes_join_lines(read, content, name, warning):
    table, warnings = read(content, name)
    assert len(table["x"]) == 1
    assert warning in warnings if warning else not warnings


@pytest.mark.parametrize(
    ("content", "name"), [('x,y\na,"\nb,c\nd,"\n', "a.csv"), ('x\ty\na\t"big\nb\t5"\n', "a.tsv")]
)
def test_quotes_that_may_hide_rows_are_refused(read, content, name):
    with pytest.raises(QueryError, match="line 2: quotes join lines 2 to"):
        read(content, name)
    assert len(read(f"sep={content[1]}\n{content}", name)[0]["x"]) == 1


def test_quoted_text_is_read_exactly_and_other_text_is_trimmed(read):
    rng, lines, expected = random.Random(1), ["a,b,c"], {"a": [], "b": [], "c": []}
    for _ in range(50):
        cells = []
        for values in expected.values():
            text = "".join(rng.choices(' ",\nx', k=rng.randint(1, 5)))
            cell, value = rng.choice([('"' + text.replace('"', '""') + '"', text), ('x" ', 'x"')])
            cells.append(" " * rng.randrange(3) + cell)
            values.append(value)
        lines.append(",".join(cells))
    assert read("\n".join(lines))[0] == expected


def written(form, table, *, is_terminal=False):
    class Result:
        stream = staticmethod(lambda _, stop=None: contextlib.nullcontext(table.to_reader()))

    class File(io.BytesIO):
        isatty = staticmethod(lambda: is_terminal)

    write_result(Result(), "", form, file := File())
    return file.getvalue().decode().splitlines()


def test_csv_has_no_formulas_unless_it_is_raw(capsys):
    table = pa.table({"=a": ["=1+1", "-1+1", "@x", "-1.5", None], "n": [-1] * 5})
    assert written("csv", table) == [
        '"\'=a","n"', '"\'=1+1",-1', '"\'-1+1",-1', '"\'@x",-1', '"-1.5",-1', ",-1",
    ]  # fmt: skip
    assert "4; --raw" in capsys.readouterr().err
    assert written(RAW_CSV, table)[:2] == ['"=a","n"', '"=1+1",-1']


def test_json_keeps_repeated_columns_and_counts_what_it_cannot_express(capsys):
    table = pa.table([[1], [2], [float("inf")]], names=["a", "a", "a_1"])
    assert written("json", table) == ['{"a_1_1":1,"a":2,"a_1":null}']
    assert re.search(r'(?s)named "a".*written as null: 1', capsys.readouterr().err)


@pytest.mark.parametrize("form", ["table", "chart", "csv", "json"])
def test_no_escape_sequence_reaches_a_terminal(form):
    text = "".join(written(form, pa.table({"\x1b[2Ja": ["\x1b]0;é\x07\x9b"]}), is_terminal=True))
    assert "é" in text
    assert text.isprintable()


@pytest.mark.parametrize("indent", [None, 2])
def test_a_json_array_is_a_table(read, indent):
    rows = [{"dish": dish, "price": price} for dish, price in zip(*MENU.values(), strict=True)]
    assert read(f"\n {json.dumps(rows, indent=indent)}".encode("utf-16"), "a.json") == (MENU, "")


def test_local_dates_are_recognised_and_other_texts_are_not():
    dates = [
        "Jan 1 2000", "Sept. 3rd, 2001", "Jan-01-2000", "01JAN2000", "Jan 2000", "Jan-00", "2000-Jan-01",
        "1. März 2000", "1 de enero de 2000", "1/2/2000 3:04 PM", "Sat, 01 Jan 2000 10:00:00 GMT",
        "Sat Jan  1 10:00:00 UTC 2000", "10/Oct/2000:13:55:36 -0700", "2000年1月2日", "Q1 2000",
    ]  # fmt: skip
    texts = [*dates, "May", "Route 66", "Windows 2000", "12 Main Street", "2000-01-02"]
    assert list(filter(is_local_date, texts)) == dates


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("text", "code", "said"),
    [
        ("dish FROM 'a.csv'", 0, "Soup"),
        ("x FROM 'a.csv'", 2, "dish"),
        ("1 FROM log", 5, "no cluster"),
    ],
)
def test_only_a_query_of_a_log_needs_a_cluster(tmp_path, text, code, said):
    (tmp_path / "a.csv").write_text(CLEAN)
    done = run_raftdeck("sql", f"SELECT {text}", cwd=tmp_path)
    assert (done.returncode, said in done.stdout + done.stderr) == (code, True)


@pytest.mark.process
@pytest.mark.long(3)
def test_a_query_of_a_file_needs_no_quorum(tmp_path):
    (tmp_path / "a.csv").write_text(CLEAN)
    with LocalCluster.launch(ClusterSpec("files", tmp_path / "data", 1)) as cluster:
        cluster.wait_ready()
        cluster.node.kill("all")
        with Warehouse(cluster) as warehouse:
            assert warehouse.sql(f"SELECT * FROM '{tmp_path}/a.csv'").to_pydict() == MENU


def test_a_warehouse_without_a_cluster_has_files_and_no_logs(tmp_path):
    (tmp_path / "a.csv").write_text(CLEAN)
    with Warehouse() as warehouse:
        assert warehouse.sql(f"SELECT * FROM '{tmp_path}/a.csv'").to_pydict() == MENU
        with pytest.raises(QueryError, match="logs need a cluster"):
            warehouse.frame("orders")


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("table", ["orders", "orders AS OF OFFSET 1"])
def test_an_unknown_table_has_its_own_error_and_the_command_says_that_no_cluster_runs(table, home):
    text = f"SELECT * FROM {table}"
    with Warehouse() as warehouse, pytest.raises(UnknownTableError, match="orders"):
        warehouse.sql(text)
    done = run_raftdeck("sql", text)
    assert done.returncode == Exit.NO_CLUSTER
    assert "It is not a file, and" in done.stderr
    assert "the logs are" not in done.stderr


@pytest.mark.parametrize("logs", ["orders", None])
def test_the_sql_page_offers_telemetry_only_if_its_table_is_unknown(logs):
    answer = Answer(FIRST_QUERY, problem="any words", logs=logs)
    page = "\n".join(map(plain, sql_page(View(), Size(80, 20), answer)))
    assert ("this cluster: orders" in page, "any words" in page) == (bool(logs), not logs)


@pytest.mark.parametrize("size", [1, 2, 3, 7])
def test_a_json_array_may_be_cut_into_pieces_anywhere(size):
    def items(text):
        pieces = (text[at : at + size] for at in range(0, len(text), size))
        return list(_items_of(pieces, Path("a.json")))

    first = r'{"a": [-Infinity, 1.5e-3, true, null], "b": "a long text, with ] and \ud83c\udf55"}'
    assert items(f" [{first} ,\n\n {{\n}},{{}}]\n") == [(1, first), (3, "{\n}"), (4, "{}")]
    with pytest.raises(TextError, match=r"line 2: .*Expecting value \(column 11\)"):
        items(f'[{first},\n{{}}, {{"a": ?}}, {first}]')


def test_ten_times_the_columns_need_no_more_batches(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_files, "_BATCH_CHARACTERS", 1_000)
    batches = []
    for width in (3, 30):
        rows = [[f"c{at}" for at in range(width)], *[["1234"] * width] * 1_000]
        (path := tmp_path / "wide.csv").write_text("\n".join(map(",".join, rows)))
        csv_files.convert_csv({path: {}}, target := tmp_path / "wide.parquet")
        batches.append(pq.read_metadata(target).num_row_groups)
    assert batches == [3, 3]


def test_only_a_json_line_that_may_repeat_a_name_is_searched_for_one(tmp_path, monkeypatch):
    searched = []
    monkeypatch.setattr(json_files, "_repeated", searched.append)
    (path := tmp_path / "menu.jsonl").write_text('{"a": 1, "b": 2}\n{"a": 1, "a": 1}\n')
    json_files.convert_json({path: {}}, tmp_path / "copy.jsonl")
    assert [line.strip() for line in searched] == ['{"a": 1, "a": 1}']
