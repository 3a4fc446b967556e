"""Keys, fault menu, undo, palette and time, on a desk without a terminal."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS, Action
from cluster.emulator.status.events import Event
from cluster.emulator.status.states import ProcessState
from dashboard.presenter.chrome.keys import help_page
from dashboard.presenter.pages.wal import microscope_page
from dashboard.presenter.screen import compose
from dashboard.presenter.text import plain
from dashboard.presenter.view import PAGES, PANES, Size, Slide, TourStatus
from dashboard.screen import keymap
from dashboard.screen.dialogs import Question
from dashboard.screen.palette import entries_for
from tests.dashboard.scenes import START_MS

MIDDLE = Size(120, 36)


FAKE = Action(
    "wipe",
    "Remove a node's data.",
    "raftdeck node wipe n1",
    "node",
    None,
    frozenset(ProcessState),
    "w",
    asks=True,
)


def test_every_page_is_declared_and_no_key_twice():
    assert {*keymap.PAGES, *PANES} == {*PAGES}
    common = [
        key
        for keys in keymap.COMMON.values()
        for key in keys
        if key.when not in ("lesson", "slide")
    ]
    for keys in (common, *(page.keys for page in keymap.PAGES.values())):
        names = [name for key in keys for name in key.names]
        assert len(names) == len(set(names))


def helped(rig):
    """The keys that the open help explains."""
    return dict(pair for _, keys in rig.controller.page_inputs.help for pair in keys)


@pytest.mark.parametrize("width", [80, 120])
def test_the_help_cuts_no_explanation(rig, width):
    rig.press("?")
    text = " ".join(map(plain, help_page(rig.controller.page_inputs.help, Size(width, 400), 0)))
    assert "…" not in text
    assert set(" ".join(helped(rig).values()).split()) <= set(text.replace("│", " ").split())


@pytest.mark.parametrize("page", ["main", "messages"])
def test_the_keys_of_a_clicker_turn_slides_and_the_last_one_leaves(make_rig, page):
    turns, slide = [], Slide("A lesson", "", (), page=page)
    slides = SimpleNamespace(slide_for=lambda _: slide, turn=turns.append, is_finished=False)
    rig = make_rig(slides=slides, leave_question="3 nodes end")
    rig.press("pagedown", "right", "down", "n", "pageup", "left", "up", "b", "f5", "full_stop")
    assert turns == [1] * 4 + [-1] * 4
    rig.press("o", "right")
    assert (len(turns), rig.controller.requests) == (8, [])
    slides.is_finished = True
    rig.press("pagedown")
    assert rig.controller.requests == ["leave"]


def test_the_selected_node_is_one_of_the_shown_frame_when_members_change(rig, monkeypatch):
    rig.press(" ")
    last = rig.frames[-1]
    replaced = replace(last, nodes=tuple(replace(part, node=part.node + 5) for part in last.nodes))
    monkeypatch.setattr(rig.source, "latest", lambda: replaced)
    rig.controller.collect()
    assert rig.controller.view.selected == 2


def test_the_fault_menu_shows_before_it_acts(rig):
    rig.press("x")
    assert rig.controller.faults.menu is not None
    assert rig.runner.did == []
    rig.press("k")
    assert rig.runner.did == [("kill", "n2")]
    assert rig.controller.faults.menu is None
    assert "n2 killed" in rig.controller.view.notice
    assert rig.controller.picture.steps[-1].cause == "you (x k)"


@pytest.mark.parametrize("key", ["escape", "x", "ctrl+c", "q"])
def test_the_fault_menu_is_left_without_effect(rig, key):
    rig.press("x", key)
    assert rig.runner.did == []
    assert rig.controller.faults.menu is None
    assert not rig.controller.requests


def test_the_target_may_change_within_the_fault_menu(rig):
    rig.press("x", "down", "p")
    assert rig.runner.did == [("pause", "n3")]


def test_a_key_without_a_verb_does_nothing_and_says_so(rig):
    rig.press("x", "9")
    assert rig.runner.did == []
    assert "does nothing" in rig.controller.view.notice


def test_undo_takes_back_the_last_reversible_verb_once(rig):
    rig.press("x", "p", "u")
    assert rig.runner.did == [("pause", "n2"), ("resume", "n2")]
    rig.press("u")
    assert len(rig.runner.did) == 2
    assert "nothing to undo" in rig.controller.view.notice


def test_a_verb_with_nothing_to_undo_is_skipped_by_undo(rig):
    rig.press("x", "k", "x", "r", "u")
    assert rig.runner.did == [("kill", "n2"), ("restart", "n2"), ("start", "n2")]


def test_a_refusal_is_shown(rig):
    rig.runner.refusal = "kill: n2 is killed; nothing to do"
    rig.press("x", "k")
    assert "nothing to do" in rig.controller.view.notice
    rig.press("u")
    assert len(rig.runner.did) == 1, "what did not happen is not undone"


def test_a_slow_verb_does_not_hold_the_screen(rig):
    rig.runner.hold = True
    rig.press("x", "t", "j")
    assert rig.controller.view.selected == 3
    assert "stop n2 …" in rig.controller.view.notice
    rig.runner.held[0].set_exception(RuntimeError("broken"))
    assert rig.controller.collect()
    assert "broken" in rig.controller.view.notice


def test_a_verb_appears_by_being_registered(make_rig):
    rig = make_rig(actions=(*ACTIONS, FAKE))
    rig.press("x")
    assert "wipe" in [choice.name for choice in rig.controller.faults.menu.choices]
    rig.press("escape")
    rig.press("?")
    assert helped(rig)["x w"].startswith("wipe")
    assert entries_for(rig.controller, "wip")[0].name == "wipe n2"


@pytest.mark.parametrize("answer", ["enter", "escape", "n", "space"])
def test_what_cannot_be_undone_asks_and_the_default_is_no(make_rig, answer):
    rig = make_rig(actions=(*ACTIONS, FAKE))
    rig.press("x", "w")
    assert isinstance(rig.controller.dialog, Question)
    rig.press(answer)
    assert rig.runner.did == []
    rig.press("x", "w", "y")
    assert rig.runner.did == [("wipe", "n2")]


def test_verbs_share_a_key_only_if_they_never_meet():
    for key in {action.key for action in ACTIONS if action.key}:
        same = [action for action in ACTIONS if action.key == key]
        first = same[0].applies_to
        for other in same[1:]:
            extra = other.applies_to - first
            assert extra, f"{other.name} could never be reached by {key}"


def test_readonly_has_no_fault_menu_and_says_so(make_rig):
    rig = make_rig(runner=False)
    assert rig.controller.view.readonly
    rig.press("x")
    assert rig.controller.faults.menu is None
    assert "read-only" in rig.controller.view.notice
    assert entries_for(rig.controller, "kill") == []
    rig.press("?")
    assert not {"x", "u", "x k"} & helped(rig).keys()


def test_the_palette_runs_verbs_on_any_selector_and_every_command(rig):
    rig.press(":", *"pause followers", "enter")
    assert rig.runner.did == [("pause", "followers")]
    rig.press(":", *"help", "enter")
    assert rig.controller.view.page == "help"
    rig.press(":", *"nonsense", "enter")
    assert "no command" in rig.controller.view.notice
    rig.press(":", "escape")
    assert rig.controller.dialog is None


@pytest.mark.long(3)
def test_no_abbreviation_in_the_palette_runs_a_verb(rig):
    whole = {word for action in ACTIONS for word in (action.name, action.word)}
    parts = {word[:end] for word in whole for end in range(2, len(word))} - whole
    for typed in ["", " ", "k", "delay n2", *sorted(parts)]:
        rig.press(":", *typed, "enter", "escape", "C")
        assert [verb for verb, _ in rig.runner.did if verb != "mark"] == [], typed


def test_space_holds_the_picture_and_collection_goes_on(make_rig):
    rig = make_rig()
    frozen_at = rig.controller.frame.unix_ms
    rig.press("space")
    assert rig.controller.view.mode == "held"
    later = [replace(rig.frames[-1], sequence=900 + n, unix_ms=frozen_at + 100 * n) for n in (1, 2)]
    rig.source.extend(later)
    rig.run()
    assert rig.controller.frame.unix_ms == frozen_at
    assert rig.controller.picture.newest_ms == frozen_at + 200
    rig.press("G")
    assert rig.controller.view.mode == "live"
    assert rig.controller.frame.unix_ms == frozen_at + 200


def test_everything_is_shown_as_of_the_cursor(rig):
    rig.press("left_curly_bracket")
    assert rig.controller.view.mode == "held"
    assert rig.controller.frame.unix_ms == START_MS + 4_000
    assert all(event.unix_ms <= START_MS + 4_000 for event in rig.controller.picture.events)
    rig.press("right_curly_bracket")
    assert rig.controller.frame.unix_ms == START_MS + 14_000


def test_jumps_go_to_the_frame_that_shows_the_event(rig):
    rig.press("left_square_bracket")
    assert rig.controller.frame.unix_ms == START_MS + 9_000, "n3 frozen"
    rig.press("left_square_bracket")
    assert rig.controller.frame.unix_ms == START_MS + 7_400
    rig.press("right_square_bracket")
    assert rig.controller.frame.unix_ms == START_MS + 9_000
    rig.press("E")
    assert rig.controller.frame.unix_ms == START_MS + 5_300, "the first frame after 5,233"
    rig.press("F")
    assert rig.controller.frame.unix_ms == START_MS + 5_200, "the first frame after 5,112"
    rig.press("e")
    assert rig.controller.frame.unix_ms == START_MS + 5_300
    rig.press("E")
    assert "no such event" in rig.controller.view.notice


def test_single_frames_are_stepped(rig):
    rig.press("minus", "minus")
    assert rig.controller.frame.unix_ms == START_MS + 13_800
    rig.press("equals_sign")
    assert rig.controller.frame.unix_ms == START_MS + 13_900
    rig.press("home")
    assert rig.controller.frame.unix_ms == START_MS


def test_the_palette_seeks_to_a_time_of_the_events_clock(rig):
    rig.press(":", *"seek 2:05.3", "enter")
    assert rig.controller.frame.unix_ms == START_MS + 5_300
    rig.press(":", *"seek soon", "enter")
    assert "no command" in rig.controller.view.notice


@pytest.mark.parametrize(
    ("typed", "words"), [("seek inf", "no command"), ("group ²", "no command"), ("Mark Hi", "")]
)
def test_odd_input_in_the_palette_does_not_end_the_dashboard(rig, typed, words):
    rig.press(":", *typed, "enter")
    assert words in rig.controller.view.notice
    assert rig.controller.dialog is None


def test_a_fault_returns_to_the_present_first(rig):
    rig.press("left_curly_bracket", "x")
    assert rig.controller.view.mode == "live"
    assert rig.controller.faults.menu is not None


def test_a_replay_begins_at_its_beginning_and_plays_by_the_clock(make_rig):
    rig = make_rig(kind="replay", runner=False)
    assert rig.controller.view.mode == "replay"
    assert rig.controller.frame.unix_ms == START_MS
    rig.controller.collect()
    rig.now_ms += 1_000
    assert rig.controller.collect()
    assert rig.controller.frame.unix_ms == START_MS + 1_000
    rig.press("greater_than_sign")
    rig.now_ms += 1_000
    rig.controller.collect()
    assert rig.controller.frame.unix_ms == START_MS + 3_000
    rig.press("home")
    rig.now_ms += 5_000
    assert not rig.controller.collect(), "who goes to a moment looks at it: nothing plays"
    rig.press("x")
    assert "recording" in rig.controller.view.notice


def test_a_replay_has_the_past_of_its_cursor(make_rig):
    rig = make_rig(kind="replay", runner=False)
    rig.press("end")
    picture = rig.controller.picture
    assert picture.history.commit_rate(0, picture.now_ms) == pytest.approx(6_120, rel=0.02)
    rig.press("home")
    assert rig.controller.picture.now_ms == START_MS


def test_groups_are_chosen_by_key_and_table(make_rig):
    rig = make_rig(groups=4)
    rig.press("full_stop")
    assert rig.controller.view.group == 1
    rig.press("t", "j", "j", "enter")
    assert (rig.controller.view.page, rig.controller.view.group) == ("main", 3)
    rig.press("comma")
    assert rig.controller.view.group == 2
    rig.press(":", *"group 3", "enter")
    assert rig.controller.view.group == 3


def test_pages_open_and_close(rig):
    for key, page in (
        ("enter", "node"),
        ("o", "node"),
        ("w", "wal"),
        ("?", "help"),
        ("t", "groups"),
    ):
        rig.press(key)
        assert rig.controller.view.page == page
        rig.press("escape")
        assert rig.controller.view.page == "main"
    rig.press("o", "right", "left", "j", "escape", "z", "tab")
    assert rig.controller.view.zoomed
    assert rig.controller.view.shows("node")


def test_help_explains_the_page_it_was_asked_on_and_returns_there(rig):
    rig.press("w", "?")
    labels = helped(rig)
    assert "pgup" in labels
    assert "tab" not in labels
    rig.press("j")
    assert rig.controller.view.scroll == 1
    rig.press("?")
    assert rig.controller.view.page == "wal"


def test_events_are_filtered_until_escape(rig):
    rig.press("/", *"killed", "enter")
    assert rig.controller.view.filter == "killed"
    rig.press("escape")
    assert rig.controller.view.filter == ""


def test_leaving_the_demo_asks_once(make_rig):
    rig = make_rig(leave_question="5 nodes end")
    rig.press("q")
    assert rig.controller.requests == []
    rig.press("q")
    assert rig.controller.requests == [], "any other key cancels"
    rig.press("q", "y")
    assert rig.controller.requests == ["leave"]


def test_a_notice_goes_by_itself(rig):
    rig.press("u")
    assert rig.controller.view.notice
    rig.now_ms += 7_000
    assert rig.controller.collect()
    assert not rig.controller.view.notice


class FakeTour:
    caption = "in 3 s: step 1/6: kill -9 of the leader"
    verdict: TourStatus | None = None

    def __init__(self):
        self.calls = []

    def go_on(self):
        self.calls.append("next")

    def pause(self):
        self.calls.append("pause")

    is_over = False

    def take_over(self):
        self.calls.append("mine")


def test_a_tour_is_hastened_paused_and_taken_over(make_rig):
    tour = FakeTour()
    rig = make_rig(tour=tour)
    assert rig.controller.view.caption == tour.caption
    rig.press("n", "p", "x", "k")
    assert tour.calls == ["next", "pause", "mine"]
    assert rig.runner.did == [("kill", "n2")]


def test_what_the_writer_found_so_far_is_not_shown_in_the_past(make_rig):
    tour = FakeTour()
    tour.verdict = TourStatus("22,257 puts acked")
    rig = make_rig(tour=tour)
    assert rig.controller.picture.verdict == tour.verdict
    rig.press("left_curly_bracket")
    assert rig.controller.picture.verdict is None
    rig.press("G")
    assert rig.controller.picture.verdict == tour.verdict


def test_without_a_leader_l_says_so(make_rig):
    rig = make_rig("noquorum")
    rig.press("l")
    assert "no leader" in rig.controller.view.notice


def test_an_event_after_the_cursor_is_not_shown(make_rig):
    rig = make_rig()
    rig.press("space")
    event = Event(7, START_MS + 14_050, "system", "leader", 1, "n1 elected leader in term 8")
    newer = replace(rig.frames[-1], sequence=999, unix_ms=START_MS + 14_100, events=(event,))
    rig.source.extend([newer])
    rig.run()
    assert event not in rig.controller.picture.events
    rig.press("space")
    assert event in rig.controller.picture.events


# --- choosing an event, and marks -----------------------------------------------------


def listed(controller, size=MIDDLE):
    """The rows of the event pane, as text."""
    rows = [
        plain(row)
        for row in compose(controller.picture, controller.view, size, controller.page_inputs)
    ]
    top = next(at for at, row in enumerate(rows) if "─ Events" in row)
    end = next((at for at in range(top + 1, len(rows)) if rows[at].startswith("╰")), len(rows) - 2)
    left = rows[top].index("╭─ Events")
    return [row[left:] for row in rows[top : end + 1]]


def test_an_event_is_chosen_in_the_list_and_enter_goes_there(rig):
    rig.press("v")
    assert rig.controller.view.chosen == 6
    assert "6 of 6 · enter: go there · esc" in listed(rig.controller)[0]
    assert [row[1] for row in listed(rig.controller)[1:-1] if row[1] == "▸"] == ["▸"]
    rig.press("k", "up")
    assert "n2 elected leader" in next(row for row in listed(rig.controller) if row[1] == "▸")
    assert rig.controller.view.mode == "live", "choosing alone moves no time"
    rig.press("enter")
    assert rig.controller.frame.unix_ms == START_MS + 5_300
    assert rig.controller.view.mode == "held"
    rows = listed(rig.controller)
    assert "4 of 6" in rows[0]
    assert "n3 frozen" in "".join(rows), "what is after the cursor can be chosen, too"
    rig.press("j", "j", "enter")
    assert rig.controller.frame.unix_ms == START_MS + 9_000
    rig.press("pageup", "enter")
    assert "before the oldest frame: the script begins here" in rig.controller.view.notice
    rig.press("G")
    assert (rig.controller.view.mode, rig.controller.view.chosen) == ("live", None)
    assert "n3 frozen" in listed(rig.controller)[-2]


def test_a_list_that_is_left_leaves_time_and_panes_as_they_were(rig):
    rig.press("o", "v", "k", "enter", "escape")
    assert (rig.controller.view.chosen, rig.controller.view.pane) == (None, "links")
    assert rig.controller.frame.unix_ms == START_MS + 7_400
    rig.press("v", "v", "j")
    assert rig.controller.view.chosen is None
    rig.press("/", *"nothing like it", "enter", "v")
    assert "no event to choose" in rig.controller.view.notice


def test_other_pages_have_their_own_keys_while_an_event_is_chosen(rig):
    rig.press("v", "?", "j")
    assert (rig.controller.view.scroll, rig.controller.view.chosen) == (1, 6)
    rig.press("escape", "t", "enter")
    assert (rig.controller.view.page, rig.controller.view.mode) == ("main", "live")
    rig.press("o", "escape")
    assert (rig.controller.view.page, rig.controller.view.chosen) == ("main", 6)
    rig.press("escape")
    assert rig.controller.view.chosen is None


def test_only_what_passes_the_filter_is_chosen(rig):
    rig.press("/", *"leader", "enter", "v")
    assert rig.controller.view.chosen == 4
    rig.press("k")
    assert rig.controller.view.chosen == 2
    assert "1 of 2" in listed(rig.controller)[0]
    rig.press("k", "pageup")
    assert rig.controller.view.chosen == 2


def test_the_list_opens_from_another_page_and_gets_more_room(rig):
    before = len(listed(rig.controller, Size(80, 24)))
    rig.press("O", "v")
    assert len(listed(rig.controller, Size(80, 24))) > before


def test_a_mark_is_put_into_the_recording_of_a_living_cluster(rig):
    rig.press("m")
    rig.press(":", *"mark it slows down", "enter")
    assert rig.runner.did == [("mark", "mark 1"), ("mark", "it slows down")]
    assert "'it slows down' is in the recording" in rig.controller.view.notice
    rig.runner.refusal = "the supervisor is gone"
    rig.press("m")
    assert "mark: the supervisor is gone" in rig.controller.view.notice


@pytest.mark.parametrize(
    ("options", "keys", "why"),
    [
        ({"kind": "replay", "runner": False}, ("right_curly_bracket",), "is read-only"),
        ({"runner": False}, (), "read-only"),
        ({}, ("left_curly_bracket",), "this is the past"),
    ],
)
def test_where_nothing_is_written_a_mark_is_kept_on_the_screen(make_rig, options, keys, why):
    rig = make_rig(**options)
    rig.press(*keys, "m")
    marked = rig.controller.time.now_ms
    assert why in rig.controller.view.notice
    rig.press(":", *"mark first look", "enter")
    assert not getattr(rig.runner, "did", [])
    rig.press("end")
    marks = [event.text for event in rig.controller.picture.events if event.kind == "mark"]
    assert marks == ["mark 1", "first look"]
    rig.press("home", "apostrophe")
    assert rig.controller.time.now_ms == marked
    rig.press("apostrophe")
    assert "no such event after" in rig.controller.view.notice
    rig.press("end", "quotation_mark")
    if marked < rig.controller.picture.newest_ms:
        assert rig.controller.time.now_ms == marked


def test_where_time_ends_it_is_said_why(rig):
    rig.press("home", "left_curly_bracket")
    assert rig.controller.view.notice == "the script begins here"
    rig.press("left_square_bracket")
    assert "no such event before this moment: the script begins here" in rig.controller.view.notice


def test_the_line_of_time_shows_what_is_after_the_cursor(rig):
    rig.press("home")
    row = plain(
        compose(
            rig.controller.picture, rig.controller.view, Size(120, 36), rig.controller.page_inputs
        )[-2]
    )
    assert "‖" in row
    assert row.index("●") < row.index("✖") < row.index("‖")


def test_the_microscope_says_that_the_files_are_on_another_host(rig):
    frame = rig.controller.frame
    nodes = tuple(replace(x, process=replace(x.process, host="10.0.0.1")) for x in frame.nodes)
    picture = replace(rig.controller.picture, frame=replace(frame, nodes=nodes))
    rows = microscope_page(picture, rig.controller.view, Size(80, 10), None)
    assert "on the hosts of Ray" in plain(rows[1])


def test_the_notes_of_a_step_do_not_run_together(rig):
    rig.runner.hold = True
    rig.press("s")
    notes = ("n2 skipped: killed", "n3 starts an election")
    for future in rig.runner.held:
        future.set_result(ActionResult("net-step", "all", (3,), {}, notes=notes))
    rig.controller.collect()
    assert "n2 skipped: killed; n3 starts an election" in rig.controller.view.notice


def test_a_notice_that_quotes_a_long_paste_is_cut(rig):
    rig.controller.say("€" * 30_000)
    assert len(rig.controller.view.notice) < 2_000
