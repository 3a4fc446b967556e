"""`bench wal`: how much each optimisation of the log improves it, on this disk.

Theory of operation. All variants take turns within one run (A B A B …). Each turn uses a new log that is
already warmed up (`variants.fresh_log`). The results are ratios of medians. The goals apply to the case
of the BookKeeper workshop: 1,000 records of 1 KiB in batches of 100.

Each part gives rows with a `section`: `workshop` and `policies` (the naive log, each optimisation alone, all
together), `shapes` (record and batch sizes), `raw`, `prepare` and `recovery` (`raw`), `cwal`
(`claims`), `method`, `tuning` and `slow tuning` (`workshop`), `fragments`, `library`, `cost`, `strace`, `scan`, `peers`.
"""

import os
import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, override

import psutil

from cluster.bench.harness import (
    LEAST_S,
    Bench,
    Needs,
    Results,
    Row,
    Say,
    Turns,
    by_turns,
    repeated,
)
from cluster.bench.report import Ratio, judge, limit, median, quotient, required, rounded
from cluster.bench.wal import bare as wal_bare
from cluster.bench.wal import fragments, library, raw, workshop
from cluster.bench.wal.claims import ARTICLE, article_rows, workshop_rows
from cluster.bench.wal.peers import peers
from cluster.bench.wal.strace import cross_check
from cluster.bench.wal.variants import (
    ALL_TOGETHER,
    BY_NAME,
    CASE,
    NAIVE,
    VARIANTS,
    Sample,
    Variant,
    WriteCase,
    run,
)

NODE: Final = "as a node does"
BARE_NAIVE: Final = "bare loop, naive"
BARE_GROUPED: Final = "bare loop, grouped"
FEW_ROUNDS: Final = 3
SPREAD_MAX: Final = 1.5
"""If the slowest round of a bare loop takes this many times its fastest, other programs used the disk or
the processors. Then a missed goal proves nothing (`holds` is null)."""
OTHERS_MAX: Final = 0.5
"""The same applies if other programs use this many cores. The kernel's work for our syncs counts among
them: 0.1 to 0.3 of a core."""


