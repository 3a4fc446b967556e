"""The paper's tables and graphs beside the measurements."""

import tomllib
from pathlib import Path
from typing import Final

from cluster.bench.charts import Chart, figure
from cluster.bench.engines.run import (
    BADGER_DEFAULTS,
    OTHER_SINGLE_BYTES,
    PAPER_STORES,
    SINGLE_BYTES,
    SIZES_GB,
)
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, median

CLAIMED: Final[list[list[list[float]]]] = tomllib.loads(
    Path(__file__).with_name("claimed.toml").read_text(encoding="utf-8")
)["tables"]
SAMPLES: Final = 6
_PAPER: Final = {
    "read_ms": "read ms",
    "write_ms": "write ms",
    "single_pages": "write amplification of single puts",
    "memory_mb": "memory MB",
}
_COLUMNS: Final = {
    "read_ms": "READ ms", "write_ms": "WRITE ms", "kernel": "WA KERNEL", "device": "WA DEVICE",
    "space": "SPACE", "memory_mb": "MEMORY MB", "puts_per_s": "PUTS/s", "verify_s": "VERIFY s",
}  # fmt: skip


class Tables:
    """Makes the sections of one report."""

    def __init__(self, report: BenchReport) -> None:
        self._report = report
        self._rows = report.section("store")
        self._names = list(dict.fromkeys(row["engine"] for row in self._rows))
        self._badger = "badger" if "badger" in self._names else "rocksdb-blob"
        self._ledger = "ledger-go" if "ledger-go" in self._names else "ledger"

    def sections(self) -> list[Section]:
        """Return all of them. Each round fills two of the twelve tables."""
        rounds = max(row["sample"] for row in self._rows)
        tables = [self._table(n) for n in range(len(CLAIMED)) if n % SAMPLES < rounds]
        return [self._overview(), self._single_puts(), self._graphs(), *tables]

    def _value(
        self, name: str, field: str, size: int = SIZES_GB[-1], sample: int = 0
    ) -> float | None:
        return median(
            row.get(field)
            for row in self._rows
            if (row["engine"], row["paper_gb"]) == (name, size) and sample in (0, row["sample"])
        )

    def _curve(self, name: str, field: str) -> dict[int, float]:
        return {size: value for size in SIZES_GB if (value := self._value(name, field, size))}

    def _overview(self) -> Section:
        scale, test = self._report.machine["scale"], self._report.rows[0]
        texts = [
            (
                f"Scale 1:{scale:,}: the paper's 16 to 64 GB are {16e3 / scale:,.0f} to {64e3 / scale:,.0f} MB"
                " here, and fit into the page cache. Puts of 1 KiB with random keys come in synced batches of"
                " 100; each fifth replaces a value. The table has the medians at the largest size."
            ),
            (
                "WA: bytes given to the kernel, and written by the device, for each byte of the user. Self-test: a store"
                f" that writes everything three times measures {figure(test['kernel'])} and"
                f" {figure(test['device'])}. SPACE: bytes on disk for each live byte. WRITE: one synced put."
                " MEMORY: of the whole process, without mapped files."
            ),
            (
                "VERIFY reads everything. The ledger checks its chain and tree, RocksDB its checksums, and the"
                " others nothing. Only the ledger can prove one entry: that takes"
                f" {figure(self._value('ledger', 'proof_ms'))} ms and {figure(self._value('ledger', 'proof_bytes'))} bytes."
            ),
        ]
        rows: list[list[str | float | None]] = [
            [name, *(self._value(name, field) for field in _COLUMNS)] for name in self._names
        ]
        on_disk = [
            name
            for name in dict.fromkeys(["ledger", self._badger, *self._names])
            if name not in ("memory", "ledger-go", BADGER_DEFAULTS)
        ]
        titles = {
            "read_ms": "read ms",
            "write_ms": "write ms",
            "kernel": "write amplification of batches (kernel)",
            "memory_mb": "memory MB",
            "space": "space amplification",
            "puts_per_s": "puts/s",
        }
        charts = [
            Chart(title, {name: self._curve(name, field) for name in on_disk}, "paper GB")
            for field, title in titles.items()
        ]
        return Section(
            "The write-amplification paper (docs/reference/sources.md), measured",
            texts,
            ("WHO", *_COLUMNS.values()),
            rows,
            charts,
        )

    def _single_puts(self) -> Section:
        fields = {size: f"single_pages_{size}" for size in OTHER_SINGLE_BYTES}
        fields[SINGLE_BYTES] = "single_pages"
        columns = {f"{size:,} B": fields[size] for size in sorted(fields)}
        columns |= {f"DEVICE, {SINGLE_BYTES} B": "single_device", "DEVICE, BATCHES": "device"}
        rows: list[list[str | float | None]] = [
            [name, *(self._value(name, field) for field in columns.values())]
            for name in self._names
            if name in PAPER_STORES
        ]
        text = (
            "The paper makes single puts, and its tables name no size. This table has the bytes that a store"
            " writes for each byte of a synced put, at its largest size. A sync writes whole pages, so small"
            f" puts amplify most. DEVICE adds the file system's blocks. The tables below use {SINGLE_BYTES} bytes."
        )
        if "badger" in self._names:
            text += (
                " BadgerDB maps its logs, and this kernel writes"
                f" {figure(self._report.rows[0].get('mapped_sync_bytes'))} bytes to sync one byte of a mapped file."
                f" {BADGER_DEFAULTS} has the paper's options, and syncs nothing, here and in the table above."
            )
        return Section("Write amplification of single puts", [text], ("WHO", *columns), rows)

    def _graphs(self) -> Section:
        charts = []
        for column, (field, title) in enumerate(_PAPER.items()):
            curves = {
                f"{name}, claimed": {
                    size: median(table[row][column] for table in tables) or 0
                    for row, size in enumerate(SIZES_GB)
                }
                for name, tables in (
                    ("LedgerDB", CLAIMED[:SAMPLES]),
                    ("BadgerDB", CLAIMED[SAMPLES:]),
                )
            }
            measured = {
                f"{name}, measured": self._curve(name, field)
                for name in (self._ledger, self._badger)
            }
            charts.append(Chart(title, measured | curves, "paper GB"))
        text = "Its 36 graphs show four quantities, once for each sample. The charts have their medians, on log scales."
        return Section("The paper's graphs", [text], charts=charts)

    def _table(self, number: int) -> Section:
        theirs, ours = (
            ("LedgerDB", self._ledger) if number < SAMPLES else ("BadgerDB", self._badger)
        )
        sample = number % SAMPLES + 1
        rows: list[list[str | float | None]] = []
        for size, claimed in zip(SIZES_GB, CLAIMED[number], strict=True):
            rows.append([f"{size} GB"])
            for value, field in zip(claimed, _PAPER, strict=True):
                rows[-1] += [value, self._value(ours, field, size, sample)]
        columns = ("CASE", "READ ms", "HERE", "WRITE ms", "HERE", "WA", "HERE", "MEMORY MB", "HERE")
        title = f"Table {number + 1}: {theirs} as claimed; HERE: {ours} in round {sample}"
        return Section(title, (), columns, rows)
