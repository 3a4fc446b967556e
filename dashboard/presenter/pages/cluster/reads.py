"""What the chart of the first screen adds while clients read: a longer title, and reads stacked on the writes."""

from collections.abc import Sequence

from cluster.emulator.status.figures import Figures, short_number
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.reads import reading_load
from dashboard.presenter.history import Sample
from dashboard.presenter.parts.bars import column
from dashboard.presenter.text import Span, scaled, width_of


def title_with_reads(frame: ClusterFrame, now: Figures, width: int) -> list[Span]:
    """Return the chart's title with the rate and latency of writes and reads, in the longest wording that fits `width`."""
    # Only the cluster's own load can detect stale reads, and measure their latency at the client.
    load = reading_load(frame)
    stale = (
        [(f"  {scaled(load.stale, width=6)} stale", "warn" if load.stale else "dim")]
        if load
        else []
    )
    title: list[Span] = []
    for detail in (2, 1, 0):
        title = [
            ("Writes/s ", "title"),
            (scaled(now.writes_per_s, width=7), "strong"),
            *_latency(now.p50_ms, now.measured_at, detail),
            ("  ▆ ", "calm"),
            ("Reads/s ", "title"),
            (scaled(now.reads_per_s, width=7), "strong"),
            *_latency(now.read_p50_ms, "client" if load else "node", detail),
            *stale,
        ]
        if width_of(title) <= width:
            break
    return title


def _latency(ms: float | None, place: str, detail: int) -> list[Span]:
    """Return a latency for the title, from " in 2 ms" (`detail` 0) to " at the client: median 2 ms" (2)."""
    if ms is None:
        return []
    words = (" in ", " median ", f" at the {place}: median ")[detail]
    return [(words, "dim"), (f"{short_number(ms) if ms >= 0.1 else '<0.1'} ms", "strong")]


def operations_per_s(sample: Sample) -> float:
    """Return the height of a bar: writes and reads together."""
    return (sample.figures.writes_per_s or 0) + (sample.figures.reads_per_s or 0)


def with_reads(
    signs: Sequence[Span], samples: Sequence[Sample], top: float, height: int, line: int
) -> list[Span]:
    """Return one line of the chart of writes (`signs`, a span per sample) with the reads stacked on top of the writes.

    The chart has `height` lines for values up to `top`, and `line` counts from 1 at the bottom. A cell has only one
    colour, so it takes that of the writes if they reach the middle of its filled part.
    """
    stacked = list(signs)
    line_min = top * (line - 1) / height
    line_max = top * line / height
    for cell, sample in enumerate(samples):
        if sample.figures.reads_per_s:
            total = operations_per_s(sample)
            is_mostly_writes = 2 * (sample.figures.writes_per_s or 0) >= line_min + min(
                total, line_max
            )
            stacked[cell] = column(total, top, height, line), "bar" if is_mostly_writes else "calm"
    return stacked
