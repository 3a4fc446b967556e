"""A query of a file with doubtful cells is right, or refused with a remedy that works."""

import json
import random
import re
from datetime import date

import pytest
from raftdeck import Record

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.figures import Figures
from cluster.services.sql.warehouse import Warehouse
from tests.support.dlog import write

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


def test_decimal_numbers_are_numbers_even_with_a_final_zero(ask):
    content = "id,x\na,3.5\nb,3.10\nc,2.25\n"
    assert ask(content, "SELECT max(x) FROM FILE") == [3.5]
    assert ask(content, "SELECT x FROM FILE ORDER BY x") == [2.25, 3.1, 3.5]


def file_of(cells, name):
    if name == "t.csv":
        return "id;x\n" + "".join(f"{at};{x}\n" for at, x in enumerate(cells))
    return "\n".join(json.dumps({"id": at, "x": x}) for at, x in enumerate(cells))


@pytest.mark.parametrize("name", ["t.csv", "t.jsonl"])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT 1 FROM FILE WHERE x > '2026-01-01'",
        "SELECT 1 FROM FILE WHERE x = '2026-01-09'",
        "SELECT 1 FROM FILE WHERE x BETWEEN '2026-01-01' AND '2026-02-01'",
        "SELECT 1 FROM FILE WHERE x > DATE '2026-01-01'",
        "SELECT date_trunc('month', x) FROM FILE",
        "SELECT max(upper(x)) FROM FILE",
        "SELECT x || '' AS y FROM FILE ORDER BY y",
        "SELECT min(substr(x, 1, 10)) FROM FILE",
    ],
)
def test_a_query_that_needs_the_value_of_a_local_date_is_refused(ask, query, name):
    text = refusal(ask, file_of(["9.1.2026", "10.2.2026", "3.12.2025"], name), query, name)
    assert re.search(r"line \d: .* has '9.1.2026'.* to_date\(", text)


@pytest.mark.parametrize(
    ("cells", "test"),
    [
        (["9:15", "10:30"], "x > '10:00'"),
        (["9", "100", "pending"], "x > 'a'"),
        (["9", "100", "pending"], "x > '2026-01-01'"),
        (["9", "9.1.2026"], "x = '2026-01-09'"),
    ],
)
def test_a_comparison_that_suits_no_reading_is_refused_with_a_line(ask, cells, test):
    text = refusal(ask, file_of(cells, "t.csv"), f"SELECT 1 FROM FILE WHERE {test}")
    assert "t.csv: line " in text


def test_many_words_do_not_make_9_the_maximum(ask):
    cells = ["9", "100", "open", "late", "void", "held", "lost"]
    query = "SELECT max(x) FROM FILE WHERE id < 2"
    assert ask(file_of(cells, "t.csv"), query) == [100]
    assert "would be above" in refusal(ask, file_of(cells, "t.jsonl"), query, "t.jsonl")


def test_the_last_string_of_a_json_file_decides_too(ask):
    content = file_of([*["999"] * 1_000, "1000"], "t.jsonl")
    assert "would be above" in refusal(ask, content, "SELECT max(x) FROM FILE", "t.jsonl")


@pytest.mark.long(10)
def test_the_last_string_of_a_log_decides_too(admin, warehouse):
    write(admin, [Record(b'{"x": "999"}')] * 1_000, partition=0)
    assert warehouse.sql("SELECT max(x) FROM log")[0].to_pylist() == ["999"]
    write(admin, [Record(b'{"x": "1000"}')], partition=0)
    with pytest.raises(QueryError, match="would be above"):
        warehouse.sql("SELECT max(x) FROM log")


@pytest.mark.parametrize("name", ["t.csv", "t.jsonl"])
def test_words_beside_numbers_in_order_are_sorted_but_are_no_maximum(ask, name):
    cells = ["1984", "2012", "Alien"]
    content = file_of(cells[::-1], name)
    assert ask(content, "SELECT x FROM FILE ORDER BY lower(x)", name) == cells
    assert ask(content, "SELECT x FROM FILE WHERE x >= 'A'", name) == ["Alien"]
    assert "AS VARCHAR" in refusal(ask, content, "SELECT max(x) FROM FILE", name)


def test_sorting_is_doubtful_exactly_if_the_numbers_have_another_order_as_text():
    rng = random.Random(1)
    for _ in range(2_000):
        texts = [
            rng.choice(["", "", "", "-"])
            + f"{rng.randrange(120):0{rng.randrange(1, 4)}}"
            + rng.choice(["", "", ".5", ".25"])
            for _ in range(rng.randrange(1, 6))
        ]
        figures = Figures()
        for text in texts:
            figures.add(text)
        numbers = [float(x) for x in sorted(texts)]
        assert bool(figures.misled_usages()) == (numbers != sorted(numbers)), texts


def test_a_filter_on_the_word_is_refused_with_its_cause_and_a_conversion_that_works(ask):
    query = "SELECT sum({}) FROM FILE WHERE price <> 'pending'"
    content = 'item,price\na,9.50\nb,"1,250.00"\nc,pending\n'
    text = refusal(ask, content, query.format("price"))
    assert text.startswith('the query uses "price" both as text')
    assert ask(content, query.format(re.search(r"with (TRY_CAST.*?)\. To", text)[1])) == [1259.5]


