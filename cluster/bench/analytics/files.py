"""The parts of `bench analytics` that need only segments: the four queries of table 8.5, and the claims of §7."""

import json
import math
import re
import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any, Final

import datafusion
import polars
import pyarrow as pa
import pyarrow.parquet as pq

from cluster.bench.children import ChildError
from cluster.bench.harness import Row, Say, by_turns, timed, with_rounds
from cluster.bench.report import median, quotient
from cluster.common.exits import OperationFailedError
from cluster.services.sql.catalog import Columns, Table
from cluster.services.sql.rows import base_rows, with_columns
from cluster.services.sql.segments import FileName, write_segment
from cluster.services.sql.warehouse import engine
from node.dlog.records import Batch, Head, Origin, Record, Totals, pack
from node.system.machine import usable_cpus
from wal.common.extras import install_hint

SEGMENT_ROWS: Final = 250_000
LARGE_SEGMENT_ROWS: Final = 2_000_000
"""The document's segments have 1 GB (§7.2), and its records 500 bytes (§8.5)."""
FORMAT_ROWS_MAX: Final = 1_000_000
"""SQLite needs several seconds for the window query on each million."""
USERS: Final = 100_000
FIRST_MS: Final = 1_767_225_600_000
COLUMNS: Final[Columns] = {"buyer": "int", "amount": "int", "status": "text", "item": "text"}
QUERIES: Final = {
    "filter": "SELECT count(*) FROM {orders} WHERE status = 'failed' AND amount > 5000",
    "group": "SELECT max(s) FROM (SELECT sum(amount) AS s FROM {orders} GROUP BY buyer) AS t",
    "window": 'SELECT max(s) FROM (SELECT sum(amount) OVER (PARTITION BY buyer ORDER BY "offset"'
    " ROWS BETWEEN 2 PRECEDING AND CURRENT ROW) AS s FROM {orders}) AS t",
    "join": "SELECT sum(o.amount) FROM {orders} AS o JOIN {buyers} AS b ON o.buyer = b.buyer WHERE b.status = 'paid'",
}
"""Each has one number as its result. All engines must agree on it."""
_PROBES: Final = 20
_BATCH: Final = 1_000
_STATUSES: Final = (*7 * ["paid"], "open", "open", "failed")


def order(chance: Random, time_ms: int, buyer: int | None = None) -> Record:
    """Make a record: a random key as a trace id, and JSON of about 75 bytes."""
    bits = chance.getrandbits(64)
    fields = (
        bits % USERS if buyer is None else buyer,
        (bits >> 20) % 10_000,
        _STATUSES[(bits >> 40) % 10],
        (bits >> 50) % 1_000,
    )
    value = '{"buyer": %d, "amount": %d, "status": "%s", "item": "article %d"}' % fields  # noqa: UP031 - faster
    return Record(value.encode(), b"%016x" % chance.getrandbits(64), time_ms)


def _rows(records: list[Record], start: int) -> pa.Table:
    """Convert records as the archiver does. One record was appended in each ms."""
    batches = []
    for at in range(0, len(records), _BATCH):
        some, totals = records[at : at + _BATCH], Totals(0, FIRST_MS + start + at, 0)
        batches.append(
            Batch(Head(0, 1, start + at, len(some), (), 0, totals, Origin(), 0, 0), pack(some))
        )
    return with_columns(base_rows(batches, 0), COLUMNS)


@dataclass(frozen=True, slots=True)
class Files:
    """The segments of the logs `orders` and `buyers`."""

    directory: Path
    records: int

    def write(self, say: Say) -> None:
        """Write them with the archiver's code. They do not pass through a cluster."""
        chance = Random(1)
        for name in ("orders", "buyers", "sorted"):
            (self.directory / name).mkdir()
        buyers = [order(chance, FIRST_MS, buyer) for buyer in range(USERS)]
        write_segment(
            self.directory / "buyers", _rows(buyers, 0), Table("buyers"), FileName(0, 0, 0, USERS)
        )
        for start in range(0, self.records, SEGMENT_ROWS):
            span = range(start, min(self.records, start + SEGMENT_ROWS))
            rows = _rows([order(chance, FIRST_MS + n) for n in span], start)
            write_segment(
                self.directory / "orders", rows, Table("orders"), FileName(0, 0, start, span.stop)
            )
            if span.stop % 1_000_000 == 0:
                say(f"{span.stop:,} of {self.records:,} records")

    def paths(self, name: str) -> list[Path]:
        """Return the segments of a log, in the order of their offsets."""
        return sorted((self.directory / name).glob("*.parquet"), key=lambda x: FileName.of(x) or ())

    def head(self, name: str, records: int, columns: list[str] | None = None) -> pa.Table:
        """Read the first records of a log, rounded up to whole segments."""
        paths = self.paths(name)[: math.ceil(records / SEGMENT_ROWS)]
        return pa.concat_tables(pq.read_table(path, columns=columns) for path in paths)

    def context(self) -> datafusion.SessionContext:
        """Return DataFusion as `raftdeck sql` has it, with these tables."""
        context = engine()
        for name in ("orders", "buyers"):
            context.register_parquet(name, f"{self.directory / name}/")
        return context


