"""Seeded tables and queries, and DuckDB's judgement of an answer.

DuckDB computes with 128-bit integers here, so it knows the exact result also where ours does not fit its type.
We may refuse a query only if it can leave a type's range, and only with an error that says so.
"""

import math
import re
from datetime import date, datetime
from decimal import Decimal
from typing import NamedTuple

import duckdb
import pyarrow as pa

TYPES = {
    "i8": pa.int8(), "i32": pa.int32(), "i64": pa.int64(), "j64": pa.int64(), "u32": pa.uint32(),
    "u64": pa.uint64(), "real": pa.float64(), "price": pa.decimal128(9, 2), "huge": pa.decimal128(38, 0),
    "word": pa.string(), "flag": pa.bool_(), "day": pa.date32(), "moment": pa.timestamp("us"),
    "k_int": pa.int64(), "k_word": pa.string(), "k_day": pa.date32(),
}  # fmt: skip
"""By the name of a column. Those that begin with k_ have few values, and may become directories."""
IN_JSON = ("i64", "j64", "real", "word", "flag", "k_int", "k_word")
"""The columns whose types JSON can express."""
_INTEGERS = ("i8", "i32", "i64", "j64", "u32", "u64", "k_int")
_OUT_OF_RANGE = re.compile(r"overflow|out of (the )?range|can't cast value|too (large|small)", re.I)
_DAYS = [date(1999, 12, 31), date(2026, 2, 9), date(2026, 10, 1)]
_CHOICES = {
    "real": [-2.5, 0.25, 1.0, 1024.75],
    "price": [Decimal("-0.01"), Decimal("8.50"), Decimal("9999999.99")],
    "word": ["a", "B", "é", "two words", 'a "b", c'],
    "flag": [True, False],
    "day": _DAYS,
    "moment": [datetime.fromisoformat(x) for x in ("1969-12-31 23:59:59", "2026-02-09 12:00:00.5")],
    "k_int": [-1, 2, 9, 10, 12],
    "k_word": ["Bonn", "São Paulo", "a/b", "x=y", "50%"],
    "k_day": _DAYS,
}


class Query(NamedTuple):
    """Both texts have `{table}` for the table."""

    text: str
    oracle: str
    fits_view: bool
    """It has only what an SQL view can keep up to date."""
    may_overflow: bool
    noise: float = 0.0
    """The error that averages of long integers may have, because they are sums of floats."""


def table_of(rng, names=tuple(TYPES)):
    """Return rows with these columns, after a unique `id`. Every second table has the ends of the ranges."""
    count, has_ends = rng.choice([1, 2, 6, 25]), rng.random() < 0.5
    columns = {"id": pa.array(range(count), pa.int64())}
    for name in names:
        values = _values(name, has_ends and rng.random() < 0.6)
        values = rng.sample(values, rng.randint(1, len(values)))
        cells = [None if n and rng.random() < 0.15 else rng.choice(values) for n in range(count)]
        columns[name] = pa.array(cells, TYPES[name])
    return pa.table(columns)


