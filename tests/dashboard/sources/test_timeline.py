"""The history of a live dashboard."""

from dashboard.sources.timeline import Timeline
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.scenes import frames_of


def test_frames_that_came_while_the_screen_was_starting_leave_no_gap_in_the_charts():
    source = FakeSource(frames_of("healthy", 3, end_ms=8_000))
    timeline = Timeline(source)
    timeline.collect()
    source.advance(10_000)
    timeline.collect()
    assert all(sample.members for sample in timeline.history.series(timeline.now_ms, 500, 12))
