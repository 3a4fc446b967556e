"""The parts of `bench analytics` that need only segments: the four queries of table 8.5, and the claims of §7."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any, Final

import datafusion
import polars
import pyarrow as pa
import pyarrow.parquet as pq

from cluster.analytics.catalog import Columns, Table
from cluster.analytics.rows import base_rows, with_columns
from cluster.analytics.segments import FileName, write_segment
from cluster.analytics.warehouse import engine
from cluster.bench.children import ChildError
from cluster.bench.harness import Row, Say, by_turns, timed
from cluster.bench.report import median
from cluster.system.exits import OperationFailedError
from node.dlog.records import Batch, Head, Origin, Record, Totals, pack
from wal.common.extras import install_hint
from wal.common.system.machine import usable_cpus

SEGMENT_ROWS: Final = 250_000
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
        """Return the segments of a log."""
        return sorted((self.directory / name).glob("*.parquet"))

    def context(self) -> datafusion.SessionContext:
        """Return DataFusion as `raftdeck sql` has it, with these tables."""
        context = engine()
        for name in ("orders", "buyers"):
            context.register_parquet(name, f"{self.directory / name}/")
        return context


def _first(context: datafusion.SessionContext, query: str) -> Any:
    return context.sql(query).to_arrow_table()[0][0].as_py()


def _engines(files: Files, say: Say) -> dict[str, Callable[[str], Any]]:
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
    if find_spec("duckdb") and find_spec("chdb"):
        import chdb
        import duckdb

        duckdb.execute(f"SET threads = {threads}")
        found["DuckDB"] = lambda name: duckdb.sql(text(name, "'{0}/*.parquet'")).fetchall()[0][0]
        found["chDB"] = lambda name: chdb.query(text(name, "file('{0}/*.parquet')"), "CSV").data()
    else:
        say(f"without DuckDB and chDB: {install_hint('peers')}")
    return found


def _in_rows(files: Files) -> Mapping[str, Callable[[], object]]:
    """The "row format": Python tuples, already in memory, with only the columns that the queries need."""

    def load(name: str) -> list[tuple[int, int, str]]:
        rows: list[tuple[int, int, str]] = []
        tables = [
            pq.read_table(x, columns=["offset", "buyer", "amount", "status"])
            for x in files.paths(name)
        ]
        for table in sorted(tables, key=lambda table: table["offset"][0].as_py()):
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


def queries(files: Files, rounds: int, say: Say) -> Iterator[Row]:
    """Run the four queries on all engines by turns. Raises `CommandError` if their results differ."""
    in_rows = _in_rows(files)
    engines = {**_engines(files, say), "Python rows": lambda name: in_rows[name]()}
    sides = {(who, x): partial(timed, engines[who], x) for x in QUERIES for who in engines}
    taken = by_turns(sides, rounds, say)
    for name in QUERIES:
        results = {who: {int(result) for _, result in taken[who, name]} for who in engines}
        if len(set.union(*results.values())) > 1:
            raise OperationFailedError(f"the engines disagree on the query {name}: {results}")
    for who in engines:
        yield {"who": who, **{x: median(1e3 * s for s, _ in taken[who, x]) for x in QUERIES}}


def storage(files: Files, rounds: int) -> Iterator[Row]:
    """Measure sizes, bloom filters, sorting and time travel."""

    def row(who: str, claimed: str, measured: float | None) -> Row:
        return {"who": who, "claimed": claimed, "measured": measured}

    def ms(context: datafusion.SessionContext, texts: list[str]) -> float:
        return median(1e3 * timed(_first, context, text)[0] for text in texts) or 0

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
    yield row("smaller than JSON lines, %", "50 to 70", 100 * (1 - size / as_json))
    yield row(
        "the same without the column value, %", "50 to 70", 100 * (1 - (size - raw) / as_json)
    )

    context, plain, chance = files.context(), files.context(), Random(2)
    plain.sql("SET datafusion.execution.parquet.bloom_filter_on_read = false").collect()
    plain.deregister_table("orders")
    plain.register_parquet("orders", f"{files.directory / 'orders'}/")
    probes = [
        f"SELECT count(*) FROM orders WHERE key = '{x}'"
        for x in chance.sample(rows["key"].to_pylist(), 4 * rounds)
    ]
    skipped = [_skipped(context, probe) for probe in probes]
    yield row("row groups that a bloom filter skips, %", "99", 100 * sum(skipped) / len(skipped))
    yield row("a key is found faster by", "10 to 1,000", ms(plain, probes) / ms(context, probes))

    times = (FIRST_MS + chance.randrange(files.records) for _ in range(4 * rounds))
    spots = [
        f'SELECT min("offset") FROM orders WHERE appended BETWEEN {_moment(x)} AND {_moment(x + _BATCH)}'
        for x in times
    ]
    yield row("ms to find a point in time", "2 to 5", ms(context, spots))

    segment = write_segment(
        files.directory / "sorted",
        rows,
        Table("orders", sort_by=("buyer",)),
        FileName(0, 0, 0, len(rows)),
    )
    context.register_parquet("before", str(path))
    context.register_parquet("after", str(files.directory / "sorted" / segment.file))
    lows = [chance.randrange(USERS) for _ in range(4 * rounds)]
    before, after = (
        [f"SELECT sum(amount) FROM {x} WHERE buyer BETWEEN {n} AND {n + 100}" for n in lows]
        for x in ("before", "after")
    )
    yield row("a sorted segment is smaller by %", "30 to 50", 100 * (1 - segment.size / size))
    yield row("a range in it is faster by", "10 to 100", ms(context, before) / ms(context, after))


def _moment(time_ms: int) -> str:
    return f"arrow_cast({time_ms}, 'Timestamp(ms, \"UTC\")')"


def _skipped(context: datafusion.SessionContext, query: str) -> float:
    """Return the share of the row groups that DataFusion says it has skipped."""
    plan = str(context.sql(f"EXPLAIN ANALYZE {query}").to_pydict()["plan"])
    match = re.search(r"row_groups_pruned_bloom_filter=(\d+) total → (\d+) matched", plan)
    if match is None:
        raise ChildError("this version of DataFusion does not tell what its bloom filters skip")
    return 1 - int(match[2]) / int(match[1])
