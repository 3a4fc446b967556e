"""The fault menu says what each fault would leave, or why it does not apply."""

from dataclasses import replace

from cluster.emulator.faults.table import ACTIONS
from dashboard.presenter.chrome.fault_menu import key_at, menu_rows
from dashboard.presenter.text import plain
from dashboard.presenter.view import Size
from dashboard.screen.fault_menu import node_menu
from tests.dashboard.scenes import frame_of as make_frame
from tests.dashboard.scenes import (
    frames_of,
    parts_of,
)


def test_the_fault_menu_names_the_signal_and_what_would_be_left():
    frame = frames_of("healthy", 3, end_ms=0)[0]
    view = node_menu(frame, 2, 0, ACTIONS)
    assert "n2" in view.target
    assert "pid 4002" in view.target
    effects = {choice.name: choice.effect for choice in view.choices}
    assert "SIGKILL" in effects["kill"]
    assert "SIGSTOP" in effects["pause"]
    assert "no node to spare" in view.outlook
    assert "elect" in view.outlook
    dead = make_frame(0, parts_of("minority", 3, 11_000))
    assert "NO QUORUM" in node_menu(dead, 1, 0, ACTIONS).outlook


def test_while_the_voters_change_the_fault_menu_counts_the_side_that_can_spare_less():
    frame = frames_of("healthy", 5, end_ms=0)[0]
    parts = []
    for part in frame.nodes:
        assert part.snapshot is not None
        state = replace(part.snapshot.groups[0], voters=(1, 2, 3, 4, 5), outgoing=(1, 2))
        parts.append(replace(part, snapshot=replace(part.snapshot, groups=(state,))))
    joint = replace(frame, nodes=tuple(parts))
    assert "1 of 2 take part, 2 are needed: NO QUORUM" in node_menu(joint, 1, 0, ACTIONS).outlook
    assert "no node to spare" in node_menu(joint, 5, 0, ACTIONS).outlook


def test_verbs_that_do_not_apply_say_why():
    frame = make_frame(0, parts_of("minority", 3, 11_000))
    choices = {c.name: c for c in node_menu(frame, 3, 0, ACTIONS).choices}
    assert "crashed" in choices["kill"].refused
    assert not choices["start"].refused
    assert choices["restart"].refused, "its key means start on a dead node"


def test_the_menu_begins_with_six_faults_and_explains_all_others_on_further_pages():
    keyed = [action for action in ACTIONS if action.key]
    view = node_menu(frames_of("healthy", 3, end_ms=0)[0], 2, 0, keyed)
    pages = [menu_rows(replace(view, page=page), Size(78, 10)) for page in range(len(keyed))]
    verbs = [[plain(row).split() for row in rows[:-2] if plain(row).strip()] for rows in pages]
    first = ["kill", "restart", "pause", "net-isolate", "net-partition", "disk-slow"]
    assert [words[1] for words in verbs[0]] == first
    assert {words[1] for page in verbs for words in page if words[2:]} == {x.name for x in keyed}
    assert {len(rows) for rows in pages} == {8}
    assert key_at(pages[0][-2], 10) == "space"
