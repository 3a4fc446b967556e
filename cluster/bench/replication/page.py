"""The tables and charts of `bench replication`."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from cluster.bench.charts import Chart
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.replication import full_card
from cluster.bench.replication.run import BARE, OURS, READS
from cluster.bench.replication.snapshot import snapshot_sections
from cluster.bench.report import BenchReport, quotient, spread_percent

_TITLES: Final = {
    "goals": "Beside the bare pipe: the same work without Raft",
    "peers": "Beside other products: raftdeck's own client, with one future per put",
    "writers": "Independent writers: one request for each write",
    "written": "What a new cluster with 400 keys writes",
    "state": "A state of 1 GiB, and one of 64 MiB",
}
_FIGURES: Final = {
    "MB/S": "mb_per_s", "P50 MS": "p50_ms", "P99 MS": "p99_ms",
    "ENT/FSYNC": "entries_per_fsync", "WRITTEN/B": "written_per_user_byte",
    "CPU% LEADER": "cpu_leader", "FOLLOWER": "cpu_follower", "CLIENT": "cpu_client",
}  # fmt: skip
_CURVES: Final = {OURS: "our writes", BARE: "the bare pipe's writes", READS: "our reads"}

Rows = Sequence[Mapping[str, Any]]


def sections(report: BenchReport) -> list[Section]:
    """Return a section for each part that has a table."""
    found = [_matrix(rows)] if (rows := report.section("matrix")) else []
    for part, title in _TITLES.items():
        if rows := report.section(part):
            lines = [line for row in rows for line in _lines(row)]
            found.append(
                Section(
                    title,
                    notes_of(rows),
                    ("NODES", "CASE", "WHO", "OPS/S", "± %", *_FIGURES),
                    lines,
                )
            )
    found += _hardware(report.section("hardware"))
    found += full_card.sections(report.section(full_card.SECTION))
    found += snapshot_sections(report.section("snapshot"))
    return found


def _hardware(rows: Rows) -> list[Section]:
    columns: Columns = {
        "CASE": "case",
        "NODES": "nodes",
        "MACHINES": "machines",
        "LOAD": "load",
        "FORMULA": "formula",
        "UNIT": "unit",
        "LIMIT": "limit",
        "OURS": "ours.figure",
        "SHARE": "ours.share",
        "ETCD": "etcd.figure",
        "ITS SHARE": "etcd.share",
    }
    text = (
        "R is the round trip to the nearest quorum, S a sync, D the rate of a disk, and C that of a NIC"
        " without packet headers. Times are medians."
    )
    versions = {f"etcd is {x['etcd_version']}." for x in rows if x["etcd"]}
    notes = (f"{x['case']}: {x['note']}." for x in rows if x["note"])
    return table(
        "On emulated hardware, with default settings", rows, columns, text, *versions, *notes
    )


def notes_of(rows: Rows) -> list[str]:
    """Return a sentence for each row that was disturbed."""
    return [f"Disturbed: {x['nodes']} nodes, {x['case']}: {x['note']}." for x in rows if x["note"]]


def _lines(row: Mapping[str, Any]) -> Iterator[list[Any]]:
    head = [row["nodes"], row["case"]]
    for name, side in row.items():
        if isinstance(side, dict) and "ops_per_s" in side:
            who = f"{name.replace('_', ' ')} {row.get('versions', {}).get(name, '')}".strip()
            rate = side["ops_per_s"], spread_percent(side.get("ops_per_s_rounds", ()))
            yield [*head, who, *rate, *(side[figure] for figure in _FIGURES.values())]
            head = ["", ""]


def _matrix(rows: Rows) -> Section:
    columns: Columns = {
        "NODES": "nodes",
        "CASE": "case",
        "WRITES/S": "ours.ops_per_s",
        "± %": spread_of("ours.ops_per_s_rounds"),
        "BARE PIPE": "bare_pipe.ops_per_s",
        "RATIO": lambda row: quotient(row[OURS]["ops_per_s"], row[BARE]["ops_per_s"]),
        "MB/S": "ours.mb_per_s",
        "P50 MS": "ours.p50_ms",
        "P99 MS": "ours.p99_ms",
        "READS/S": "our_reads.ops_per_s",
    }
    charts: dict[str, dict[str, dict[int, float]]] = {}
    for row in rows:
        curves = charts.setdefault(f"{row['case']} outstanding: ops/s", {})
        for side, name in _CURVES.items():
            curves.setdefault(name, {})[row["nodes"]] = row[side]["ops_per_s"]
    title = "Nodes, value sizes and outstanding operations"
    text = "Reads are linearizable. These measurements are short, so they contain few snapshots."
    (section,) = table(title, rows, columns, text, *notes_of(rows))
    return replace(section, charts=[Chart(*chart) for chart in charts.items()])