@pytest.mark.parametrize(
    ("cells", "total"),
    [
        (["9", "100", "pending", "1,250"], 1359),
        (["9", "pending", "$100"], 109),
        (["$9", "$1,250"], 1259),
        (["1e3", "2.5", "pending"], 1002.5),
        (["2.5", "100", "1,5"], None),
        (["5 kg", "500 g"], None),
        (["9", "pending", "5k"], None),
    ],
)
def test_a_refusal_names_a_cast_only_if_that_reads_every_number(ask, cells, total):
    content = file_of(cells, "t.csv")
    text = refusal(ask, content, "SELECT sum(x) FROM FILE")
    call = re.search(r"values with (.*?)(?: or |\. To)", text)
    assert (call and ask(content, f"SELECT sum({call[1]}) FROM FILE")[0]) == total


@pytest.mark.parametrize("cells", [["9.5", "9.50", "10"], ["5", "+5", "10"]])
def test_two_spellings_of_a_number_are_one_value(ask, cells):
    assert ask(file_of(cells, "t.csv"), "SELECT count(DISTINCT x) FROM FILE") == [2]


TIMES = [
    ["2026-01-01T10:00:00Z", "2026-01-01T10:00:00.500Z"],
    ["2026-01-01T10:00:00+02:00", "2026-01-01T09:00:00Z"],
]


@pytest.mark.parametrize("times", TIMES)
def test_the_times_of_json_are_sorted_as_times(ask, times):
    query = "SELECT id FROM FILE ORDER BY x"
    assert ask(file_of(times, "t.jsonl"), query, "t.jsonl") == [0, 1]
    assert "AS TIMESTAMP" in refusal(ask, file_of([*times, "soon"], "t.jsonl"), query, "t.jsonl")


@pytest.mark.parametrize("time", ["2026-01-01 10:00:00", "2026-01-01 10:00"])
def test_a_time_of_json_is_compared_with_one_in_another_form(ask, time):
    content = file_of(["2026-01-01T09:00:00", "2026-01-01T11:00:00"], "t.jsonl")
    assert ask(content, f"SELECT id FROM FILE WHERE x > '{time}'", "t.jsonl") == [1]
    assert ask(content, "SELECT max(x) FROM FILE", "t.jsonl") == ["2026-01-01T11:00:00"]


@pytest.mark.long(10)
@pytest.mark.parametrize("times", TIMES)
def test_the_times_of_a_log_are_sorted_as_times(admin, warehouse, times):
    values = file_of(times, "t.jsonl").encode().splitlines()
    write(admin, [Record(x) for x in values], partition=0)
    assert warehouse.sql("SELECT id FROM log ORDER BY x")[0].to_pylist() == [0, 1]


@pytest.mark.parametrize("member", ["x['p']", "x.p", "t.x.p", "x['l'][1]"])
@pytest.mark.parametrize("cells", [["9", "100"], ["9.1.2026", "10.2.2026"]])
def test_nested_strings_are_not_sorted_as_text(ask, member, cells):
    content = file_of([{"p": x, "l": [x], "word": "a"} for x in cells], "t.jsonl")
    text = refusal(ask, content, f"SELECT max({member}) FROM FILE t", "t.jsonl")
    assert f"'{cells[0]}'" in text
    assert ask(content, "SELECT max(x['word']) FROM FILE", "t.jsonl") == ["a"]


@pytest.mark.parametrize(
    ("content", "name"),
    [
        ("p\n9\n10\n100\n119\n", "t.csv"),
        ("k,q,p\na,1,9\nb,5,10\nc,7,100\nAll,13,119\n", "t.csv"),
        ('{"k": "a", "p": 9}\n{"k": "b", "p": 110}\n{"k": "Total", "p": 119}', "t.jsonl"),
    ],
)
def test_both_conditions_of_a_refused_total_work(ask, content, name):
    query = "SELECT sum(p) FROM FILE"
    text = refusal(ask, content, query, name)
    without, counted = re.findall(r"WHERE \(.*?\)", text)
    assert ask(content, f"{query} {without}", name) == [119]
    assert ask(content, f"{query} {counted}", name) == [238]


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
        "SELECT 'Total' AS item, sum(price) FROM FILE",
        "SELECT sum(price) FROM FILE WHERE CAST(price AS VARCHAR) <> 'Total'",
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
        "a,9\nTotal Recall,100\nb,10",
        "a,9\nb,110\nTotal sales,125",
        "a,9\nb,110\nEverything,119",
        "a,9\nb,110\n,119\nExported 2026,",
        "a,9\nb,110\nIn all,119\nExported 2026,",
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


@pytest.mark.parametrize("last", ["Suma,30,3", ",30,3\nExported 2026,,", "Total sales,35,3"])
def test_the_total_of_two_rows_is_refused(ask, last):
    text = refusal(ask, f"item,n,m\na,10,1\nb,20,2\n{last}\n", "SELECT sum(n) FROM FILE")
    assert "t.csv: line 4 " in text


@pytest.mark.parametrize(
    "numbers", [(1, 2, 3), (2, 3, 5), (10, 20, 30), (50, 50, 100), (70, 0, 70), (20, 30, 50, 7)]
)
def test_an_ordinary_row_that_equals_a_sum_is_data(ask, numbers):
    content = "item,n\n" + "".join(f"{x},{n}\n" for x, n in zip("abcd", numbers, strict=False))
    assert ask(content, "SELECT sum(n) FROM FILE") == [sum(numbers)]


def test_a_first_line_of_years_is_a_header_only_if_the_query_says_so(ask):
    content = "2019,2020\n2021,2022\n"
    assert "line 1 has '2019', so it may be data" in refusal(
        ask, content, "SELECT count(*) FROM FILE"
    )
    assert ask(content, 'SELECT sum("2019") FROM FILE') == [2021]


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
