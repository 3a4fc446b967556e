"""A page has a tab when it has content, and a node's page has three panes."""

from dataclasses import replace

import pytest

from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size, Slide, View
from dashboard.screen.keymap import PAGES
from node.dlog.status import DlogSnapshot
from node.status.metrics import MapSnapshot

PANES = [("N", "node", "Raft group 0"), ("o", "link", "hears"), ("O", "overview", "Commits per")]


def shown(rig, size=(80, 24)):
    deck = rig.controller
    return screen_text(compose(deck.picture, deck.view, Size(*size), deck.page_inputs))


def report(rig, **changes):
    last = rig.source.latest()
    nodes = tuple(replace(part, snapshot=replace(part.snapshot, **changes)) for part in last.nodes)
    rig.source.extend([replace(last, unix_ms=last.unix_ms + 100, nodes=nodes)])
    rig.run()


def test_a_plain_cluster_has_six_tabs_once_it_has_keys(rig):
    report(rig, map=MapSnapshot(keys=0))
    assert rig.controller.tabs == ("main", "lab", "messages", "ring", "wal")
    for keys in (1, 0):
        report(rig, map=MapSnapshot(keys=keys))
        assert rig.controller.tabs == ("main", "lab", "messages", "ring", "wal", "keys")


def test_sql_has_a_tab_once_a_log_can_be_queried(rig):
    report(rig, dlog=DlogSnapshot(total=1))
    assert rig.controller.tabs[-2:] == ("dlog", "sql")


def test_the_timeline_has_a_row_only_while_the_display_is_paused(rig):
    for keys, rows in (("l", 0), (" ", 1), ("G", 0), ("minus", 1)):
        rig.press(keys)
        assert shown(rig).count("[ ] by event") == rows


def test_a_page_without_a_tab_opens_by_its_key_and_adds_none(rig):
    before = rig.controller.tabs
    for key, page in (("t", "groups"), ("D", "dlog"), ("?", "help"), ("N", "node")):
        rig.press(key)
        assert (rig.controller.view.page, rig.controller.tabs) == (page, before)


def test_several_groups_get_a_tab_and_a_recording_has_none_for_files(make_rig):
    tabs = make_rig(groups=4, kind="replay", runner=False).controller.tabs
    assert "groups" in tabs
    assert not {"wal", "sql"} & {*tabs}


@pytest.mark.parametrize(("key", "name", "words"), PANES)
def test_the_key_the_command_and_the_name_of_a_former_page_open_its_pane(rig, key, name, words):
    deck = rig.controller
    for start in "CNoO".replace(key, ""):
        for keys in ([key], [":", *name, "enter"]):
            rig.press("C", start, *keys)
            assert deck.view.page == "node"
            assert words in shown(rig)
    rig.press(key)
    assert deck.view.page == "main"
    assert View(page=name).shows(name)
    assert View(tab=1).with_slide(Slide("", "", (), page=name)).shows(name)


def test_enter_opens_the_node_and_tab_goes_through_its_panes(rig):
    rig.press("enter", "j")
    for _, _, words in (*PANES, PANES[0]):
        assert " Node n3 " in shown(rig).splitlines()[2]
        assert words in shown(rig)
        rig.press("tab")


def test_a_tall_screen_has_the_table_above_each_pane_until_the_zoom(rig):
    for key, _, words in PANES:
        rig.press("C", key)
        assert "─ Nodes" in shown(rig, (120, 36))
        rig.press("z")
        assert "─ Nodes" not in shown(rig, (120, 36))
        assert words in shown(rig, (120, 36))


@pytest.mark.parametrize("away", ["w", "?"])
def test_escape_returns_to_the_pane_from_which_a_page_was_opened(rig, away):
    rig.press("o", away, "escape")
    assert rig.controller.view.shows("link")


def test_a_click_on_the_name_of_a_pane_opens_it(rig):
    rig.press("N")
    line = shown(rig).splitlines()[2]
    for word in ("overview", "links", "details"):
        PAGES["node"].click(rig.controller, line.index(word), 0, Size(80, 20))
        assert rig.controller.view.pane == word
