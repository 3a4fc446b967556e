"""Faults, their undo and the load belong to the cluster, and a prepared power cut can be cancelled."""

from dataclasses import replace

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.knobs import Knobs
from dashboard.cli.common.screens import live_controller
from tests.dashboard.keyboard import press

PATIENCE_S = 60


def go_on(rig, ms=100, **changes):
    last = rig.source.latest()
    rig.source.extend([replace(last, unix_ms=last.unix_ms + ms, **changes)])
    rig.run()


def fault(number, action, *nodes, began_ms=0):
    return FaultTruth(number, action, nodes, action, began_ms + number, None, None, 1, "")


def test_undo_ends_the_faults_of_others_once_each_and_the_newest_first(rig):
    faults = fault(7, "kill", 1, 3), fault(8, "net-delay", 2), fault(9, "of-a-later-release", 2)
    go_on(rig, faults=faults)
    rig.press(*"uuuu")
    assert rig.runner.did == [("end", 9), ("end", 8), ("start", "n1,n3")]
    assert rig.controller.view.notice == "there is nothing to undo"


def test_a_newer_fault_of_another_dashboard_is_undone_before_an_own_one(rig):
    rig.press("x", "k")
    go_on(rig, faults=(fault(1, "kill", 2), fault(2, "pause", 4, began_ms=rig.now_ms)))
    rig.press(*"uuu")
    assert rig.runner.did[1:] == [("resume", "n4"), ("start", "n2")]


def test_an_undo_that_failed_can_be_repeated(rig):
    go_on(rig, faults=(fault(1, "kill", 2),))
    rig.runner.refusal = "another operation is in progress"
    rig.press("u", "u")
    assert rig.runner.did == [("start", "n2")] * 2


@pytest.mark.parametrize("key", ["u", "escape"])
@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_prepared_power_cut_is_cancelled_and_hides_no_answer(rig, key, has_restarted):
    deck = rig.controller
    go_on(rig, knobs=Knobs(), faults=(fault(1, "net-delay", 2),))
    rig.press("K", "c", "y")
    if has_restarted:
        rig.runner.held[0].set_result(None)
    go_on(rig)
    assert deck.view.notice.endswith("u: cancel")
    deck.say("another answer")
    go_on(rig)
    assert deck.view.notice == "another answer"
    rig.press(key)
    assert (deck.view.page, "cancelled" in deck.view.notice) == ("lab", True)
    if not has_restarted:
        rig.runner.held[0].set_result(None)
    for _ in range(3):
        go_on(rig, 30_000)
    assert rig.runner.did == [("tune", {"power_loss": True})]


@pytest.mark.process
@pytest.mark.long(3)
def test_the_load_goes_on_and_the_next_dashboard_undoes_a_kill(tmp_path):
    def wait(deck, condition):
        def holds(_):
            deck.collect()
            return deck.frame is not None and condition(deck.frame)

        cluster.wait_for(holds, PATIENCE_S)

    with LocalCluster.launch(ClusterSpec("shared", tmp_path / "data", nodes=1)) as cluster:
        cluster.wait_ready(PATIENCE_S)
        with live_controller(cluster.run_dir) as first:
            wait(first, lambda frame: frame.leader())
            press(first, "r", "enter", "x", "k")
            wait(first, lambda frame: frame.faults and frame.knobs.load)
        with live_controller(cluster.run_dir) as second:
            wait(second, lambda frame: frame.faults)
            press(second, "u")
            wait(second, lambda frame: frame.leader() and not frame.faults)
        assert cluster.frame().knobs.load
