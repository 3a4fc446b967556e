"""The parts of the analytics that need no cluster: columns, our clauses, and the streaming operators."""

import json
from collections import defaultdict

import msgspec
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.client.dlog.errors import LogError
from cluster.services.sql import rows
from cluster.services.sql.catalog import Columns, View
from cluster.services.sql.clauses import Use, moment_of, uses_in
from cluster.services.sql.segments import build_index, search
from cluster.services.sql.windows import Operator, Result, State
from dashboard.presenter import view as screen
from dashboard.presenter.pages.sql import Answer, chart_lines, sql_page
from node.dlog.records import Batch, Head, Origin, Record, Totals, pack

COLUMNS: Columns = {"n": "int", "x": "float", "s": "text", "b": "bool"}


def table_of(*values):
    head = Head(0, 1, 0, len(values), (1,), 0, Totals(0, 7, 7), Origin(), 0, 0)
    return rows.with_columns(
        rows.base_rows([Batch(head, pack([*map(Record, values)]))], 0), COLUMNS
    )


@pytest.mark.parametrize(
    "odd",
    [
        None, b"", b"\xff", b"[1]", b"7", b'{"n": "text"}', b'{"n": 1.5}', b'{"n": 9}{"n": 9}', b'{"n": 9,}',
        b'{"n": 99999999999999999999}', b'{"x": NaN}', b'{"n": true}', b'{"b": 1}', b'{"x": 1e999}',
    ],
)  # fmt: skip
def test_an_odd_value_has_no_fields_and_disturbs_no_other_row(odd):
    table = table_of(b'{"n": 1, "x": 2}', odd, b'{"s": "a", "b": true}')
    assert [[*row.values()] for row in table.select([*COLUMNS]).to_pylist()] == [
        [1, 2.0, None, None],
        [None] * 4,
        [None, None, "a", True],
    ]
    may_hide_fields = odd not in (None, b"", b"\xff", b"[1]", b"7")
    assert table[rows.UNREAD].is_valid().to_pylist() == [False, may_hide_fields, False]
    stored = table["value"].cast(pa.binary())[1].as_py()
    assert (table["_value"][1].as_py() if stored is None else stored) == odd


def test_columns_come_from_the_first_records():
    table = table_of(
        b'{"a": 1, "b": 1, "key": 1, "c": [1], "_d": 1, "e": "n/a"}',
        b'{"a": 1.5, "b": 9007199254740993, "e": 5}',
    )
    assert rows.columns_in([table]) == {
        "a": "float",
        "b": "int",
        "value.key": "int",
        "_d": "int",
        "e": "int",
    }


@pytest.mark.parametrize(
    ("value", "warning"),
    [
        ('{"x": 100}\r'.encode("utf-8-sig"), ""),
        ('{"x": 100}'.encode("utf-16-le"), ""),
        ('{"x": 100}'.encode("utf-16"), "the value is not UTF-8, and is read as hex digits"),
        ('{"x": 100, "s": "Crème"}'.encode("cp1252"), '"s" is not UTF-8'),
        (b'{"x": 100, "ratio": NaN}', ""),
        (b'{"x": 100, "s": 7}', ""),
        (b'{"x": 100, "s": [NaN]}', ""),
    ],
)
def test_a_flaw_hides_no_other_field_and_is_counted(value, warning):
    table, unread = table_of(b'{"x": 1}', value), rows.Unread()
    unread.add(table)
    assert table["x"].to_pylist() == [1, 100]
    assert warning in str(unread.warnings("log")) if warning else not unread.warnings("log")


@pytest.mark.parametrize(
    ("query", "rewritten", "uses"),
    [
        ("FROM Log, 'log AS OF OFFSET 1' -- other", None, [Use("log")]),
        ("FROM log as of offset 7 WHERE", 'FROM "log@0" AS "log" WHERE', [Use("log", offset=7)]),
        ("FROM log MATCHING 'it''s' x", 'FROM "log@0" x', [Use("log", words="it's")]),
        (
            "FROM \"a-B\" AS OF '2026-12-24' MATCHING 'x' AS y",
            'FROM "a-B@0" AS y',
            [Use("a-B", moment_of("2026-12-24T01:00+01:00"), words="x")],
        ),
    ],
)
def test_our_clauses_become_tables(query, rewritten, uses):
    text, tables = uses_in(query, ["log", "other", "a-B"])
    assert (text, [*tables.values()]) == (rewritten or query, uses)


@pytest.mark.parametrize(
    "text",
    [
        "$$ log AS OF OFFSET 1 $$",
        "$tag$ it's $$ log $tag$",
        r"E'it\'s log MATCHING ''x'''",
        r"'ends with \'",
        "/* outer /* inner */ log AS OF OFFSET 1 */ 1",
        "1 AS `log MATCHING 'x'`",
        "1 AS `it's`",
        '1 AS "the ""log"""',
        "1 AS log$1",
    ],
)
def test_strings_comments_and_quoted_names_are_not_rewritten(text):
    query = f"SELECT {text} FROM other MATCHING 'x'"
    assert uses_in(query, ["log", "other"]) == (
        f'SELECT {text} FROM "other@0" AS "other"',
        {"other@0": Use("other", words="x")},
    )


