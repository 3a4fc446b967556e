"""`bench cwal`: CWal's own benchmark with our writer of its format, and the effect of its planned extensions.

As in CWal's article, it writes 1,000 entries of 1,000 bytes: without syncs, with a sync per entry, with one
per ten entries, and with overwriting batches of 31 and 10. Two more variants do not wait for each append, or
write two mirrored copies. Then it reads a file of 64 MB in chunks, mapped into memory, and from two copies.
The variants take turns in every round.

The report shows the figures of CWal's article beside ours. Its program counts microseconds but prints them as
"ms". In our writer each write is a call to the kernel; what the article calls a flush is part of every
variant.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cluster.bench.page import Section
from cluster.bench.report import BenchReport, Ratio, commit, judge, machine, median, quotient
from wal import OsFilesystem
from wal.cwal.format import CwalStop
from wal.cwal.reader import MappedReader, MirrorReader, read_file
from wal.cwal.writer import AsyncCwalWriter, CwalOptions, CwalWriter

ENTRIES: Final = 1_000
ENTRY_BYTES: Final = 1_000
FS: Final = OsFilesystem()


@dataclass(frozen=True, slots=True)
class Settings:
    """How to run."""

    directory: Path
    rounds: int = 5
    read_megabytes: int = 64


Variant = tuple[str, Callable[[Path, Sequence[bytes]], int], float | None]
"""Name, function (it returns its syncs), and CWal's µs per entry."""


def _written(copies: int, options: CwalOptions, *, waits: bool = True) -> Callable[..., int]:
    def write(directory: Path, entries: Sequence[bytes]) -> int:
        paths = [f"{directory}/{copy}.cwal" for copy in range(copies)]
        if not waits:
            background = AsyncCwalWriter(FS, paths, options)
            handles = [background.append(data) for data in entries]
            for handle in handles:
                handle.wait()
            background.close()
            return background.writer.syncs
        writer = CwalWriter(FS, paths, options)
        for data in entries:
            writer.append(data)
        writer.abort()
        return writer.syncs

    return write


VARIANTS: Final[Sequence[Variant]] = (
    ("no sync", _written(1, CwalOptions(0)), 2_931 / ENTRIES),
    ("sync per entry", _written(1, CwalOptions(1)), 107_601 / ENTRIES),
    ("sync per 10", _written(1, CwalOptions(10)), 63_919 / ENTRIES),
    ("overwrite 31, sync per entry", _written(1, CwalOptions(1, 31)), 98_265 / ENTRIES),
    ("overwrite 10, sync per entry", _written(1, CwalOptions(1, 10)), 101_750 / ENTRIES),
    ("asynchronous", _written(1, CwalOptions(), waits=False), None),
    ("two copies, sync per entry", _written(2, CwalOptions(1)), None),
    ("two copies, asynchronous", _written(2, CwalOptions(), waits=False), None),
)


def cwal(settings: Settings, tell: Callable[[str], None]) -> BenchReport:
    """Measure every variant of writing and reading. They take turns."""
    stream = random.Random(1)
    entries = [stream.randbytes(ENTRY_BYTES) for _ in range(ENTRIES)]
    seconds: dict[str, list[float]] = {name: [] for name, _, _ in VARIANTS}
    syncs: dict[str, int] = {}
    for number in range(settings.rounds):
        tell(f"writing, round {number + 1} of {settings.rounds}")
        for name, write, _ in VARIANTS:
            with _Place(settings.directory) as place:
                began = time.perf_counter()
                syncs[name] = write(place, entries)
                seconds[name].append(time.perf_counter() - began)
    rows: list[dict[str, Any]] = [
        {
            "what": name,
            "us_per_entry": round((median(seconds[name]) or 0.0) / ENTRIES * 1e6, 1),
            "syncs": syncs[name],
            "seed4_us_per_entry": said,
        }
        for name, _, said in VARIANTS
    ]
    rows += _reading(settings, entries, tell)
    facts = machine(settings.directory)
    return BenchReport("cwal", rows, _ratios(rows), facts, commit())


class _Place:
    """Give a new directory, and remove it afterwards."""

    def __init__(self, parent: Path) -> None:
        self._path = parent / "run"

    def __enter__(self) -> Path:
        self._path.mkdir()
        return self._path

    def __exit__(self, *_: object) -> None:
        for path in self._path.iterdir():
            path.unlink()
        self._path.rmdir()


def _reading(
    settings: Settings, entries: Sequence[bytes], tell: Callable[[str], None]
) -> list[dict[str, Any]]:
    with _Place(settings.directory) as place:
        paths = [f"{place}/{copy}.cwal" for copy in range(2)]
        writer = CwalWriter(FS, paths, CwalOptions(0))
        for _ in range(max(1, settings.read_megabytes * 1_000_000 // (ENTRIES * ENTRY_BYTES))):
            writer.append_all(entries)
        writer.close()
        readers: dict[str, Callable[[], int]] = {
            "read in chunks": lambda: _chunks(paths[0]),
            "read mapped": lambda: _mapped(paths[0]),
            "read two copies": lambda: _mirrored(paths),
        }
        seconds: dict[str, list[float]] = {name: [] for name in readers}
        counts: dict[str, int] = {}
        for number in range(settings.rounds):
            tell(f"reading, round {number + 1} of {settings.rounds}")
            for name, read in readers.items():
                began = time.perf_counter()
                counts[name] = read()
                seconds[name].append(time.perf_counter() - began)
        assert set(counts.values()) == {writer.entries}, "every reader sees every entry"
        size = writer.bytes_written
    return [
        {
            "what": name,
            "us_per_entry": round((median(each) or 0.0) / counts[name] * 1e6, 2),
            "mb_per_s": round(size / 1e6 / (median(each) or 1.0)),
        }
        for name, each in seconds.items()
    ]


def _chunks(path: str) -> int:
    return sum(1 for _ in read_file(FS, path, CwalStop()))


def _mapped(path: str) -> int:
    with MappedReader(path) as reader:
        return sum(1 for _ in reader.entries(CwalStop()))


def _mirrored(paths: Sequence[str]) -> int:
    with MirrorReader(FS, paths) as mirror:
        return sum(1 for _ in mirror.entries(CwalStop()))


def _ratios(rows: Sequence[dict[str, Any]]) -> list[Ratio]:
    cost = {row["what"]: row["us_per_entry"] for row in rows}
    return [
        judge(
            "asynchronous_vs_sync_per_entry",
            quotient(cost["sync per entry"], cost["asynchronous"]),
            10.0,
        ),
        judge("mapped_vs_chunks", quotient(cost["read in chunks"], cost["read mapped"]), None),
        judge("sync_cost_here", quotient(cost["sync per entry"], cost["no sync"]), None),
        judge("sync_cost_claimed", 107_601 / 2_931, None),
    ]


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns = ("CASE", "µs/ENTRY", "SYNCS", "MB/S", "CLAIMED µs/ENTRY")
    keys = ("what", "us_per_entry", "syncs", "mb_per_s", "seed4_us_per_entry")
    rows = [[row.get(key) for key in keys] for row in report.rows]
    return [Section("Writing and reading CWal files", (), columns, rows)]
