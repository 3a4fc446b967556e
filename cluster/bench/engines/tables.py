"""The paper's tables, graphs and sentences beside the measurements."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path
from typing import Final

from cluster.bench.engines.run import SIZES_GB
from cluster.bench.page import Chart, Section, figure
from cluster.bench.report import BenchReport, median

CLAIMED: Final[list[list[list[float]]]] = tomllib.loads(
    Path(__file__).with_name("claimed.toml").read_text(encoding="utf-8")
)["tables"]
SAMPLES: Final = 6
CLEARLY: Final = 1.1
"""A smaller factor between two engines decides nothing."""
_PAPER: Final = {"read_ms": "read ms", "write_ms": "write ms", "kernel": "write amplification (kernel)", "memory_mb": "memory MB"}  # fmt: skip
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

    def sections(self) -> list[Section]:
        """Return all of them. Each round fills two of the twelve tables."""
        rounds = max(row["sample"] for row in self._rows)
        tables = [self._table(n) for n in range(len(CLAIMED)) if n % SAMPLES < rounds]
        rule = f"A verdict needs a factor of {CLEARLY} at five of the six sizes. Our ledger is Python; the other engines are not."
        verdicts = Section("The paper's sentences", [rule, *self._verdicts()])
        return [self._overview(), verdicts, self._graphs(), *tables]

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
            if name != "memory"
        ]
        titles = _PAPER | {"space": "space amplification", "puts_per_s": "puts/s"}
        charts = [
            Chart(title, {name: self._curve(name, field) for name in on_disk}, "paper GB")
            for field, title in titles.items()
        ]
        return Section(
            "The write-amplification paper (docs/sources.md), measured",
            texts,
            ("WHO", *_COLUMNS.values()),
            rows,
            charts,
        )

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
                f"{name}, measured": self._curve(name, field) for name in ("ledger", self._badger)
            }
            charts.append(Chart(title, measured | curves, "paper GB"))
        text = "Its 36 graphs show four quantities, once for each sample. The charts have their medians, on log scales."
        return Section("The paper's graphs", [text], charts=charts)

    def _table(self, number: int) -> Section:
        theirs, ours = ("LedgerDB", "ledger") if number < SAMPLES else ("BadgerDB", self._badger)
        sample = number % SAMPLES + 1
        rows: list[list[str | float | None]] = []
        for size, claimed in zip(SIZES_GB, CLAIMED[number], strict=True):
            rows.append([f"{size} GB"])
            for value, field in zip(claimed, _PAPER, strict=True):
                rows[-1] += [value, self._value(ours, field, size, sample)]
        columns = ("CASE", "READ ms", "HERE", "WRITE ms", "HERE", "WA", "HERE", "MEMORY MB", "HERE")
        title = f"Table {number + 1}: {theirs} as claimed; HERE: {ours} in round {sample}"
        return Section(title, (), columns, rows)

    def _verdicts(self) -> Iterator[str]:
        yield self._compared(
            "Amplification is going down while using Badger DB", "kernel", factor=1
        )
        yield self._compared("Read […] latencies are also going down", "read_ms", factor=1)
        yield self._compared("Write latencies are also going down", "write_ms", factor=1)
        pairs = zip(sum(CLAIMED[:SAMPLES], []), sum(CLAIMED[SAMPLES:], []), strict=True)  # noqa: RUF017 - 36 rows
        less = [badger[3] < ledger[3] for ledger, badger in pairs]
        yield self._compared("The memory usage is going high", "memory_mb", factor=-1) + (
            f" The paper's own tables say the opposite, in {sum(less)} of {len(less)} rows."
        )
        first, last = (
            self._value("ledger", "kernel", size) or 0 for size in (SIZES_GB[0], SIZES_GB[-1])
        )
        yield (
            '"The values are getting increased while the size of the ETCD data store is growing up":'
            f" {'HOLDS' if last > CLEARLY * first else 'WRONG'} for the amplification of a ledger. It goes"
            f" from {figure(first)} to {figure(last)}; table 1 claims 7 to 9.5."
        )
        same = [
            f"{a} and {b}"
            for (a, one), (b, two) in combinations(enumerate(CLAIMED, 1), 2)
            if one == two
        ]
        yield (
            f'"Six samples which we have collected": WRONG. Tables {", and ".join(same)} are identical in'
            " every cell. The paper's programs print a fixed sentence in the place of the amplification."
        )

    def _compared(self, sentence: str, field: str, *, factor: int) -> str:
        """Judge a sentence that says Badger's value is lower (`factor` 1) or higher (-1)."""
        ours, theirs = self._curve("ledger", field), self._curve(self._badger, field)
        gains = sorted((ours[size] / theirs[size]) ** factor for size in SIZES_GB)
        verdict = (
            "HOLDS"
            if gains[1] > CLEARLY
            else "WRONG"
            if gains[-2] < 1 / CLEARLY
            else "NO CLEAR DIFFERENCE"
        )
        ledger, badger = ours[SIZES_GB[-1]], theirs[SIZES_GB[-1]]
        return f'"{sentence}": {verdict}. {_PAPER[field]}: ledger {figure(ledger)}, {self._badger} {figure(badger)}.'