def _first(context: datafusion.SessionContext, query: str) -> Any:
    return context.sql(query).to_arrow_table()[0][0].as_py()


def _engines(files: Files, stack: ExitStack, say: Say) -> dict[str, Callable[[str], Any]]:
    """Return a function for each engine that answers a query by its name."""
    context, threads = files.context(), usable_cpus()

    def text(name: str, pattern: str) -> str:
        return QUERIES[name].format(
            **{x: pattern.format(files.directory / x, x) for x in ("orders", "buyers")}
        )

    def with_polars(name: str) -> object:
        orders, buyers = (polars.scan_parquet(files.paths(x)) for x in ("orders", "buyers"))
        amount, status = polars.col("amount"), polars.col("status")
        frames = {
            "filter": orders.filter((status == "failed") & (amount > 5000)).select(polars.len()),
            "group": orders.group_by("buyer").agg(amount.sum()).select(amount.max()),
            "window": orders.select(
                amount.rolling_sum(3, min_samples=1).over("buyer", order_by="offset").max()
            ),
            "join": orders.join(buyers.filter(status == "paid"), on="buyer").select(amount.sum()),
        }
        return frames[name].collect().item()

    found: dict[str, Callable[[str], object]] = {
        "DataFusion": lambda name: _first(context, text(name, "{1}")),
        "Polars": with_polars,
    }
    if find_spec("pandas"):
        found["pandas"] = partial(_with_pandas, files)
    if find_spec("duckdb"):
        import duckdb

        run = duckdb.execute
        run(f"SET threads = {threads}")
        found["DuckDB"] = lambda name: run(text(name, "'{0}/*.parquet'")).fetchall()[0][0]
    if find_spec("chdb"):
        ask = _clickhouse(files, stack)
        found["chDB"] = lambda name: ask(text(name, "file('{0}/*.parquet')"))
        found["chDB, MergeTree"] = lambda name: ask(text(name, "{1}"))
    if missing := [who for who in ("pandas", "DuckDB", "chDB") if who not in found]:
        say(f"without {', '.join(missing)}: {install_hint('peers')}")
    return found


def _clickhouse(files: Files, stack: ExitStack) -> Callable[[str], object]:
    """Copy the queried columns into ClickHouse's own format, and return a function that runs SQL."""
    session = import_module("chdb.session").Session(str(files.directory / "clickhouse"))
    stack.callback(session.close)
    for name in ("orders", "buyers"):
        session.query(
            f'CREATE TABLE {name} ENGINE = MergeTree ORDER BY "offset" AS'
            ' SELECT assumeNotNull("offset") AS "offset", buyer, amount, status'
            f" FROM file('{files.directory / name}/*.parquet')"
        )
        session.query(f"OPTIMIZE TABLE {name} FINAL")  # no merge may run beside the measurement
    return lambda query: session.query(query, "CSV").data()


def _with_pandas(files: Files, name: str) -> object:
    """Answer a query with vectorized operations. Like Polars, read only the columns that it needs."""

    def read(log: str, *columns: str) -> Any:
        return import_module("pandas").read_parquet(files.directory / log, columns=list(columns))

    if name == "filter":
        orders = read("orders", "status", "amount")
        return ((orders.status == "failed") & (orders.amount > 5000)).sum()
    if name == "window":
        orders = read("orders", "offset", "buyer", "amount").sort_values("offset", kind="stable")
        amounts = orders.groupby("buyer", sort=False).amount
        # `rolling` would loop over the groups in Python. In Polars, it is faster than shifts.
        return (orders.amount + sum(amounts.shift(n, fill_value=0) for n in (1, 2))).max()
    orders = read("orders", "buyer", "amount")
    if name == "group":
        return orders.groupby("buyer", sort=False).amount.sum().max()
    buyers = read("buyers", "buyer", "status")
    return orders.merge(buyers.loc[buyers.status == "paid", ["buyer"]], on="buyer").amount.sum()