@pytest.mark.parametrize(
    ("table", "rewritten"),
    [
        ("log /* then */ AS -- it's old\n OF OFFSET /**/ 7", '"log@0" AS "log"'),
        ("log AS OF OFFSET 7 /* alias */ x", '"log@0" /* alias */ x'),
        ("log AS OF OFFSET 7 -- no alias\nORDER BY 1", '"log@0" AS "log" -- no alias\nORDER BY 1'),
        ("log AS OF OFFSET 7 `x`", '"log@0" `x`'),
        ('log AS OF OFFSET 7 "where"', '"log@0" "where"'),
        ('"log"AS OF OFFSET 7"x"', '"log@0" "x"'),
        ("`a-B` AS OF OFFSET 7", '"a-B@0" AS "a-B"'),
        ("2026_q1 AS OF OFFSET 7", '"2026_q1@0" AS "2026_q1"'),
        ("0x1f AS OF OFFSET 7", '"0x1f@0" AS "0x1f"'),
        ("Show AS OF OFFSET 7;", '"show@0" AS "show";'),
    ],
)
def test_a_clause_is_found_among_comments_and_quotes(table, rewritten):
    text, tables = uses_in(
        f"EXPLAIN SELECT * FROM {table}", ["log", "a-B", "2026_q1", "0x1f", "show"]
    )
    assert text == f"EXPLAIN SELECT * FROM {rewritten}"
    assert [use.offset for use in tables.values()] == [7]


@pytest.mark.parametrize(
    "query",
    ["SELECT 'open", "SELECT 1 /* open", "SELECT 1 AS of", "FROM log AS OF OFFSET 1.5", "log AS OF", ""],
)  # fmt: skip
def test_what_is_not_a_clause_is_left_to_the_engine(query):
    assert uses_in(query, ["log"])[0] == query


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ("FROM log x MATCHING 'a'", "there is no log 'x'"),
        ("FROM log MATCHING 'a' AS OF OFFSET 0 MATCHING ''", "the same clause twice"),
        ("FROM log AS OF 'noon'", "give a time"),
    ],
)
def test_a_wrong_clause_is_refused(query, error):
    with pytest.raises(LogError, match=error):
        uses_in(query, ["log"])


def test_a_chart_has_a_bar_for_each_positive_number():
    lines = chart_lines(["a", "n"], [("x", 20), ("y", 10), ("z", None)], 27)
    assert [line.count("█") for line in lines] == [0, 20, 10, 0]


RECORDS = st.lists(
    st.tuples(
        st.integers(0, 1), st.integers(0, 60), st.sampled_from("ab"), st.none() | st.integers(-5, 5)
    ),
    max_size=30,
)


def streamed(view, records):
    """Feed the records with a lateness of 25. The state goes through JSON each time, as after a crash."""
    state, results, taken = State([], []), list[Result](), []
    for side, time, key, n in records:
        operator = Operator(view, state)
        if time >= state.watermark:
            taken.append((side, time, key, n))
            results += operator.add(side, time, {"k": key, "n": n})
        results += operator.advance(time - 25)
        state = msgspec.json.decode(msgspec.json.encode(state), type=State)
    results += Operator(view, state).advance(1_000)
    assert not state.windows | state.waiting
    return sorted(json.dumps([*fields.values()]) for _, fields in results), taken


@settings(max_examples=40)
@given(RECORDS)
@pytest.mark.parametrize(("kind", "step"), [("tumble", 0), ("slide", 4), ("session", 0)])
@pytest.mark.long(1)
def test_windows_equal_a_count_over_all_records(kind, step, records):
    view = View("v", kind, ("log",), 10, step, ("k",), (("sum", "n"), ("min", "n"), ("avg", "n")))
    results, taken = streamed(view, records)
    windows = defaultdict(list)
    for _, time, key, n in taken:
        spans = [(x, x + 10) for x in range(-20, 61, step or 10) if x <= time < x + 10]
        if kind == "session":
            times, low, high = sorted(x[1] for x in taken if x[2] == key), time, time
            for other in times:
                high = other if high < other < high + 10 else high
            for other in reversed(times):
                low = other if low - 10 < other < low else low
            spans = [(low, high + 10)]
        for span in spans:
            windows[*span, key].append(n)
    expected = []
    for name, own in windows.items():
        ns = [n for n in own if n is not None]
        expected.append(
            json.dumps(
                [*name, len(own), *((sum(ns), min(ns), sum(ns) / len(ns)) if ns else 3 * [None])]
            )
        )
    assert results == sorted(expected)


@pytest.mark.long(1, core=True)
@settings(max_examples=40)
@given(RECORDS)
def test_a_join_has_each_pair_once(records):
    results, taken = streamed(View("v", "join", ("l", "r"), 10, keys=("k",)), records)
    pairs = (
        (x, y)
        for x in taken
        for y in taken
        if (x[0], y[0], x[2]) == (0, 1, y[2]) and abs(x[1] - y[1]) <= 10
    )
    assert results == sorted(json.dumps([x[2], x[3], y[3]]) for x, y in pairs)


@pytest.mark.parametrize("word", ["crêpe", "한국", "ｗｉｄｅ", "𠮷田"])  # noqa: RUF001 - wide letters are the case
def test_search_finds_a_word_that_json_writes_as_codes(word):
    table = table_of(b'{"s": "\\ud800"}', json.dumps({"s": f"a\n{word}"}).encode())
    assert search(build_index(table), word) == [1]


@pytest.mark.parametrize("number", [1.7976931348623157e308, -(1 << 63)])
def test_a_number_at_the_end_of_its_range_gets_a_column_that_holds_it(number):
    table = table_of(json.dumps({"end": number}).encode())
    table = rows.with_columns(table, rows.columns_in([table]))
    assert [repr(table[x][0].as_py()) for x in ("end", rows.UNREAD)] == [repr(number), "None"]


def test_the_sql_page_counts_the_warnings_that_it_has_no_room_for():
    answer = Answer(screen.FIRST_QUERY, ["n"], [(1,)], warnings=list("abcde"))
    assert "further warnings: 2" in str(sql_page(screen.View(), screen.Size(80, 20), answer))
