"""The dashboard mixes nothing of a cluster with the one that replaces it."""

from dataclasses import replace

import pytest

from dashboard.screen.controller import FILES_GONE, Controller
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.rig import FakeRunner
from tests.support.frames import frame_of, node_frame

OLD = frame_of(node_frame(1, "killed"))
NEW = replace(frame_of(node_frame(1), node_frame(2)), supervisor_pid=100, unix_ms=OLD.unix_ms + 900)


def start_again(deck):
    deck.source = deck.time.source = FakeSource([NEW])
    deck.collect()


def test_a_new_cluster_has_no_samples_marks_or_write_of_the_old_one():
    runner = FakeRunner()
    deck = Controller(FakeSource([OLD]), lambda: OLD.unix_ms, runner=runner)
    deck.time.mark("old")
    runner.writer.write = object()
    start_again(deck)
    assert (deck.frame, len(deck.picture.history)) == (NEW, 1)
    assert not deck.picture.events
    assert runner.writer.write is None


@pytest.mark.parametrize("how", ["paused", "recalled"])
def test_a_picture_of_the_old_cluster_gets_nothing_of_the_new_one(how, tmp_path):
    deck = Controller(FakeSource([OLD]), lambda: OLD.unix_ms)
    deck.time.mark("old")
    if how == "paused":
        deck.press("space")
        start_again(deck)
    else:
        deck.travel.keep_present()
        start_again(deck)
        deck.travel.recall(OLD.unix_ms + 50)
    deck.source.records = [object()]
    deck.press("left_curly_bracket")
    assert (deck.frame, deck.picture.history.newest_ms) == (OLD, OLD.unix_ms)
    assert [event.text for event in deck.picture.events] == ["old"]
    assert not deck.time.messages(0)
    deck.turn_to("wal")
    deck.read(tmp_path)
    assert deck.view.notice == FILES_GONE
    deck.press("G")
    assert deck.frame == NEW
