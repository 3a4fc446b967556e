"""Runs the parts of `bench analytics`, and sets their results beside the claims."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.bench.analytics import living
from cluster.bench.analytics.cluster_tables import tables
from cluster.bench.analytics.files import QUERIES, Files, queries, storage
from cluster.bench.children import running
from cluster.bench.page import Section
from cluster.bench.replication.contestants import Say
from cluster.bench.report import BenchReport, Ratio, commit, judge, limit, quotient
from node.limits import MIB

PARTS: Final = ("queries", "storage", "neighbour", "freshness", "views", "tables")
_ON_FILES: Final = PARTS[:3]
_CLAIMED: Final = {
    "write, 5 nodes, copyset per record": (7_600_000, None),
    "write, 10 nodes, copyset per record": (15_200_000, 12),
    "write, 10 nodes, copyset per partition": (12_800_000, 8),
    "read": (45_200_000, 3),
    "transactions": (4_200_000, 28),
}
"""The rate and p99 in tables 8.2 to 8.4 and 8.6."""
_IMPOSSIBLE: Final = (
    "The document has 10 hosts with 10 Gbit/s each: 12.5 GB/s together. Its writes need 45.6 GB/s for three"
    " copies, and its reads 45.2 GB/s. Its 4.2 million transactions need 16.8 million writes, more than table"
    " 8.2 has. Here all nodes share the cores and the disk of one machine, so more nodes are not faster."
)


@dataclass(frozen=True, slots=True)
class Settings:
    """`seconds` is for the part `freshness`; each of the `tables` takes a tenth of it."""

    directory: Path
    parts: Sequence[str] = PARTS
    records: int = 10_000_000
    rounds: int = 5
    seconds: float = 30.0


def analytics(settings: Settings, say: Say) -> BenchReport:
    """Run the bench. Raises `CommandError`."""
    directory, rounds = settings.directory, settings.rounds
    files = Files(directory, settings.records)
    parts: dict[str, Callable[[], Iterator[dict[str, Any]]]] = {
        "queries": lambda: queries(files, rounds, say),
        "storage": lambda: storage(files, rounds),
        "neighbour": lambda: living.neighbour(files, rounds, say),
        "freshness": lambda: living.freshness(directory, settings.seconds),
        "views": lambda: living.views(directory, settings.records // 10, rounds),
        "tables": lambda: tables(directory, settings.seconds / 10, say),
    }
    rows = []
    with running(directory, 8_000 * MIB, say) as facts:
        if not set(settings.parts).isdisjoint(_ON_FILES):
            files.write(say)
        for part in dict.fromkeys(settings.parts):
            say(part)
            rows += [{"section": part, **row} for row in parts[part]()]
    found, ratios = {(row["section"], row["who"]): row for row in rows}, []
    if "freshness" in settings.parts:
        ratios.append(limit("visible_p99_ms", found["freshness", "raftdeck"]["p99_ms"], 500))
    if "neighbour" in settings.parts:
        rates = (found["neighbour", who]["per_s"] for who in ("beside a query", "alone"))
        ratios.append(judge("appends_beside_a_query", quotient(*rates), 0.85))
    if "views" in settings.parts:
        times = (found["views", who]["p50_ms"] for who in ("the log", "the view"))
        ratios.append(Ratio("view_is_faster_by", quotient(*times)))
    return BenchReport("analytics", rows, ratios, facts | {"records": settings.records}, commit())


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""

    def section(part: str, title: str, text: str, *columns: str) -> Iterator[Section]:
        if rows := report.section(part):
            cells = [list(row.values())[1:] for row in rows]
            yield Section(title, [text] if text else [], ("WHO", *columns), cells)

    records = report.machine["records"]
    text = (
        "Medians in ms. The engines read the same segments; the Python rows are in memory. The document claims"
        " 2.3, 3.8, 5.1 and 8.2 s for a billion records on 320 cores, and 10 to 100 times the speed of rows."
    )
    yield from section(
        "queries", f"Table 8.5, on {records:,} records", text, *map(str.upper, QUERIES)
    )
    yield from section("storage", "The claims of §7", "", "CLAIMED", "MEASURED")
    yield from section(
        "neighbour",
        "Appends of 1 KiB at full speed",
        "The query has one thread, at low priority.",
        "RECORDS/s",
    )
    yield from section(
        "freshness",
        "From sending a record until SQL has returned it",
        "",
        "LOAD, RECORDS/s",
        "SAMPLES",
        "P50 ms",
        "P99 ms",
    )
    text = "The document claims 100 to 1,000 times the speed. RECORDS/s includes producing, archiving and the view."
    yield from section("views", "The sales of each minute", text, "RECORDS", "P50 ms", "RECORDS/s")
    if rows := report.section("tables"):
        cells = [
            (x["who"], x["per_s"], _CLAIMED[x["who"]][0], x["p99_ms"], _CLAIMED[x["who"]][1])
            for x in rows
        ]
        yield Section(
            "Tables 8.2 to 8.4 and 8.6",
            [_IMPOSSIBLE],
            ("WHO", "PER s", "CLAIMED", "P99 ms", "CLAIMED P99"),
            cells,
        )
        names = "cpu_percent", "rss_mb", "fsyncs_per_s", "gbit_per_s"
        used = [(x["who"], *(x[name] for name in names)) for x in rows if names[0] in x]
        text = (
            "8.2 Gbit/s carry 1 GB/s. At 80 % of table 8.2, each of its nodes must take 3.6 GB/s."
        )
        claimed = ("claimed (32 cores; IOPS)", 65 * 32, 42_000, 85_000, 8.2)
        yield Section(
            "Table 8.8: what one node uses",
            [text],
            ("WHO", "CPU % OF A CORE", "MEMORY MB", "FSYNCS/s", "SENT Gbit/s"),
            [*used, claimed],
        )