@dataclass(frozen=True, slots=True)
class WalBench(Bench):
    """What is measured, and how long. The files are below `directory`, and removed."""

    name = "wal"
    directory: Path
    quick: bool = False
    rounds: int = 5
    policies: tuple[str, ...] = ()
    """Additional policies to measure, as on the command line."""
    with_peers: bool = False
    core: bool = False
    """Leave out `shapes`, `library`, `strace` and `scan`, which neither the performance page nor a claim shows."""
    library: bool = False
    """Only compare `open_wal` with `Log`."""

    @property
    def least_s(self) -> float:
        """See `Bench`."""
        return 0.0 if self.quick else LEAST_S

    def turns(self, seconds: float) -> Turns:
        """Return the rounds of one part. With `quick`, no round begins after `seconds`."""
        return Turns(self.rounds, seconds) if self.quick else Turns(self.rounds, least_s=LEAST_S)

    def few_turns(self, seconds: float) -> Turns:
        """As `turns`, for a part that the performance page does not show. `core` gives it fewer rounds."""
        turns = self.turns(seconds)
        return replace(turns, rounds=min(turns.rounds, FEW_ROUNDS)) if self.core else turns

    @property
    def shapes(self) -> tuple[WriteCase, ...]:
        """Record sizes and batch sizes."""
        sizes, batches = (
            ((100, 1 << 14), (10,)) if self.quick else ((100, 1 << 10, 1 << 14), (1, 10, 100))
        )
        return tuple(WriteCase(200, size, batch) for size in sizes for batch in batches)

    @property
    def recovered_bytes(self) -> int:
        """Size of the log that is read back."""
        return 1 << 28 if self.quick else 1 << 30

    @property
    def scanned_bytes(self) -> int:
        """Size of the log whose scan is measured for its memory; 0: none."""
        return 0 if self.quick or self.core else 4 << 30

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        largest = (
            0
            if self.library
            else max(self.recovered_bytes, self.scanned_bytes, 8 * raw.SEGMENT_BYTES)
        )
        return Needs(largest + (1 << 28), linux=True)

    @override
    def measure(self, say: Say) -> Results:
        """Run the parts."""
        company = Company()
        rows = [] if self.library else self._rows_of_log(say)
        if self.library or not self.core:
            rows += library.compare(self.directory, self.turns(1), say)
        others = company.cores()
        if is_busy := others > OTHERS_MAX:
            say(f"{others} cores were busy with other things: a missed goal proves nothing")
        found = [] if self.library else ratios(rows, is_busy=is_busy)
        found += _library_ratios(rows, is_busy=is_busy)
        return Results(rows, found, {"others_of_one_core": others})

    def _rows_of_log(self, say: Say) -> list[dict[str, Any]]:
        directory = self.directory
        rows = _workshop(self, say)
        rows += _policies(self, say)
        rows += _workshop_loads(self, say)
        say("files with and without pre-allocation")
        rows += fragments.compare(directory, self.few_turns(2))
        rows += () if self.core else _shapes(self, say)
        rows += raw.raw_limit(directory, self.turns(4), 8 << 20 if self.quick else 64 << 20, say)
        rows += raw.preparations(directory, self.turns(4), 200 if self.quick else 1_000, say)
        rows += _article(self, say)
        rows.append(raw.append_cost(directory, self.turns(3)))
        rows += raw.recovery(directory, self.turns(3), self.recovered_bytes, say)
        rows += () if self.core else cross_check(directory)
        if self.scanned_bytes:
            rows.append(raw.scan(directory, self.scanned_bytes, say))
        if self.with_peers:
            shape = WriteCase(200, CASE.record_bytes, CASE.batch) if self.quick else CASE
            rows += peers(directory, self.turns(4), shape, _as_peer, say)
        return rows


class Company:
    """What other programs do while the bench runs."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._busy_s, self._own_s = self._read()

    def cores(self) -> float:
        """Return how many cores other programs used since then."""
        busy_s, own_s = self._read()
        elapsed_s = max(time.monotonic() - self._started, 1e-9)
        others_s = busy_s - self._busy_s - (own_s - self._own_s)
        return round(max(0.0, others_s / elapsed_s), 2)

    def _read(self) -> tuple[float, float]:
        machine, own = psutil.cpu_times(), os.times()
        busy_s = machine.user + machine.nice + machine.system
        return busy_s, own.user + own.system + own.children_user + own.children_system


# ---- the parts -----------------------------------------------------------------------------------


def _workshop(bench: WalBench, say: Say) -> list[dict[str, Any]]:
    """Measure the naive log and all optimisations together, with the bare loops."""
    payloads, path = CASE.payloads(), bench.directory / "bare"
    sides = _sides(bench, [BY_NAME[NAIVE], BY_NAME[ALL_TOGETHER]], CASE)
    sides[BARE_NAIVE] = partial(_bare, bench, lambda: wal_bare.naive(path, payloads))
    sides[BARE_GROUPED] = partial(
        _bare, bench, lambda: wal_bare.grouped(path, payloads, CASE.batch)
    )
    say("the workshop's case")
    taken = by_turns(sides, bench.turns(12), say, lambda sample: f"{sample.per_s:,.0f}/s")
    rows = [_row("case", name, CASE, samples) for name, samples in taken.items()]
    return rows + workshop_rows({"naive": rows[0], "optimised": rows[1]})


def _bare(bench: WalBench, loop: Callable[[], wal_bare.Timing]) -> Sample:
    taken = repeated(loop, bench.least_s, lambda timing: timing.seconds)
    seconds = statistics.fmean(timing.seconds for timing in taken)
    return Sample(seconds, CASE.records, taken[0].writes, taken[0].syncs, 0, 0.0)


def _sides(
    bench: WalBench, variants: Sequence[Variant], shape: WriteCase
) -> dict[str, Callable[[], Sample]]:
    place, payloads = bench.directory / "log", shape.payloads()
    return {x.name: partial(run, place, x, shape, payloads, bench.least_s) for x in variants}


def _policies(bench: WalBench, say: Say) -> list[Row]:
    """Measure every variant, and the additional policies."""
    say("each optimisation alone")
    shape = replace(CASE, records=300) if bench.quick else CASE
    variants = [*VARIANTS, *(Variant(text, text) for text in bench.policies)]
    samples = by_turns(_sides(bench, variants, shape), bench.turns(20), say)
    rows = [_row("policies", name, shape, taken) for name, taken in samples.items()]
    return [row | {"vs_naive": rounded(_speedup(rows[0], row), 2)} for row in rows]


def _workshop_loads(bench: WalBench, say: Say) -> Iterator[Row]:
    for section, cases in workshop.PARTS.items():
        say(f"the workshop's {section}")
        sides: dict[str, Callable[[], Sample]] = {}
        for name, (variant, shape) in cases.items():
            sides |= _sides(bench, [replace(variant, name=name)], shape)
        for name, taken in by_turns(sides, bench.few_turns(2), say).items():
            yield _row(section, name, cases[name][1], taken)


def _shapes(bench: WalBench, say: Say) -> Iterator[Row]:
    """Measure the naive log, a node's log and all optimisations, for several sizes of records and batches."""
    variants = [BY_NAME[name] for name in (NAIVE, NODE, ALL_TOGETHER)]
    for shape in bench.shapes:
        say(f"{shape.record_bytes:,} B in batches of {shape.batch}")
        samples = by_turns(_sides(bench, variants, shape), bench.turns(3))
        yield from (_row("shapes", name, shape, taken) for name, taken in samples.items())


