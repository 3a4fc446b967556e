"""The page of messages on real processes: live, by hand, and in the replay."""

import contextlib

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.common.screens import wall_clock_ms
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.controller import Controller
from dashboard.screen.runner import LiveRunner
from dashboard.sources.live import LiveSource
from dashboard.sources.replay import ReplaySource
from tests.dashboard.keyboard import press

pytestmark = pytest.mark.process

PATIENCE_S = 60


def shown(controller):
    controller.collect()
    size = Size(200, 80)
    return screen_text(compose(controller.picture, controller.view, size, controller.page_inputs))


def wait_for(cluster, controller, words):
    """Look at the screen at each frame, until it has the words. Return it."""
    with contextlib.suppress(CommandError):  # the assertion shows the screen
        cluster.wait_for(lambda _: words in shown(controller), PATIENCE_S)
    text = shown(controller)
    assert words in text
    return text


@pytest.mark.long(3)
def test_a_node_is_elected_by_hand_and_a_write_is_followed_to_its_commit(tmp_path):
    spec = ClusterSpec(name="page", data_dir=tmp_path / "data", nodes=3, hold=True, pre_vote=False)
    with LocalCluster.launch(spec) as cluster:
        cluster.wait_ready()
        source, runner = LiveSource(cluster.run_dir), LiveRunner(cluster.run_dir)
        try:
            controller = Controller(source, wall_clock_ms, runner=runner)
            press(controller, "M")
            wait_for(cluster, controller, "HOLD")
            press(controller, "right", "a")
            wait_for(cluster, controller, "2 held")
            press(controller, "g")
            wait_for(cluster, controller, "n1→n2 ✓ VoteReply term 1, granted")
            press(controller, "up", "X")
            wait_for(cluster, controller, "[dropped")
            press(controller, "escape", "g")
            assert "leads term" not in wait_for(cluster, controller, "n3→n2 ✓ VoteReply")
            press(controller, "g")
            wait_for(cluster, controller, "n2 leads term 1")
            press(controller, "h")
            wait_for(cluster, controller, "commits to index 1")
            press(controller, "i", *"colour=blue", "enter")
            wait_for(cluster, controller, "PutReply revision 1")
            assert "put colour=blue: entry 3 of term" in wait_for(
                cluster, controller, "· answered +"
            )
            with cluster.client() as client:
                assert client.get(b"colour").item.value == b"blue"
            press(controller, "r", "enter")
            assert "load: 5 writes/s" in wait_for(cluster, controller, " apply in ")
            cluster.wait_for(lambda frame: frame.load.acked >= 5, PATIENCE_S)
        finally:
            source.close()
            runner.close()
    replay = ReplaySource(Recording.open(spec.data_dir))
    try:
        controller = Controller(replay, wall_clock_ms)
        press(controller, "M", "G", "slash", *"vote", "enter")
        text = shown(controller)
        assert "[dropped" in text
        assert "n3→n2 ✓ VoteReply" in text
    finally:
        replay.close()
