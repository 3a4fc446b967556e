"""`bench cwal`: CWal's own benchmark with our writer of its format, and the effect of its planned extensions.

As in CWal's article, it writes 1,000 entries of 1,000 bytes: without syncs, with a sync per entry, with one
per ten entries, and with overwriting batches of 31 and 10. Two more variants do not wait for each append, or
write two mirrored copies. Then it reads a file of 64 MB in chunks, mapped into memory, and from two copies.
The variants take turns in every round.

The report shows the figures of CWal's article beside ours. Its program counts microseconds but prints them as
"ms". In our writer each write is a call to the kernel; what the article calls a flush is part of every
variant. So the rows `stream: …` repeat the article's six benchmarks by its own method (`stream`).
"""

import random
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.harness import (
    LEAST_S,
    Bench,
    Results,
    Row,
    Say,
    by_turns,
    repeated,
    temporary,
    timed,
    with_rounds,
)
from cluster.bench.page import Columns, Section, spread_of, table
from cluster.bench.report import BenchReport, Ratio, judge, median, quotient
from cluster.bench.wal.claims import ARTICLE
from wal import OsFilesystem
from wal.cwal.format import CwalStop
from wal.cwal.reader import MappedReader, MirrorReader, read_file
from wal.cwal.writer import AsyncCwalWriter, CwalOptions, CwalWriter

ENTRIES: Final = 1_000
ENTRY_BYTES: Final = 1_000
FS: Final = OsFilesystem()


def _append(options: CwalOptions, paths: Sequence[str], entries: Sequence[bytes]) -> int:
    writer = CwalWriter(FS, paths, options)
    for data in entries:
        writer.append(data)
    writer.abort()
    return writer.syncs


def _append_in_background(paths: Sequence[str], entries: Sequence[bytes]) -> int:
    background = AsyncCwalWriter(FS, paths, CwalOptions())
    for handle in [background.append(data) for data in entries]:
        handle.wait()
    background.close()
    return background.writer.syncs


VARIANTS: Final[Mapping[str, tuple[int, Callable[..., int]]]] = {
    **{x.writer[0]: (1, partial(_append, x.writer[1])) for x in ARTICLE if x.writer},
    "asynchronous": (1, _append_in_background),
    "two copies, sync per entry": (2, partial(_append, CwalOptions(1))),
    "two copies, asynchronous": (2, _append_in_background),
    **{f"stream: {x.name}": (1, x.stream.write) for x in ARTICLE},
}
"""By name: the number of copies, and a function that writes them and returns its syncs."""
_CLAIMED_US: Final = {x.writer[0]: x.ms / ENTRIES for x in ARTICLE if x.writer} | {
    f"stream: {x.name}": x.ms / ENTRIES for x in ARTICLE
}


@dataclass(frozen=True, slots=True)
class CwalBench(Bench):
    """How to run."""

    name = "cwal"
    directory: Path
    rounds: int = 5
    read_megabytes: int = 64
    least_s: float = LEAST_S

    @override
    def measure(self, say: Say) -> Results:
        """Measure every variant of writing and reading."""
        say("writing")
        stream = random.Random(1)
        entries = [stream.randbytes(ENTRY_BYTES) for _ in range(ENTRIES)]
        sides = {
            name: partial(_turn, self, _writing, self.directory, name, entries) for name in VARIANTS
        }
        rows: list[Row] = [
            {
                "what": name,
                **with_rounds("us_per_entry", [round(1e6 * x / ENTRIES, 1) for x, _ in own]),
                "syncs": own[-1][1],
                "seed4_us_per_entry": _CLAIMED_US.get(name),
            }
            for name, own in by_turns(sides, self.rounds, say).items()
        ]
        rows += _reading(self, entries, say)
        return Results(rows, _ratios(rows))


def _turn(
    bench: CwalBench, work: Callable[..., tuple[float, int]], *arguments: object
) -> tuple[float, int]:
    """Repeat work that returns its seconds and a count. Return the mean seconds, and the first count."""
    taken = repeated(partial(work, *arguments), bench.least_s, lambda sample: sample[0])
    return statistics.fmean(seconds for seconds, _ in taken), taken[0][1]


def _writing(directory: Path, name: str, entries: Sequence[bytes]) -> tuple[float, int]:
    copies, write = VARIANTS[name]
    with temporary(directory / "run") as place:
        return timed(write, [f"{place}/{copy}.cwal" for copy in range(copies)], entries)


def _reading(bench: CwalBench, entries: Sequence[bytes], say: Say) -> Iterator[Row]:
    say("reading")
    with temporary(bench.directory / "run") as place:
        paths = [f"{place}/{copy}.cwal" for copy in range(2)]
        writer = CwalWriter(FS, paths, CwalOptions(0))
        for _ in range(max(1, bench.read_megabytes * 1_000_000 // (ENTRIES * ENTRY_BYTES))):
            writer.append_all(entries)
        writer.close()
        sides = {
            "read in chunks": partial(_turn, bench, timed, _chunks, paths[0]),
            "read mapped": partial(_turn, bench, timed, _mapped, paths[0]),
            "read two copies": partial(_turn, bench, timed, _mirrored, paths),
        }
        taken = by_turns(sides, bench.rounds, say)
    for name, own in taken.items():
        assert {count for _, count in own} == {writer.entries}, "every reader sees every entry"
        us = median(1e6 * seconds for seconds, _ in own) or 1.0
        yield {
            "what": name,
            **with_rounds("us_per_entry", [round(1e6 * x / writer.entries, 2) for x, _ in own]),
            "mb_per_s": round(writer.bytes_written / us),
        }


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
        judge("sync_cost_claimed", _CLAIMED_US["sync per entry"] / _CLAIMED_US["no sync"], None),
    ]


def sections(report: BenchReport) -> list[Section]:
    """Return the results for people."""
    columns: Columns = {
        "CASE": "what",
        "µs/ENTRY": "us_per_entry",
        "± %": spread_of("us_per_entry_rounds"),
        "SYNCS": "syncs",
        "MB/S": "mb_per_s",
        "CLAIMED µs/ENTRY": "seed4_us_per_entry",
    }
    return table("Writing and reading CWal files", report.rows, columns)