def _article(bench: WalBench, say: Say) -> list[Row]:
    say("the cases of CWal's article")
    records = 200 if bench.quick else 1_000
    sides: dict[str, Callable[[], Sample]] = {}
    for case in ARTICLE:
        shape = WriteCase(records, 1_000, min(case.batch, records))
        sides |= _sides(bench, [replace(case.variant, name=case.name)], shape)
    taken = by_turns(sides, bench.few_turns(6), say).values()
    return article_rows([median(1e6 / sample.per_s for sample in own) or 0.0 for own in taken])


def _as_peer(directory: Path, records: Sequence[bytes], batch: int) -> float:
    shape = WriteCase(len(records), len(records[0]), batch)
    return run(directory / "log", BY_NAME[ALL_TOGETHER], shape, records).seconds


def _row(section: str, name: str, shape: WriteCase, samples: Sequence[Sample]) -> dict[str, Any]:
    """Return the medians of some samples.

    Counts are those of the last round. They are equal in all rounds, unless a group waited.
    """
    seconds, last = median(sample.seconds for sample in samples) or 1e-9, samples[-1]
    return {
        "section": section,
        "case": name,
        "records": shape.records,
        "record_bytes": shape.record_bytes,
        "batch": shape.batch,
        "rounds": len(samples),
        "ops_per_s": round(shape.records / seconds, 1),
        "mb_per_s": round(shape.records * shape.record_bytes / seconds / 1e6, 3),
        "ms_per_record": round(seconds * 1e3 / shape.records, 5),
        "wait_p50_us": round(median(sample.wait_p50_us for sample in samples) or 0.0, 1),
        "writes": last.writes,
        "fsyncs": last.syncs,
        "calls": last.calls,
        "spread": raw.spread([sample.seconds for sample in samples]),
        "ops_per_s_rounds": [round(sample.per_s, 1) for sample in samples],
        "missing": list(last.missing),
    }


# ---- ratios --------------------------------------------------------------------------------------