def _values(name, has_ends):
    if name in _CHOICES:
        return _CHOICES[name]
    if name == "huge":
        return [Decimal(x) for x in ((10**38 - 1, 1 - 10**38, 5) if has_ends else (-3, 0, 7))]
    bits, is_signed = TYPES[name].bit_width, name[0] != "u"
    low, high = (-(1 << bits - 1), (1 << bits - 1) - 1) if is_signed else (0, (1 << bits) - 1)
    ends = [low, low + 1, high // 5, high // 2 + 1, high - 1, high] if has_ends else []
    return [*ends, 0, 1, 3, -2 if is_signed else 2]


def table_with_nulls(rng):
    """Return small numbers with many repeated values and NULLs."""
    cells = {x: [1, *rng.choices([1, 2, 3, 5, None], k=7)] for x in ("k_int", "i64")}
    return pa.table({"id": range(8)} | cells)


def nested_query_of(rng, rows):
    """Return set operations, joins with shared columns and tests of subqueries, inside each other."""
    text = _Writer(rng, rows).nested()
    return Query(text, text, fits_view=False, may_overflow=False)


def query_of(rng, rows, *, for_view=False):
    """Return a query of a table from `table_of`."""
    writer = _Writer(rng, rows)
    shapes = [writer.selection, writer.totals, writer.groups, writer.groups]
    others = [writer.window, writer.distinct, writer.union, writer.join, writer.subquery]
    others += [writer.nested] * 3
    shape = rng.choice(shapes if for_view else shapes + others)
    text = shape()
    ours = re.sub("[«»]", "", text).replace("÷", "/")
    oracle = re.sub("«(.*?)»", r"CAST(\1 AS HUGEINT)", text).replace("÷", "//")
    return Query(ours, oracle, shape in shapes, writer.may_overflow, writer.noise)


class _Writer:
    """Writes SQL in which «5» is an integer, and ÷ divides integers."""

    def __init__(self, rng, rows):
        self.rng, self.rows, self.may_overflow, self.noise = rng, rows, False, 0.0

    def column(self, *names):
        name = self.rng.choice([x for x in names if x in self.rows.column_names] or ["id"])
        if name[0] == "u" or self.largest(name) > max(_CHOICES["k_int"]):
            self.may_overflow = True
        return name

    def largest(self, name):
        values = self.rows[name].drop_null().to_pylist() if name in (*_INTEGERS, "huge") else []
        return max(map(abs, values), default=0)

    def one(self, *writers):
        return self.rng.choice(writers)()

    def literal(self):
        if self.rng.random() < 0.1:
            self.may_overflow = True
            return f"«{self.rng.choice([2**31, 2**62, 2**63 - 1, -(2**63)])}»"
        return f"«{self.rng.choice([-1, 0, 1, 2, 10])}»"

    def integer(self, depth=2):
        if not depth or self.rng.random() < 0.25:
            return self.column(*_INTEGERS)

        def part():
            text = self.integer(depth - 1) if self.rng.random() < 0.8 else self.literal()
            return f"({text})" if self.rng.random() < 0.4 else text

        def signed():
            return self.column("i8", "i32", "i64", "k_int")

        return self.one(
            *(lambda x=x: f"{part()} {x} {part()}" for x in "+-*+-*"),
            lambda: f"-{signed()}",
            lambda: f"abs({part()})",
            lambda: f"({signed()} {self.rng.choice('÷%')} «{self.rng.choice([-1, 2, 7])}»)",
            lambda: f"coalesce({part()}, {part()})",
            lambda: f"CASE WHEN {self.condition(0)} THEN {part()} ELSE {part()} END",
        )

    def number(self):
        return self.one(
            *[self.integer] * 4,
            lambda: f"CAST({self.integer(1)} AS {self.rng.choice(['INT', 'BIGINT'])})",
            lambda: f"{self.column('real')} * «2» - id",
            lambda: f"CASE WHEN {self.condition(0)} THEN «0» ELSE {self.column('real')} END + «1»",
            lambda: f"{self.column('price')} * id",
            lambda: self.column("huge"),
        )

    def value(self):
        if "day" in self.rows.column_names and self.rng.random() < 0.15:
            return self.one(
                lambda: "day + CAST(id AS INT)", lambda: "(day - DATE '2000-01-01') * «2»"
            )
        return self.one(self.number, self.number, self.plain)

    def plain(self):
        return self.column("word", "flag", "day", "moment", "k_int", "k_word", "k_day")

    def condition(self, depth=1):
        if depth and self.rng.random() < 0.3:
            return f"({self.condition(0)} {self.rng.choice(['AND', 'OR NOT'])} {self.condition(0)})"
        sign = self.rng.choice(["<", "<=", "=", "<>", ">"])
        return self.one(
            lambda: f"{self.integer(depth)} {sign} {self.literal()}",
            lambda: f"{self.integer(depth)} {sign} {self.integer(0)}",
            lambda: f"{self.column('k_int')} BETWEEN 2 AND 10",
            lambda: f"TRY_CAST({self.integer(0)} AS TINYINT) {sign} 1",
            lambda: f"{self.integer(0)} IN (0, 2, 3, 10)",
            lambda: f"{self.plain()} IS {self.rng.choice(['', 'NOT '])}NULL",
        )

    def aggregate(self):
        def average():
            self.noise = max(self.noise, 1e-12 * self.largest(name := self.column(*_INTEGERS)))
            return f"avg({name})"

        return self.one(
            lambda: f"sum({self.number()})",
            lambda: f"sum({self.integer(0)})",
            lambda: f"sum({self.integer(1)}) FILTER (WHERE {self.condition(0)})",
            lambda: f"max({self.integer(0)}) - min({self.integer(0)})",
            lambda: f"{self.rng.choice(['min', 'max', 'count'])}({self.value()})",
            lambda: f"{self.rng.choice(['min', 'max', 'count'])}({self.column('k_int', 'k_day')})",
            average,
        )

    def source(self):
        return "FROM {table}" + (f" WHERE {self.condition()}" if self.rng.random() < 0.4 else "")

    def selection(self):
        return f"SELECT id, {self.value()} AS x, {self.plain()} AS y {self.source()}"

    def totals(self):
        key = self.column("k_int", "k_day", "i64")
        total = self.one(self.aggregate, self.aggregate, lambda: f"max({key})")
        return f"SELECT count(*) AS n, {total} AS x {self.source()}"

    def groups(self):
        key = self.one(self.plain, lambda: f"{self.integer(0)} + «1»")
        having = f" HAVING sum({self.column('k_int')}) > 2" if self.rng.random() < 0.3 else ""
        return f"SELECT {key} AS k, {self.aggregate()} AS x {self.source()} GROUP BY {key}{having}"

    def window(self):
        frame = self.rng.choice(
            ["", "ORDER BY id", "ORDER BY id ROWS 1 PRECEDING", f"PARTITION BY {self.plain()}"]
        )
        return f"SELECT id, sum({self.number()}) OVER ({frame}) AS x {self.source()}"

    def distinct(self):
        return f"SELECT sum(DISTINCT {self.integer(1)}) AS x {self.source()}"

    def union(self):
        second = self.one(self.integer, lambda: self.column("price"))
        both = f"SELECT {self.integer(1)} AS v {self.source()} UNION ALL SELECT {second} FROM {{table}}"
        return self.rng.choice([both, f"WITH u AS ({both}) SELECT v + «1» AS x FROM u"])

    def join(self):
        key, left, right = self.plain(), self.integer(0), self.integer(0)
        kind = self.rng.choice(["JOIN", "LEFT JOIN"])
        return f"SELECT a.id, a.{left} * b.{right} AS x FROM {{table}} a {kind} {{table}} b ON a.{key} = b.{key}"

    def subquery(self):
        return self.one(
            lambda: f"SELECT id FROM {{table}} WHERE {self.integer(1)} > (SELECT sum({self.integer(0)}) FROM {{table}})",
            lambda: f"SELECT id FROM {{table}} WHERE {self.integer(0)} IN (SELECT {self.integer(1)} FROM {{table}})",
            lambda: f"SELECT id, {self.integer()} AS x FROM {{table}} ORDER BY x NULLS LAST, id LIMIT 3",
        )  # fmt: skip

    def nested(self, depth=2):
        """Every level has the columns x and y."""
        rng = self.rng
        if not depth:
            y, rest = rng.choice(["id % 2", "nullif(id % 3, 1)"]), rng.randrange(4)
            return f"SELECT k_int AS x, {y} AS y FROM {{table}} WHERE id % 4 <> {rest} AND id < 9"

        def part():
            return f"({self.nested(rng.randrange(depth))})"

        def sets():
            signs = ["EXCEPT ALL", "INTERSECT ALL"] * 2 + ["UNION ALL", "EXCEPT", "INTERSECT"]
            return part() + "".join(
                f" {x} {part()}" for x in rng.choices(signs, k=rng.randint(1, 2))
            )

        def joins():
            a, b, c = rng.sample("abc", 3)
            first, second = rng.choices(["LEFT", "RIGHT", "FULL", "FULL"], k=2)
            return self.one(
                lambda: f"SELECT * FROM {part()} {a} NATURAL {first} JOIN {part()} {b}",
                lambda: f"SELECT x, {b}.y FROM {part()} {a} {first} JOIN {part()} {b} USING (x)",
                lambda: f"SELECT x, count({a}.y) AS y FROM {part()} {a} {first} JOIN {part()} {b} USING (x) GROUP BY x",
                lambda: f"SELECT * FROM {part()} {a} {first} JOIN {part()} {b} USING (x, y) {second} JOIN {part()} {c} USING (x, y)",
            )  # fmt: skip

        def tests():
            inner = f"FROM {part()} i"
            test = rng.choice([
                f"o.x NOT IN (SELECT i.x {inner})",
                f"o.x NOT IN (SELECT i.x {inner} WHERE i.y = o.y)",
                f"(o.x IN (SELECT i.x {inner})) IS NULL",
                f"EXISTS (SELECT count(*) {inner} WHERE i.x = o.x)",
                f"NOT EXISTS (SELECT 1 {inner} WHERE i.x = o.x HAVING count(*) = 0)",
            ])  # fmt: skip
            return f"SELECT x, y FROM {part()} o WHERE {test}{rng.choice(['', ' OR o.y = 1'])}"

        return self.one(sets, joins, tests)


def expected(query, rows):
    """Return DuckDB's rows, or None if the result is out of its range too."""
    with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as oracle:
        oracle.register("given", rows)
        columns = (
            f"CAST({x} AS HUGEINT) AS {x}" if x in _INTEGERS else x for x in rows.column_names
        )
        oracle.execute(f"CREATE TABLE t AS SELECT {', '.join(columns)} FROM given")
        try:
            return oracle.execute(query.oracle.format(table="t")).fetchall()
        except duckdb.OutOfRangeException, duckdb.ConversionException:
            return None


def difference(query, rows, answer):
    """Return "" if an answer is right. It is an Arrow table, or the text of an error."""
    if isinstance(answer, str):
        is_fair = query.may_overflow and _OUT_OF_RANGE.search(answer)
        return "" if is_fair else f"refused: {answer}"
    if (wanted := expected(query, rows)) is None:
        return ""
    found = list(zip(*(x.to_pylist() for x in answer.columns), strict=True))
    rest = list(wanted)
    for row in found:
        same = next((x for x in rest if _are_equal(row, x, query.noise)), None)
        if same is None:
            return f"wrong row {row}; DuckDB has {rest[:5]}"
        rest.remove(same)
    return f"missing rows: {rest[:5]}" if rest else ""


def _are_equal(ours, theirs, noise):
    return all(
        math.isclose(x, y, rel_tol=1e-12, abs_tol=noise)
        if isinstance(y, float) and isinstance(x, int | float | Decimal)
        else x == y
        for x, y in zip(ours, theirs, strict=True)
    )
