"""The tables of `bench wal`. Most bars are logarithmic, because the variants differ by a factor of a hundred."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cluster.bench.charts import Chart
from cluster.bench.page import Columns, Section, bar, spread_of, table
from cluster.bench.report import BenchReport, quotient
from cluster.bench.wal.raw import PREPARATIONS

_Rows = Sequence[Mapping[str, Any]]


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    part = report.section
    yield from _workshop(report)
    yield from _speeds("Each optimisation alone, and together", part("policies"))
    yield from _speeds("Record and batch sizes", part("shapes"))
    yield from _beside_bare("Beside the raw disk: blocks, each synced", part("raw"), "per_s")
    rows: _Rows = [
        {
            "case": f"{row['case']}, {name}",
            "per_s": row[name],
            "gain": row[name] / row["append"],
            "rounds": row.get(f"{name}_rounds"),
        }
        for row in part("prepare")
        for name in PREPARATIONS
    ]
    columns: Columns = {
        "CASE": "case",
        "PER SECOND": "per_s",
        "± %": spread_of("rounds"),
        "× APPEND": "gain",
        **_bars(rows, "per_s"),
    }
    yield from table("Blocks prepared in four ways, writes and syncs per second", rows, columns)
    title = 'CWal\'s table: µs per record of 1,000 B, and over its line "flush, no sync"'
    text = (
        "Its program counts microseconds, and prints them as ms."
        " Its text says that fsync costs 35 % more; its own lines 2 and 3 say 30 times as much."
    )
    columns = {
        "CASE": "case",
        "CLAIMED µs": lambda row: row["claimed_ms"] / 1_000,
        "OVER FLUSH": "claimed_vs_flush",
        "MEASURED µs": "measured_ms",  # for 1,000 records
        "OVER FLUSH HERE": "measured_vs_flush",
        **_bars(part("cwal"), "measured_ms"),
    }
    yield from table(title, part("cwal"), columns, text)
    yield from _beside_bare("open_wal beside the bare Log, records/s", part("library"), "per_s")
    yield from _beside_bare("Recovery, MB/s", part("recovery"), "mb_per_s")
    ours = {row["batch"]: row["ops_per_s"] for row in part("peers") if row["case"] == "ours"}
    columns = {
        "CASE": _name,
        "RECORDS/s": "ops_per_s",
        "± %": spread_of("ops_per_s_rounds"),
        "OURS OVER IT": lambda row: quotient(ours[row["batch"]], row["ops_per_s"]),
        **_bars(part("peers"), "ops_per_s"),
    }
    yield from table("Peers, each commit synced", part("peers"), columns)


def _workshop(report: BenchReport) -> Iterator[Section]:
    part = report.section
    for disk in ("this disk", "slow syncs"):
        pair = [row for row in part("method") if row["case"].endswith(disk)]
        yield from _speeds(f"The workshop's own method, single appends: {disk}", pair)
    yield from _speeds("The workshop's case: 1,000 records of 1 KiB, batches of 100", part("case"))
    columns: Columns = {"CASE": "case"} | {
        name.upper() + suffix: f"{side}.{name}"
        for side, suffix in (("claimed", ""), ("measured", " HERE"))
        for name in ("naive", "optimised", "ratio")
    }
    title = "The workshop's table: claimed, and measured here with batches by the caller"
    text = "The workshop's caller makes single appends. The tables of its own method compare like with like."
    yield from table(title, part("workshop"), columns, text)
    for load in sorted({row["batch"] for row in part("tuning")}):
        presets = [row for row in part("tuning") if row["batch"] == load]
        yield from _speeds(f"The workshop's presets, {load:,} outstanding", presets)
    yield from _speeds("The workshop's presets, with slow syncs", part("slow tuning"))
    columns = {
        "CASE": "case",
        "EXTENTS": "extents",
        "WAIT P50 µs": "wait_p50_us",
        "P99 µs": "wait_p99_us",
    }
    yield from table("Fragmentation of files that grow side by side", part("fragments"), columns)


def _bars(rows: _Rows, figure: str) -> Columns:
    chart = Chart("", {figure: dict(enumerate(row[figure] for row in rows))})
    return {"LOG SCALE": lambda row: bar(chart.share(row[figure]))}


def _name(row: Mapping[str, Any]) -> str:
    name: str = row["case"]
    if row["section"] in ("shapes", "peers"):
        name = f"{row['record_bytes']:,} B × {row['batch']}, {name}"
    return f"{name} (no {', '.join(row['missing'])})" if row.get("missing") else name


def _speeds(title: str, rows: _Rows) -> list[Section]:
    columns: Columns = {
        "CASE": _name,
        "RECORDS/s": "ops_per_s",
        "± %": spread_of("ops_per_s_rounds"),
        **_bars(rows, "ops_per_s"),
        "× FIRST ROW": lambda row: row["ops_per_s"] / rows[0]["ops_per_s"],
        "WRITES": "writes",
        "FSYNCS": "fsyncs",
        "WAIT P50 µs": lambda row: row["wait_p50_us"] or None,
    }
    return table(title, rows, columns)


def _beside_bare(title: str, rows: _Rows, figure: str) -> list[Section]:
    def ratio(row: Mapping[str, Any]) -> float:
        return quotient(row[f"ours_{figure}"], row[f"bare_{figure}"]) or 0

    columns: Columns = {
        "CASE": "case",
        "OURS": f"ours_{figure}",
        "± %": spread_of(f"ours_{figure}_rounds"),
        "BARE": f"bare_{figure}",
        "BARE ± %": spread_of(f"bare_{figure}_rounds"),
    }
    return table(title, rows, {**columns, "RATIO": ratio, "": lambda row: bar(ratio(row))})
