"""Every verb can be run from the dashboard, and every standing fault is in sight."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.status.faults import FaultTruth
from dashboard.presenter.chrome.fault_menu import menu_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size, View
from tests.dashboard.scenes import frame_of, frames_of, picture_of
from tests.support.suites import first_by_default


@pytest.mark.parametrize(
    "typed", first_by_default(["client fail", "client fail all", "client fail Put"])
)
def test_the_palette_shows_the_example_when_an_argument_is_missing(rig, typed):
    rig.press(":", *typed, "enter")
    assert rig.runner.did == []
    assert "as in: client fail all Put" in rig.controller.view.notice


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("typed", "notice"),
    [
        ("client hang n2", "client-hang: set on n2   u: end it"),
        ("net isolate n2", "net-isolate: set on n2   u: end it"),
        ("client heal n2", "client-heal: n2"),
    ],
)
def test_a_fault_is_confirmed_as_on_the_command_line(rig, typed, notice):
    rig.press(":", *typed, "enter")
    assert rig.controller.view.notice == notice


def title_with(texts, size, page="main"):
    picture = picture_of(frames_of("healthy", 3))
    faults = tuple(
        FaultTruth(number, "", (1,), text, 0, None, 57_200 if "--for" in text else None, 0, "")
        for number, text in enumerate(texts)
    )
    picture = replace(picture, frame=replace(picture.frame, faults=faults))
    return screen_text(compose(picture, View(page=page), size, PageInputs()))


@pytest.mark.parametrize("size", [Size(80, 24), Size(120, 36)])
@pytest.mark.parametrize("page", ["main", "overview"])
def test_standing_faults_are_named_beside_the_nodes(size, page):
    assert "!" not in title_with([], size, page)
    title = title_with(["disk slow n2", "client hang n1 --for 120s"], size, page)
    assert "! client hang n1 (58 s left)  ! disk slow n2" in title


@pytest.mark.parametrize("width", [60, 80, 120])
def test_faults_that_do_not_fit_are_counted_and_the_newest_is_named(width):
    long = "client fail n1,n2,n3 Put,Txn,Range,DeleteRange --error ErrTimeoutDueToLeaderFail"
    title = title_with([f"{long} --odds 20 --for 60s"] * 3, Size(width, 36))
    assert "! client fail n1,n2,n3" in title
    assert "(58 s left)  +2 more" in title


@pytest.mark.parametrize(
    ("timeout_ms", "lasts", "options"),
    [(150, "for 10 s", ""), (3_000, "until undone", " --for 3600s")],
)
def test_the_menu_says_how_long_a_fault_lasts(rig, timeout_ms, lasts, options):
    parts = [
        replace(part, snapshot=replace(part.snapshot, election_timeout_ns=timeout_ms * 10**6))
        for part in rig.frames[-1].nodes
    ]
    rig.source.extend([frame_of(20_000, parts)])
    rig.run()
    rig.press("x")
    for height in (10, 30):
        pages = (replace(rig.controller.faults.menu, page=page) for page in range(5))
        lines = [x for y in pages for x in screen_text(menu_rows(y, Size(78, height))).splitlines()]
        for verb in ("net-isolate", "net-delay", "disk-stall"):
            line = next(line for line in lines if verb in line)
            assert re.findall("for 10 s|until undone", line) == [lasts]
    rig.press("i", "x", "k")
    assert rig.runner.did == [("net-isolate", f"n2{options}"), ("kill", "n2")]


def test_every_question_consists_of_sentences(rig):
    for action in (action for action in ACTIONS if action.asks):
        rig.press(":", *action.example.removeprefix("raftdeck "), "enter")
        assert re.fullmatch(r"[A-Z].*[^.]\. It cannot be undone\.", rig.controller.dialog.detail)
        rig.press("escape")


def remove_the_selected_node(rig):
    rig.source.extend([frame_of(20_000, [one for one in rig.frames[-1].nodes if one.node != 2])])
    rig.source.advance()


@pytest.mark.parametrize("is_shown", [True, False])
@pytest.mark.parametrize(("before", "after"), [("x", "k"), (" ", "xk")])
@pytest.mark.long(1)
def test_the_menu_of_a_removed_node_strikes_no_other(rig, before, after, is_shown):
    rig.press(*before)
    remove_the_selected_node(rig)
    if is_shown:
        rig.controller.collect()
    rig.press(*after)
    assert (rig.runner.did, rig.controller.view.notice) == ([], "n2 has left the cluster")


def test_the_menu_says_that_its_node_has_left_and_takes_another(rig):
    rig.press("x")
    remove_the_selected_node(rig)
    rig.controller.collect()
    assert "n2 has left" in screen_text(menu_rows(rig.controller.faults.menu, Size(78, 10)))
    rig.press("down", "k")
    assert rig.runner.did == [("kill", "n3")]


def test_the_palette_keeps_the_node_for_which_it_was_opened(rig):
    rig.press(*":kill")
    remove_the_selected_node(rig)
    rig.controller.collect()
    rig.press("enter")
    assert rig.runner.did == [("kill", "n2")]


def test_the_palette_knows_lines_of_the_command_line(rig):
    rig.press(*":net loss n2 --messages Vote", "enter")
    assert rig.runner.did == [("net-loss", "n2 --messages Vote")]


def test_undo_ends_one_fault_at_a_time_by_its_number(rig):
    rig.press(*"xixyuuu")
    assert rig.runner.did[2:] == [("end", 2), ("end", 1)]


def test_undo_skips_faults_that_are_over(rig):
    rig.press(*"xixyxk")
    first = FaultTruth(1, "net-isolate", (2,), "net isolate n2", 0, None, None, 0, "")
    rig.source.extend([replace(frame_of(20_000, rig.frames[-1].nodes), faults=(first,))])
    rig.run()
    rig.press("u")
    assert rig.runner.did[3:] == [("end", 1)]


def test_undo_waits_for_the_fault_that_is_just_beginning(rig):
    rig.press(*"xi")
    rig.runner.hold = True
    rig.press(*"xyu")
    rig.runner.held[0].set_result(ActionResult("net-delay", "n2", (2,), {}, fault=2))
    rig.controller.collect()
    assert rig.runner.did[2:] == [("end", 2)]
