"""Runs the parts of `bench analytics`, and sets their results beside the claims."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.analytics import living
from cluster.bench.analytics.cluster_tables import tables
from cluster.bench.analytics.files import QUERIES, Files, formats, queries, storage
from cluster.bench.harness import Bench, Needs, Results, Say
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, Ratio, judge, limit, quotient
from node.limits import MIB

PARTS: Final = ("queries", "formats", "storage", "neighbour", "freshness", "views", "tables")
_ON_FILES: Final = PARTS[:4]
_CLAIMED: Final = {
    "write, 5 nodes, copyset per record": (7_600_000, None),
    "write, 10 nodes, copyset per record": (15_200_000, 12),
    "write, 10 nodes, copyset per partition": (12_800_000, 8),
    "read": (45_200_000, 3),
    "transactions": (4_200_000, 28),
    "Percolator transactions": (4_200_000, 28),
}
"""The rate and p99 in tables 8.2 to 8.4 and 8.6."""
_IMPOSSIBLE: Final = (
    "The document has 10 hosts with 10 Gbit/s each: 12.5 GB/s together. Its writes need 45.6 GB/s for three"
    " copies, and its reads 45.2 GB/s. Its 4.2 million transactions need 16.8 million writes, more than table"
    " 8.2 has. Here all nodes share the cores and the disk of one machine, so more nodes are not faster."
)


@dataclass(frozen=True, slots=True)
class AnalyticsBench(Bench):
    """`seconds` is for the part `freshness`; a turn of the `tables` takes a fifteenth of it."""

    name = "analytics"
    directory: Path
    parts: Sequence[str] = PARTS
    records: int = 10_000_000
    rounds: int = 5
    seconds: float = 30.0
    native_only: bool = False

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        # Two logs of the `tables` grow in each round, by three copies of up to 100 MiB a second.
        logs_mib = 600 * (self.rounds + 1) * self.seconds / 15 if "tables" in self.parts else 0
        return Needs(max(8_000, 2_000 + round(logs_mib)) * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """Run the parts."""
        directory, rounds = self.directory, self.rounds
        files = Files(directory, self.records)
        parts: dict[str, Callable[[], Iterator[dict[str, Any]]]] = {
            "queries": lambda: queries(files, rounds, say, native_only=self.native_only),
            "formats": lambda: formats(files, rounds, say),
            "storage": lambda: storage(files, rounds),
            "neighbour": lambda: living.neighbour(files, rounds, say),
            "freshness": lambda: living.freshness(directory, self.seconds),
            "views": lambda: living.views(directory, self.records // 10, rounds),
            "tables": lambda: tables(directory, self.seconds / 15, say, rounds),
        }
        rows = []
        if not set(self.parts).isdisjoint(_ON_FILES):
            files.write(say)
        for part in dict.fromkeys(self.parts):
            say(part)
            rows += [{"section": part, **row} for row in parts[part]()]
        found, ratios = {(row["section"], row["who"]): row for row in rows}, []
        if "freshness" in self.parts:
            ratios.append(limit("visible_p99_ms", found["freshness", "raftdeck"]["p99_ms"], 500))
        if "neighbour" in self.parts:
            rates = (found["neighbour", who]["per_s"] for who in ("beside a query", "alone"))
            ratios.append(judge("appends_beside_a_query", quotient(*rates), 0.85))
        if "views" in self.parts:
            times = (found["views", who]["p50_ms"] for who in ("the log", "the view"))
            ratios.append(Ratio("view_is_faster_by", quotient(*times)))
        return Results(rows, ratios, {"records": self.records})


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    part = report.section
    records = report.machine["records"]
    text = (
        "Medians in ms. The engines read the same segments. MergeTree is ClickHouse's own format, and the Python"
        " rows are in memory. The document claims 2.3, 3.8, 5.1 and 8.2 s for a billion records on 320 cores."
    )
    columns: Columns = {name.upper(): name for name in ("who", *QUERIES)}
    yield from table(f"Table 8.5, on {records:,} records", part("queries"), columns, text)
    text = "Medians in ms, in memory, on one thread. The document claims 10 to 100 times the speed of rows."
    columns = {**columns, "RECORDS": "records"}
    yield from table("Columns in DataFusion, and rows in SQLite", part("formats"), columns, text)
    columns = {"WHO": "who", "CLAIMED": "claimed", "MEASURED": "measured"}
    yield from table("The claims of §7", part("storage"), columns)
    text = "The query has one thread, at low priority."
    columns = {"WHO": "who", "RECORDS/s": "per_s"}
    yield from table("Appends of 1 KiB at full speed", part("neighbour"), columns, text)
    columns = {
        "WHO": "who",
        "LOAD, RECORDS/s": "per_s",
        "SAMPLES": "samples",
        "P50 ms": "p50_ms",
        "P99 ms": "p99_ms",
    }
    yield from table("From sending a record until SQL has returned it", part("freshness"), columns)
    text = "The document claims 100 to 1,000 times the speed. RECORDS/s includes producing, archiving and the view."
    columns = {"WHO": "who", "RECORDS": "records", "P50 ms": "p50_ms", "RECORDS/s": "per_s"}
    yield from table("The sales of each minute", part("views"), columns, text)
    columns = {
        "WHO": "who",
        "PER s": "per_s",
        "± %": spread_of("per_s_rounds"),
        "CLAIMED": lambda row: _CLAIMED[row["who"]][0],
        "P99 ms": "p99_ms",
        "CLAIMED P99": lambda row: _CLAIMED[row["who"]][1],
    }
    yield from table("Tables 8.2 to 8.4 and 8.6", part("tables"), columns, _IMPOSSIBLE)
    text = "8.2 Gbit/s carry 1 GB/s. At 80 % of table 8.2, each of its nodes must take 3.6 GB/s."
    names = "who", "cpu_percent", "rss_mb", "fsyncs_per_s", "gbit_per_s"
    if used := [[row[name] for name in names] for row in part("tables") if "rss_mb" in row]:
        claimed = ("claimed (32 cores; IOPS)", 65 * 32, 42_000, 85_000, 8.2)
        heads = ("WHO", "CPU % OF A CORE", "MEMORY MB", "FSYNCS/s", "SENT Gbit/s")
        yield Section("Table 8.8: what one node uses", [text], heads, [*used, claimed])
