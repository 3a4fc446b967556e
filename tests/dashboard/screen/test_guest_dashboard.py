"""The dashboard's keys on a real cluster of a user's program, and on its recording."""

import contextlib

import pytest

from cluster.emulator.recording.reader import Recording
from dashboard.cli.common.screens import wall_clock_ms
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.controller import Controller
from dashboard.screen.runner import LiveRunner
from dashboard.sources.live import LiveSource
from dashboard.sources.replay import ReplaySource
from tests.dashboard.keyboard import press
from tests.support.puppets import look, running, tell
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


def await_text(controller, text):
    def is_shown():
        controller.collect()
        rows = compose(controller.picture, controller.view, Size(120, 36), controller.page_inputs)
        return text in screen_text(rows)

    until(is_shown)


def fates(controller):
    records = (record for line in controller.traffic.lines for record in line.records)
    return [record.fate for record in records if record.receiver]


def test_messages_are_held_dropped_and_delivered_and_the_recording_shows_it(tmp_path):
    with contextlib.ExitStack() as stack:
        cluster, client = stack.enter_context(running(tmp_path, 2))
        source = stack.enter_context(contextlib.closing(LiveSource(cluster.run_dir)))
        runner = stack.enter_context(contextlib.closing(LiveRunner(cluster.run_dir)))
        live = Controller(source, wall_clock_ms, runner=runner)
        await_text(live, "2 up")
        press(live, "M", "h")
        await_text(live, "HOLD")
        for note in (1, 2, 3):
            tell(client, 1, "n0", type="note", note=note)
        press(live, "slash", *"-clients", "enter")
        await_text(live, "3 held")
        assert look(client, 2)["seen"] == []
        cluster.mark("all are held")
        await_text(live, "all are held")
        press(live, "up", "up", "up", "X", "g")
        await_text(live, "1 held")
        assert until(lambda: look(client, 2)["seen"]) == [3]
        press(live, "h")
        until(lambda: look(client, 2)["seen"] == [3, 1])
        until(lambda: fates(live) == ["delivered", "dropped", "delivered"])
        press(live, "quotation_mark")
        assert (live.view.mode, fates(live)) == ("held", ["held"] * 3)
    with Recording.open(cluster.spec.data_dir) as recording:
        replay = Controller(ReplaySource(recording), wall_clock_ms)
        press(replay, "space", "M", "apostrophe")
        assert fates(replay) == ["held"] * 3
        press(replay, "G", "slash", *"-clients", "enter")
        await_text(replay, "note {note: 2} [dropped: by hand]")