def ratios(rows: Sequence[Mapping[str, Any]], *, is_busy: bool = False) -> list[Ratio]:
    """Compare the results that belong together. A missing one has no ratio.

    `is_busy`: other programs used the machine meanwhile.
    """
    found = {(row["section"], row["case"]): row for row in rows}
    naive, optimised = found["case", NAIVE], found["case", ALL_TOGETHER]
    bare = _speedup(found["case", BARE_NAIVE], found["case", BARE_GROUPED])
    speedup = _speedup(naive, optimised)
    spreads = [found["case", name]["spread"] for name in (BARE_NAIVE, BARE_GROUPED)]
    disturbed = is_busy or max(spreads) > SPREAD_MAX
    ratios = [
        judge("optimised_vs_naive", speedup, 30, disturbed=disturbed),
        judge("bare_optimised_vs_naive", bare, None),
        judge("optimised_vs_naive_of_bare", quotient(speedup, bare), 0.5, disturbed=disturbed),
        judge("fsyncs_naive_vs_optimised", quotient(naive["fsyncs"], optimised["fsyncs"]), 100),
        judge("syscalls_naive_vs_optimised", quotient(naive["calls"], optimised["calls"]), 100),
    ]
    for name, goal in (("4KiB", None), ("64KiB", 0.85), ("1MiB", 0.90)):
        row = found["raw", name]
        value = quotient(row["ours_per_s"], row["bare_per_s"])
        disturbed = is_busy or row["spread"] > SPREAD_MAX
        ratios.append(judge(f"wal_vs_raw_{name}", value, goal, disturbed=disturbed))
    for name in ("4KiB", "64KiB"):
        row = found["prepare", name]
        for other in ("fallocate", "append"):
            ratios.append(
                judge(f"recycle_vs_{other}_{name}", quotient(row["recycle"], row[other]), None)
            )
    cost = next(row for row in rows if row["section"] == "cost")
    disturbed = is_busy or cost["spread"] > SPREAD_MAX
    name = "append_us_per_100B_record_in_a_batch"
    ratios.append(limit(name, cost["us_per_entry"], 2.0, disturbed=disturbed))
    for case, name, goal in (
        ("256 KiB batches", "recovery_vs_read_and_checksum", 0.7),
        ("64 KiB batches", "recovery_vs_read_and_checksum_64KiB_batches", None),
        ("1 KiB batches", "recovery_vs_read_and_checksum_1KiB_batches", None),
    ):
        row = found["recovery", case]
        value = quotient(row["ours_mb_per_s"], row["bare_mb_per_s"])
        disturbed = is_busy or row["spread"] > SPREAD_MAX
        ratios.append(judge(name, value, goal, disturbed=disturbed))
    for row in rows:
        if row["section"] == "scan":
            ratios.append(limit("scan_4GiB_rss_MB", row["rss_mb"], 64.0))
        elif row["section"] == "strace":
            ratios.append(
                required(
                    judge(f"counts_agree_with_strace, {row['case']}", float(row["agree"]), 1.0)
                )
            )
        elif row["section"] == "peers" and row["case"] != "ours" and row["batch"] > 1:
            ours = found["peers", "ours"]["ops_per_s"]
            ratios.append(judge(f"vs_{row['case']}", quotient(ours, row["ops_per_s"]), None))
    return ratios


def _library_ratios(rows: Sequence[Mapping[str, Any]], *, is_busy: bool) -> Iterator[Ratio]:
    for row in rows:
        if row["section"] == "library":
            value = quotient(row["ours_per_s"], row["bare_per_s"])
            disturbed = is_busy or row["spread"] > SPREAD_MAX
            yield judge(f"open_wal_vs_log, {row['case']}", value, library.GOAL, disturbed=disturbed)


def _speedup(slow: Mapping[str, Any], fast: Mapping[str, Any]) -> float | None:
    return quotient(fast["ops_per_s"], slow["ops_per_s"])
