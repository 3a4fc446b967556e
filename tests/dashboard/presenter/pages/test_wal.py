"""The page of one log shows its frames, its fsyncs, and what is durable."""

import re

import pytest

from dashboard.presenter.pages.wal import Tail
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size, View
from tests.dashboard.presenter.page_data import BESIDE, frame_sight, reported, wal_sight
from tests.dashboard.scenes import frame_of as make_frame
from tests.dashboard.scenes import (
    frames_of,
    parts_of,
    picture_of,
)


@pytest.mark.parametrize("width", [80, 98, 120])
def test_the_microscope_has_room_to_say_what_is_durable(width):
    picture = picture_of(frames_of("healthy", 3, end_ms=0))
    durable = picture.frame.node(2).snapshot.wal.durable_position
    frames = frame_sight(0, position=durable - 1024), frame_sight(2, durable, b"[b]{}\x1b")
    beside = PageInputs(sight=wal_sight(frames=frames, reported=reported(durable, 1024)))
    text = screen_text(compose(picture, View(page="wal", selected=2), Size(width, 24), beside))
    assert re.search(r"7 +100 +1 committed +put colour = blue", text)
    assert re.search(r"116-123 .* 2 committed +2 of 8 entries: NOT DURABLE", text)
    assert r"put colour = [b]{}\x1b" in text
    assert text.count("NOT DURABLE") == 1


def test_the_microscope_marks_fsyncs_and_what_is_not_durable():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    view = View(page="wal", selected=2)
    text = screen_text(compose(picture, view, Size(120, 36), BESIDE))
    assert "FSYNC" in text
    assert "NOT DURABLE" in text
    assert "not yet durable" in text
    assert "52 44 42 31" not in text, "this frame's bytes are made up"
    tail = Tail("TORN: header CRC", is_bad=True, content=b"half a frame")
    torn = BESIDE._replace(sight=wal_sight(tail=tail, reported=None))
    dead = picture_of([make_frame(0, parts_of("election", 3, 11_000))])
    text = screen_text(compose(dead, view, Size(120, 36), torn))
    assert "TORN" in text
    assert "half a frame" in text


def test_a_narrow_microscope_shows_whole_sizes_and_the_checksums():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    view = View(page="wal", selected=2)
    text = screen_text(compose(picture, view, Size(80, 24), BESIDE))
    assert "1,024 bytes  ✓ CRC ok" in text


@pytest.mark.parametrize(
    ("wal", "words"),
    [
        (reported(9 << 32), "all durable"),
        (reported(9 << 32, 144, unsynced_bytes=144), "144 bytes not yet durable"),
        (reported(9 << 32, 1 << 32), "the end is not yet durable"),
        (reported(9 << 32, unsynced_bytes=144), "synced, but 144 bytes at risk"),
        (None, "the node does not report"),
    ],
)
def test_what_is_durable_is_the_word_of_the_node_and_not_of_its_files(wal, words):
    picture = picture_of(frames_of("healthy", 3, end_ms=0))
    beside = PageInputs(sight=wal_sight(reported=wal))
    assert words in screen_text(
        compose(picture, View(page="wal", selected=2), Size(80, 24), beside)
    )
