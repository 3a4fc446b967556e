"""A query of a file with doubtful cells is right, or refused with a remedy that works."""

from __future__ import annotations

import json
import re
from datetime import date

import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.warehouse import Warehouse

PENDING = "item,price\na,9\nb,10\nc,100\nd,pending\n"
TOTAL = "item,price\na,9\nb,10\nc,100\nTotal,119\n"


@pytest.fixture
def ask(tmp_path):
    def ask(content, query, name="t.csv"):
        (tmp_path / name).write_text(content)
        with Warehouse(threads=1) as warehouse:
            table = warehouse.sql(query.replace("FILE", f"'{tmp_path / name}'"))
            assert not warehouse.warnings
        return table[0].to_pylist()

    return ask


def refusal(ask, *arguments):
    with pytest.raises(QueryError) as error:
        ask(*arguments)
    return str(error.value)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT max(price) FROM FILE",
        "SELECT sum(price) FROM FILE",
        "SELECT item FROM FILE WHERE price > 9",
        "SELECT * FROM FILE ORDER BY 2",
        "SELECT item, price AS p FROM FILE ORDER BY p",
        "WITH w(a, b) AS (SELECT * FROM FILE) SELECT max(b) FROM w",
        "SELECT max(x) FROM (SELECT price AS x FROM FILE UNION ALL SELECT NULL)",
        "SELECT rank() OVER (ORDER BY price) FROM FILE",
        "SELECT max(nullif(price, 'pending')) FROM FILE",
        "SELECT max(price) FROM FILE WHERE price LIKE '1%'",
    ],
)
def test_a_query_that_needs_the_number_of_a_word_is_refused(ask, query):
    assert re.search(r"t.csv: line 5: .* has 'pending' among numbers", refusal(ask, PENDING, query))


@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT max(price) FROM FILE WHERE item <> 'd'", [100]),
        ("SELECT price FROM FILE WHERE price > 9 AND item < 'd' ORDER BY price", [10, 100]),
        ("SELECT count(*) FROM FILE", [4]),
        ("SELECT price FROM FILE ORDER BY item", ["9", "10", "100", "pending"]),
        ("SELECT item FROM FILE WHERE price = 'pending'", ["d"]),
        ("SELECT TRY_CAST(price AS INT) AS price FROM FILE ORDER BY price", [9, 10, 100, None]),
        ("SELECT max(price) FROM (SELECT TRY_CAST(price AS INT) AS price FROM FILE)", [100]),
        ("SELECT min(CAST(price AS VARCHAR)) FROM FILE", ["10"]),
    ],
)
def test_a_query_that_does_not_need_it_is_answered(ask, query, values):
    assert ask(PENDING, query) == values


@pytest.mark.parametrize(
    ("cells", "most"),
    [
        (["9", "100", *["pending"] * 9], 100),
        (["9,5", "1.000,5", "#DIV/0!"], 1000.5),
        (["$9", "$100"], 100),
        (["9,50 €", "100,25 €"], 100.25),
        (["(900)", "100"], 100),
        (["1,250", "3"], 1250),
        (["007", "9", "100"], 100),
        (["9.1.2026", "10.2.2026"], date(2026, 2, 10)),
        (["12/31/2025", "1/2/2026"], date(2026, 1, 2)),
        (["Jan 2 2000", "Feb 1 2000"], date(2000, 2, 1)),
        (["2026-01-09", "soon"], date(2026, 1, 9)),
    ],
)
def test_the_conversion_that_a_refusal_names_gives_the_right_maximum(ask, cells, most):
    content = "id;x\n" + "".join(f"a;{x}\n" for x in cells)
    text = refusal(ask, content, "SELECT max(x) FROM FILE")
    call = re.search(r"line \d+: .* with (\w+\(.*?\))(?: or |\. )", text)[1]
    assert ask(content, f"SELECT max({call}) FROM FILE") == [most]


@pytest.mark.parametrize(
    "cells", [["01067", "10115"], ["09:15", "10:30"], ["10.0.0.1", "10.0.0.2"], ["Ada", "Bo"]]
)
def test_text_that_sorts_correctly_is_sorted(ask, cells):
    content = "id;x\n" + "".join(f"a;{x}\n" for x in reversed(cells))
    assert ask(content, "SELECT x FROM FILE ORDER BY x") == cells


def test_numbers_that_may_be_versions_are_added_but_not_sorted(ask):
    content = "id,x\na,3.9\nb,3.10\n"
    assert ask(content, "SELECT sum(x) FROM FILE") == [7]
    text = refusal(ask, content, "SELECT x FROM FILE ORDER BY x")
    as_number, as_version = re.search(r"numbers by (.*), and versions by (.*)", text).groups()
    assert ask(content, f"SELECT id FROM FILE ORDER BY {as_number}") == ["b", "a"]
    assert ask(content, f"SELECT id FROM FILE ORDER BY {as_version}") == ["a", "b"]