def _in_rows(files: Files) -> Mapping[str, Callable[[], object]]:
    """Plain Python for comparison: tuples, already in memory, with only the columns that the queries need."""

    def load(name: str) -> list[tuple[int, int, str]]:
        rows: list[tuple[int, int, str]] = []
        for path in files.paths(name):
            table = pq.read_table(path, columns=["buyer", "amount", "status"])
            statuses = map({x: x for x in _STATUSES}.__getitem__, table["status"].to_pylist())
            rows += zip(
                table["buyer"].to_pylist(), table["amount"].to_pylist(), statuses, strict=True
            )
        return rows

    orders, buyers = load("orders"), load("buyers")

    def group() -> int:
        sums = defaultdict[int, int](int)
        for buyer, amount, _ in orders:
            sums[buyer] += amount
        return max(sums.values())

    def window() -> int:
        last, most = defaultdict[int, tuple[int, int]](lambda: (0, 0)), 0
        for buyer, amount, _ in orders:
            first, second = last[buyer]
            last[buyer], most = (second, amount), max(most, first + second + amount)
        return most

    def join() -> int:
        paid = {buyer for buyer, _, status in buyers if status == "paid"}
        return sum(amount for buyer, amount, _ in orders if buyer in paid)

    return {
        "filter": lambda: sum(status == "failed" and amount > 5000 for _, amount, status in orders),
        "group": group,
        "window": window,
        "join": join,
    }


def queries(files: Files, rounds: int, say: Say, *, native_only: bool = False) -> Iterator[Row]:
    """Run the four queries on all engines by turns. Raises `CommandError` if their results differ."""
    with ExitStack() as stack:
        engines = _engines(files, stack, say)
        if not native_only:
            in_rows = _in_rows(files)
            engines["Python rows"] = lambda name: in_rows[name]()
        yield from _compare(engines, rounds, say)


def formats(files: Files, rounds: int, say: Say) -> Iterator[Row]:
    """Compare columns with rows: the same SQL and data in two native engines, in memory, on one thread each."""
    context, columns = engine(1), ["offset", "key", *COLUMNS]
    texts = {name: text.format(orders="orders", buyers="buyers") for name, text in QUERIES.items()}
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("PRAGMA temp_store = MEMORY")
        for name, key in (("orders", "offset"), ("buyers", "buyer")):
            batches = files.head(name, FORMAT_ROWS_MAX, columns).to_batches()
            context.register_record_batches(name, [batches])
            database.execute(
                f'CREATE TABLE {name} ("offset" INTEGER, key TEXT, buyer INTEGER, amount INTEGER,'
                f' status TEXT, item TEXT, PRIMARY KEY ("{key}"))'
            )
            for batch in batches:
                rows = zip(*batch.to_pydict().values(), strict=True)
                database.executemany(f"INSERT INTO {name} VALUES (?, ?, ?, ?, ?, ?)", rows)
        database.commit()
        engines = {
            "Arrow columns": lambda name: _first(context, texts[name]),
            "SQLite rows": lambda name: database.execute(texts[name]).fetchone()[0],
        }
        records = context.table("orders").count()
        yield from (row | {"records": records} for row in _compare(engines, rounds, say))


def _compare(engines: Mapping[str, Callable[[str], Any]], rounds: int, say: Say) -> Iterator[Row]:
    sides = {(who, x): partial(timed, engines[who], x) for x in QUERIES for who in engines}
    taken = by_turns(sides, rounds, say)
    for name in QUERIES:
        results = {who: {int(result) for _, result in taken[who, name]} for who in engines}
        if len(set.union(*results.values())) > 1:
            raise OperationFailedError(f"the engines disagree on the query {name}: {results}")
    for who in engines:
        row: Row = {"who": who}
        for name in QUERIES:
            row |= with_rounds(name, [1e3 * seconds for seconds, _ in taken[who, name]])
        yield row


