"""Claims of the BookKeeper workshop and of CWal about write-ahead logs, with a measurement for each.

The claims are copied from the tables of these documents (docs/reference/sources.md), which do not say on which machine
they were measured. So only ratios can be compared, not absolute figures.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from cluster.bench.wal.stream import Stream
from cluster.bench.wal.variants import Variant
from wal.cwal.writer import CwalOptions

WORKSHOP: Final[Mapping[str, tuple[float, float]]] = {
    "writes per second": (238.0, 17_857.0),
    "ms per write": (4.19, 0.06),
    "fsyncs": (1_000, 10),
    "system calls": (4_000, 25),
}
"""Metric → (naive, optimised), for 1,000 records. Its "20-30" system calls are 25 here."""


@dataclass(frozen=True, slots=True)
class ArticleCase:
    """One line of CWal's benchmarks: 1,000 records of 1,000 bytes."""

    name: str
    ms: float
    """What it prints for the whole run. Its program counts microseconds, and labels them ms."""
    variant: Variant
    batch: int
    """With `variant`: how `bench wal` runs it on our log."""
    writer: tuple[str, CwalOptions] | None = None
    """Its name in `bench cwal`, and how that runs it on a CWal file."""
    stream: Stream = field(default_factory=Stream)
    """How CWal itself runs it."""


ARTICLE: Final[tuple[ArticleCase, ...]] = (
    ArticleCase(
        "no flush, no sync", 2_931,
        Variant("", "naive,commit=buffered,driver=thread,gather_bytes=8192,gather_us=1000"), 1_000,
        ("no sync", CwalOptions(0)),
    ),
    ArticleCase(
        "flush, no sync", 3_556, Variant("", "naive,commit=buffered"), 1, None, Stream(flush_every=1),
    ),
    ArticleCase(
        "sync, period 1", 107_601, Variant("", "naive"), 1,
        ("sync per entry", CwalOptions(1)), Stream(sync_every=1),
    ),
    ArticleCase(
        "sync, period 10", 63_919, Variant("", "naive,commit=buffered", "periods"), 10,
        ("sync per 10", CwalOptions(10)), Stream(sync_every=10),
    ),
    ArticleCase(
        "overwriting batches of 31", 98_265, Variant("", "naive,prepare=recycle"), 1,
        ("overwrite 31, sync per entry", CwalOptions(1, 31)), Stream(sync_every=1, overwrite_every=31),
    ),
    ArticleCase(
        "overwriting batches of 10", 101_750, Variant("", "naive,prepare=recycle"), 1,
        ("overwrite 10, sync per entry", CwalOptions(1, 10)), Stream(sync_every=1, overwrite_every=10),
    ),
)  # fmt: skip
"""CWal's stream has its own buffer, so without a flush it writes every 8 KiB. Its batched mode still syncs
every entry, and starts again at the top of the file after each batch. Our log overwrites a recycled segment
instead, so the batch size makes no difference here; `bench cwal` runs the mode itself."""


def workshop_rows(measured: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Compare the workshop's table with ours. `measured`: "naive" and "optimised" → a row of values."""
    figures = {
        "writes per second": "ops_per_s",
        "ms per write": "ms_per_record",
        "fsyncs": "fsyncs",
        "system calls": "calls",
    }
    rows = []
    for metric, (naive, optimised) in WORKSHOP.items():
        ours = [measured[side][figures[metric]] for side in ("naive", "optimised")]
        rows.append(
            {
                "section": "workshop",
                "case": metric,
                "claimed": {
                    "naive": naive,
                    "optimised": optimised,
                    "ratio": _ratio(naive, optimised),
                },
                "measured": {"naive": ours[0], "optimised": ours[1], "ratio": _ratio(*ours)},
            }
        )
    return rows


def article_rows(measured_ms: Sequence[float]) -> list[dict[str, Any]]:
    """Compare CWal's table with ours. Both are for 1,000 records, and relative to its own "flush"."""
    claimed_flush, measured_flush = ARTICLE[1].ms, measured_ms[1]
    return [
        {
            "section": "cwal",
            "case": claim.name,
            "claimed_ms": claim.ms,
            "measured_ms": round(ms, 3),
            "claimed_vs_flush": round(claim.ms / claimed_flush, 2),
            "measured_vs_flush": round(ms / measured_flush, 2),
        }
        for claim, ms in zip(ARTICLE, measured_ms, strict=True)
    ]


def _ratio(naive: float, optimised: float) -> float:
    """Return how many times better the optimised side is, whether higher or lower is better."""
    low, high = sorted((naive, optimised))
    return round(high / low, 1) if low else 0.0