def test_the_local_dates_of_json_are_shown_but_not_compared(ask):
    content = "\n".join(json.dumps({"day": x}) for x in ("2026-01-01", "9.1.2026"))
    assert ask(content, "SELECT day FROM FILE", "t.jsonl") == ["2026-01-01", "9.1.2026"]
    for query in ("SELECT max(day) FROM FILE", "SELECT 1 FROM FILE WHERE day = '2026-01-09'"):
        assert "line 2: \"day\" has '9.1.2026'" in refusal(ask, content, query, "t.jsonl")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT sum(price) FROM FILE",
        "SELECT count(*) FROM FILE",
        "SELECT item FROM FILE ORDER BY price DESC LIMIT 1",
        "SELECT item FROM FILE WHERE item <> 'Total' AND price > (SELECT avg(price) FROM FILE) + 0 * (SELECT count(*) FROM FILE)",
        "SELECT price / (SELECT sum(price) FROM FILE) FROM FILE WHERE item <> 'Total'",
    ],
)
def test_a_query_that_counts_a_total_is_refused(ask, query):
    assert "t.csv: line 5 looks like a total" in refusal(ask, TOTAL, query)


@pytest.mark.parametrize(
    ("query", "values"),
    [
        ("SELECT item FROM FILE", ["a", "b", "c", "Total"]),
        ("SELECT sum(price) FROM FILE WHERE item IN ('a', 'b')", [19]),
        ("SELECT sum(price) FILTER (WHERE item <> 'Total') FROM FILE", [119]),
        ("WITH w AS (SELECT * FROM FILE) SELECT sum(price) FROM w WHERE price < 101", [119]),
        ("SELECT (SELECT count(*) FROM FILE WHERE item LIKE '_')", [3]),
        ("SELECT sum(price) FROM FILE WHERE (item = 'Total' OR true)", [238]),
    ],
)
def test_a_query_that_lists_a_total_or_decides_about_it_is_answered(ask, query, values):
    assert ask(TOTAL, query) == values


@pytest.mark.parametrize(
    "rows",
    [
        "a,9\nb,110\nTotal:,120",
        "Total,119\na,9\nb,110",
        "a,9\nb,110\n,119",
        "a,4\nb,5\nSubtotal A,9\nc,10\nd,100\nB total,110\nGrand Total,119",
        "a,9\nb,110\nSumme,119\nSource: shop,",
        "a,9\nb,10\nTotal Recall,100",
    ],
)
def test_the_conditions_that_refusals_name_leave_out_every_total(ask, rows):
    content, query = f"item,price\n{rows}\n", "SELECT sum(price) FROM FILE WHERE true"
    for _ in range(rows.count("\n")):
        try:
            ask(content, query)
        except QueryError as error:
            query += " AND " + re.search(r"out with WHERE (\(.*?\))", str(error))[1]
    assert ask(content, query) == [119]


@pytest.mark.parametrize(
    ("content", "cause"),
    [("a,9\nb,10\n", "line 1 has '9', so it may be data"), ("a;b,c\nd;e,f\n", "both ';' and ','")],
)
def test_an_uncertain_header_needs_a_name_or_a_declared_separator(ask, content, cause):
    text = refusal(ask, content, "SELECT count(*) FROM FILE")
    assert cause in text
    assert ask(content, "SELECT count(a) FROM FILE") == [1]
    assert ask(f"{text[-5:]}\n{content}", "SELECT count(*) FROM FILE") == [1]


@pytest.mark.parametrize("head", ["item,price,n\n,EUR,", "Item,Sales,\nitem,price,n"])
def test_a_second_line_of_the_header_is_not_counted(ask, head):
    text = refusal(ask, f"{head}\na,9,1\nb,10,1\n", "SELECT count(*) FROM FILE")
    assert "line 2 may be a part of the header" in text


def test_numbers_in_json_strings_are_not_sorted_as_text(ask):
    content = '{"x": "9"}\n{"x": "100"}'
    text = refusal(ask, content, "SELECT max(x) FROM FILE", "t.jsonl")
    call = re.search(r"line 1: .* write (TRY_CAST.*), and", text)[1]
    assert ask(content, f"SELECT max({call}) FROM FILE", "t.jsonl") == [100]


def test_no_query_reads_one_of_two_columns_with_the_same_name_by_chance(ask):
    assert "price_2" in refusal(ask, "price,price\n1,2\n", "SELECT price FROM FILE")
    assert ask("price,price\n1,2\n", "SELECT price_2 FROM FILE") == [2]
