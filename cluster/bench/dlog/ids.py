"""`bench ids`: the sparse counter and Snowflake ids, beside §4 of the DLog document."""

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.harness import Bench, Needs, Results, Say, by_turns
from cluster.bench.page import Section
from cluster.bench.report import BenchReport, limit, median, required
from node.dlog.ids import EPOCH_MS, VARIANTS, Snowflake, SparseCounter, Variant, document_id

BLOCKS: Final = (1, 16, 256, 4_096)
STEP_MS: Final = 4
IDS_PER_MS: Final = (3_000, 4_096)


@dataclass(frozen=True, slots=True)
class IdsBench(Bench):
    """Each counter counts up to `target`."""

    name = "ids"
    directory: Path
    target: int = 10**9

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(2 * self.target)

    @override
    def measure(self, say: Say) -> Results:
        """Measure the counters, and then the ids."""
        directory, target = self.directory, self.target
        cases = product(VARIANTS, BLOCKS)
        costs = by_turns({x: partial(_increment_us, directory / x[0], *x) for x in cases}, 5)
        rows: list[dict[str, Any]] = []
        for variant in VARIANTS:
            say(f"{variant}: counting to {target:,}")
            row = {"section": "counter", "variant": variant, "value": target}
            row["disk_bytes"] = _disk_bytes(directory / "large", variant, target)
            rows.append(row | {"increment_us": [median(costs[variant, block]) for block in BLOCKS]})
        for who, rate in product(("the document", "raftdeck"), IDS_PER_MS):
            made = ids_around_a_step(
                directory / f"{who} {rate}", rate, as_document=who != "raftdeck"
            )
            counts = {"ids": len(made), "duplicates": len(made) - len(set(made))}
            counts["inversions"] = sum(later < earlier for earlier, later in pairwise(made))
            rows.append({"section": "snowflake", "who": who, "per_ms": rate, **counts})
        wrong = sum(x["duplicates"] + x["inversions"] for x in rows if x.get("who") == "raftdeck")
        return Results(rows, [required(limit("our_wrong_ids", wrong, 0))])


def _increment_us(path: Path, variant: Variant, block: int) -> float:
    count = max(32, 8 * block)
    with closing(SparseCounter(path, variant, block=block)) as counter:
        began = time.perf_counter()
        for _ in range(count):
            counter.take()
        return 1e6 * (time.perf_counter() - began) / count


def _disk_bytes(path: Path, variant: Variant, target: int) -> int:
    with closing(SparseCounter(path, variant)) as counter:
        for _ in range(100):
            counter.take(target // 100)
    size = 512 * path.stat().st_blocks
    path.unlink()
    return size


def ids_around_a_step(path: Path, per_ms: int, *, as_document: bool) -> list[int]:
    """Make ids for 20 ms, restart with a clock that is `STEP_MS` behind, and make ids for 20 ms more."""
    made: list[int] = []
    for first_ms in (EPOCH_MS, EPOCH_MS + 20 - STEP_MS):
        times = [first_ms + number // per_ms for number in range(20 * per_ms)]
        with closing(SparseCounter(path, block=per_ms)) as counter:
            if as_document:
                made += (document_id(1, counter, time_ms) for time_ms in times)
            else:
                snowflake = Snowflake(1, counter, iter(times).__next__)
                made += (snowflake.take().start for _ in times)
    return made


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    rows = report.section("counter")
    text = (
        f"DISK: bytes of a counter at {rows[0]['value']:,}. The other columns: µs for one durable"
        " increment, if one sync reserves this many numbers. The document describes `append`, and"
        " claims about 4 KB at a billion, and 1 to 2 µs."
    )
    cells = [(row["variant"], row["disk_bytes"], *row["increment_us"]) for row in rows]
    yield Section(
        "The sparse counter", [text], ("WHO", "DISK", *(f"BLOCK {x:,}" for x in BLOCKS)), cells
    )
    text = (
        f"The generator restarts, and its clock is {STEP_MS} ms behind. The files are real, and the bench"
        " sets the clock. The document claims growing ids without duplicates."
    )
    table = [list(row.values())[1:] for row in report.section("snowflake")]
    yield Section(
        "Snowflake ids", [text], ("WHO", "IDS/ms", "IDS", "DUPLICATES", "INVERSIONS"), table
    )