def storage(files: Files, rounds: int) -> Iterator[Row]:
    """Measure sizes, bloom filters, time travel and sorting."""
    chance, probes = Random(2), max(_PROBES, 4 * rounds)
    yield from _sizes(files)
    yield from _bloom_filters(files, chance, probes)
    times = (FIRST_MS + chance.randrange(files.records) for _ in range(probes))
    spots = [
        f'SELECT min("offset") FROM orders WHERE appended BETWEEN {_moment(x)} AND {_moment(x + _BATCH)}'
        for x in times
    ]
    (ms,) = _medians_ms(spots, files.context())
    yield _claim("ms to find a point in time", "2 to 5", ms)
    yield from _sorting(files, chance, probes)


def _claim(who: str, claimed: str, measured: float | None) -> Row:
    return {"who": who, "claimed": claimed, "measured": measured}


def _medians_ms(texts: list[str], *contexts: datafusion.SessionContext) -> list[float]:
    """Run each query in all contexts by turns, and return the median time of each context."""
    times = [[1e3 * timed(_first, context, text)[0] for context in contexts] for text in texts]
    return [median(own) or 0 for own in zip(*times, strict=True)]


def _sizes(files: Files) -> Iterator[Row]:
    path = files.paths("orders")[0]
    rows, size = pq.read_table(path), path.stat().st_size
    as_json = sum(
        len(json.dumps({"offset": x["offset"], "time": FIRST_MS, "key": x["key"]}) + x["value"]) + 1
        for x in rows.select(["offset", "key", "value"]).to_pylist()
    )
    groups = pq.read_metadata(path).to_dict()["row_groups"]
    raw = sum(
        x["total_compressed_size"]
        for y in groups
        for x in y["columns"]
        if x["path_in_schema"] == "value"
    )
    yield _claim("smaller than JSON lines, %", "50 to 70", 100 * (1 - size / as_json))
    yield _claim(
        "the same without the column value, %", "50 to 70", 100 * (1 - (size - raw) / as_json)
    )


def _bloom_filters(files: Files, chance: Random, probes: int) -> Iterator[Row]:
    context, plain = files.context(), files.context()
    plain.sql("SET datafusion.execution.parquet.bloom_filter_on_read = false").collect()
    plain.deregister_table("orders")
    plain.register_parquet("orders", f"{files.directory / 'orders'}/")
    keys = chance.sample(files.head("orders", SEGMENT_ROWS, ["key"])["key"].to_pylist(), probes)
    texts = [f"SELECT count(*) FROM orders WHERE key = '{key}'" for key in keys]
    total, read = map(sum, zip(*(_row_groups(context, text) for text in texts), strict=True))
    yield _claim("row groups that a bloom filter skips, %", "99", 100 * (1 - read / total))
    irrelevant = total - probes  # each key is in one row group
    percent = quotient(100 * (total - read), irrelevant)
    yield _claim("the same among those without the key, %", "99", percent)
    slow, fast = _medians_ms(texts, plain, context)
    yield _claim("a key is found faster by", "10 to 1,000", slow / fast)


def _sorting(files: Files, chance: Random, probes: int) -> Iterator[Row]:
    rows, directory = files.head("orders", LARGE_SEGMENT_ROWS), files.directory / "sorted"
    sizes, contexts = [], []
    for table in (Table("orders"), Table("orders", sort_by=("buyer",))):
        segment = write_segment(directory, rows, table, FileName(0, 0, 0, len(rows)))
        sizes.append(segment.size)
        contexts.append(engine())
        contexts[-1].register_parquet("orders", str(directory / segment.file))
    lows = (chance.randrange(USERS) for _ in range(probes))
    texts = [f"SELECT sum(amount) FROM orders WHERE buyer BETWEEN {n} AND {n + 100}" for n in lows]
    slow, fast = _medians_ms(texts, *contexts)
    yield _claim("a sorted segment is smaller by %", "30 to 50", 100 * (1 - sizes[1] / sizes[0]))
    yield _claim("a range in it is faster by", "10 to 100", slow / fast) | {"records": len(rows)}


def _moment(time_ms: int) -> str:
    return f"arrow_cast({time_ms}, 'Timestamp(ms, \"UTC\")')"


def _row_groups(context: datafusion.SessionContext, query: str) -> tuple[int, int]:
    """Return how many bloom filters DataFusion has checked, and how many of them matched."""
    plan = str(context.sql(f"EXPLAIN ANALYZE {query}").to_pydict()["plan"])
    match = re.search(r"row_groups_pruned_bloom_filter=(\d+) total → (\d+) matched", plan)
    if match is None:
        raise ChildError("this version of DataFusion does not report what its bloom filters skip")
    return int(match[1]), int(match[2])
