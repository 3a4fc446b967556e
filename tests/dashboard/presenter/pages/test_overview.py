"""The overview's charts have fixed scales, and show what is unknown."""

from dataclasses import replace

from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.pages.overview.charts import _bands, entries_chart, latency_chart
from dashboard.presenter.parts.bars import nice_ceiling, sparkline
from dashboard.presenter.screen import screen_text
from dashboard.presenter.view import Size, View
from node.status.metrics import WalSnapshot
from tests.dashboard.scenes import (
    frames_of,
    picture_of,
)


def test_scales_are_steps_and_bars_are_fixed():
    assert [nice_ceiling(v) for v in (0, 10, 11, 3_605, 6_120)] == [10, 10, 20, 5_000, 10_000]
    assert sparkline([0.0, 5_000.0, 10_000.0, None], 10_000, 6) == "  ▁▅█ "


def test_histograms_count_by_powers_of_two():
    assert _bands((0, 3, 5, 0, 1), 9) == [("1", 3), ("2-3", 5), ("4-7", 0), ("8-15", 1)]
    assert sum(n for _, n in _bands(tuple(range(1, 14)), 3)) == sum(range(1, 14))


def test_a_node_without_histograms_is_unknown_and_not_empty():
    frames = frames_of("healthy", 3, end_ms=0)
    nodes = tuple(
        replace(p, snapshot=replace(p.snapshot, wal=WalSnapshot()))
        for p in frames[0].nodes
        if p.snapshot is not None
    )
    picture = picture_of([replace(frames[0], nodes=nodes)])
    size = Size(40, 8)
    assert "reports no histogram" in screen_text(entries_chart(picture, View(selected=2), size))
    assert UNKNOWN in screen_text(latency_chart(picture, View(), size))
