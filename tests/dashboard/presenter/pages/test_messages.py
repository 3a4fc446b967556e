"""The page of messages: what it draws, and what its keys do."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.messages import GAP, MessageRecord
from dashboard.presenter.pages.messages.followed_write import Write, progress
from dashboard.presenter.pages.messages.sequence import label, lines_of
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import Size, Slide, View
from dashboard.sources.messages import FAMILY_MAX, newest
from tests.dashboard.log_scenes import STALE, Script, election
from tests.dashboard.pilot import run, shown
from tests.dashboard.scenes import commit_at
from tests.support.frames import frame_of, node_frame

GOLDEN = Path(__file__).parents[1] / "goldens" / "messages.txt"
SMALL, MIDDLE = Size(80, 24), Size(120, 36)


def rows_of(rig, size=MIDDLE):
    controller = rig.controller
    rows = compose(controller.picture, controller.view, size, controller.page_inputs)
    assert [width_of(row) for row in rows] == [size.width] * size.height
    return rows


def screen(rig, size=MIDDLE, **options):
    return screen_text(rows_of(rig, size), **options)


def labels(rig):
    return [label(line) for line in rig.controller.traffic.lines]


@pytest.mark.long(1, core=True)
def test_an_election_looks_as_it_did_and_shows_why_the_node_won(make_rig):
    parts = []
    for nodes in (3, 5, 11):
        rig = make_rig(nodes=nodes)
        election(rig)
        for size in (SMALL, MIDDLE):
            text = screen(rig, size)
            page = text[text.index("╭") : text.rindex("╯") + 2]
            parts.append(f"=== {nodes} nodes, {size.width}x{size.height}\n{page}")
            assert all(
                word in text for word in ("times out", "granted", "mine in 7", "leads term 7")
            )
            assert screen(rig, size, ascii_only=True).count("?") == text.count("?")
    if os.environ.get("RAFTDECK_GOLDENS") == "write":
        GOLDEN.write_text("\n".join(parts), encoding="utf-8")
    assert "\n".join(parts) == GOLDEN.read_text(encoding="utf-8")


@pytest.mark.long(1)
def test_any_participants_fit_any_screen(make_rig):
    rig = make_rig(nodes=25)
    script = election(rig)
    for number in range(40):
        script.records.append(
            MessageRecord(
                sequence=1000 + number, at_us=script.at_us + number, kind="cas\x1b[2J",
                sender=f"c{number}", receiver="lin-kv", summary="鍵 " * number, fields={"key": ["鍵"]},
            )
        )  # fmt: skip
    rig.press("up")
    for size in (Size(40, 8), Size(60, 14), SMALL, MIDDLE, Size(200, 60)):
        assert "\x1b" not in screen(rig, size)
    assert "c39→lin-kv cas?[2J 鍵 鍵" in screen(rig, SMALL)


def test_equal_records_share_a_line_but_never_move_above_their_cause(rig):
    script = Script(rig)
    script.add("VoteReply", 1, 2, term=7, granted=True)
    script.add("VoteReply", 3, 2, term=7, granted=True)
    script.add("Vote", 2, 4, term=7, last_index=9, last_term=6)
    script.add("VoteReply", 4, 2, term=7, granted=True)
    ends = [label(line).split()[0] for line in lines_of(script.records)]
    assert ends == ["n1,n3→n2", "n2→n4", "n4→n2"]


@pytest.mark.parametrize(
    ("receiver", "about", "waits"),
    [(2, {"reason": STALE}, False), (2, {"fate": "dropped"}, False), (4, {}, False), (2, {}, True)],
    ids=["another reason", "another fate", "no common end", "much later"],
)
def test_messages_that_differ_do_not_share_a_line(rig, receiver, about, waits):
    script = Script(rig)
    script.add("VoteReply", 1, 2, term=7, granted=False)
    if waits:
        script.wait()
    script.add("VoteReply", 3, receiver, about=about, term=7, granted=False)
    assert len(lines_of(script.records)) == 2


def test_a_refusal_has_the_colour_of_a_failure(rig):
    election(rig)
    styles = {style: text for row in rows_of(rig) for text, style in row if "VoteReply" in text}
    assert "granted" in styles["good"]
    assert "refused" in styles["cut"]


def test_the_page_shows_only_the_selected_group(rig):
    script = Script(rig)
    for group in (0, 1):
        script.add("timeout", 2, about={"group": group}, term=6 + group)
    rig.press("M")
    assert [words for words in labels(rig) if "times out" in words] == ["n2 times out in term 6"]


def test_only_the_open_page_asks_for_messages(rig):
    screen(rig)
    assert rig.source.asked == 0
    rig.press("M")
    assert "No messages yet" in screen(rig)
    assert rig.source.asked > 0


def test_a_selected_line_shows_its_fields_and_unfolds(rig):
    election(rig)
    rig.press("/", *"vote n2", "enter", "pageup", "down")
    while "Vote term" not in label(rig.controller.messages.chosen_line()):
        rig.press("up")
    assert "Vote: term=7 last_index=9 last_term=6" in screen(rig)
    rig.press("enter")
    assert sum(" Vote term" in words for words in labels(rig)) == 4
    assert "arrived after 500 ms" in screen(rig)
    rig.press("escape", "escape", "escape")
    assert rig.controller.view.page == "main"


@pytest.mark.parametrize(
    ("words", "kinds"),
    [
        ("vote", {"Vote", "VoteReply"}),
        ("n4", {"Vote", "VoteReply", "sync"}),
        ("n4 -vote", {"sync"}),
        ("-n2 -sync", {"Heartbeat"}),
    ],
)
def test_the_filter_takes_nodes_and_kinds(rig, words, kinds):
    election(rig)
    rig.press("/", *words, "enter")
    lines = rig.controller.traffic.lines
    assert {r.kind for line in lines for r in line.records if r.sequence > 0} == kinds


def test_a_word_that_matches_nothing_is_named(rig):
    election(rig)
    rig.press("/", *"vote ballot", "enter")
    assert "No ballot so far. Kinds: Append Heartbeat Vote" in screen(rig)


def test_the_past_shows_a_message_under_way_and_nothing_later(rig):
    script = election(rig)
    vote = next(record for record in script.records if record.kind == "Vote")
    rig.controller.travel.pause_at(vote.unix_ms + 200)
    assert "<┄" in screen(rig)
    assert "VoteReply" not in screen(rig)
    rig.press("up", "g")
    assert "this is the past" in rig.controller.view.notice
    assert rig.runner.did == []
    rig.controller.travel.pause_at(vote.unix_ms + 700)
    assert "VoteReply" in screen(rig)


def test_held_messages_are_delivered_dropped_and_duplicated_by_their_ids(rig):
    first, second = (record.sequence for record in election(rig).records[-2:])
    rig.press("up", "up", "Y", "X", "g")
    assert rig.runner.did == [
        ("net-copy", f"n2 --id {first}"),
        ("net-drop", f"n2 --id {first}"),
        ("net-deliver", f"n2 --id {second}"),
    ]


def test_deliver_alone_takes_the_oldest_and_drop_needs_a_selection(rig):
    first, second = (record.sequence for record in election(rig).records[-2:])
    rig.press("X", "g", "g", "g")
    assert [selector for _, selector in rig.runner.did] == [f"n2 --id {n}" for n in (first, second)]


def test_hold_toggles_and_the_selected_node_times_out(rig):
    election(rig)
    rig.press("h", "right", "a")
    hold = FaultTruth(1, "net-hold", (1, 2), "net hold all", rig.now_ms, None, None, 0, "")
    rig.source.extend([replace(rig.frames[-1], unix_ms=rig.now_ms + 100, faults=(hold,))])
    rig.run()
    assert "HOLD: timers stand, 2 held" in screen(rig)
    rig.press("/", *"n1", "enter")
    assert "HOLD: timers stand, 2 held, 1 filtered out" in screen(rig, SMALL)
    rig.press("h")
    assert rig.runner.did == [("net-hold", "all"), ("timeout", "n3"), ("net-release", "all")]


@pytest.mark.parametrize(("kind", "why"), [("replay", "in a recording"), ("live", "read-only")])
def test_the_keys_say_why_they_cannot_act(make_rig, kind, why):
    rig = make_rig(kind=kind, runner=False)
    rig.press("M")
    for key in "hgXYai":
        rig.press(key)
        assert rig.controller.view.notice.startswith(f"{key}: ")
        assert why in rig.controller.view.notice


def test_a_write_is_typed_and_bad_input_is_refused(rig):
    writer = rig.runner.writer
    rig.press("M", "i", *"colour", "enter")
    assert "is not KEY=VALUE" in rig.controller.view.notice
    rig.press("i", *"colour=a=b", "enter")
    assert writer.puts == [("colour", "a=b")]


def test_a_write_stands_out_from_a_run_of_appends_and_is_followed_to_its_answer(rig):
    script = Script(rig)
    began_us, index = script.at_us, commit_at(0) + 20_000
    for at in range(index - 5, index + 5):
        script.add("Append", 2, 1, term=7, prev_index=at - 1, prev_term=7, entries=1, commit=0)
    script.wait()
    script.add("sync", 1, entries=10, index=index + 4)
    script.wait()
    script.add("commit", 2, index=index + 4)
    rig.runner.writer.write = Write(
        "a=1", began_us, 0, 2, index, 7, script.at_us + 10**5, "revision 3"
    )
    rig.press("M")
    rows = rows_of(rig, Size(200, 36))
    marked = [plain(row) for row in rows if any(style == "mark" for _, style in row)]
    assert [row for row in marked if "Append" in row and f" {index} after" in row]
    assert sum("Append" in row for row in marked) == 1
    assert "n2→you PutReply revision 3" in marked[-2]
    assert "stored on n1 +501 ms, n2, n3, n4, n5 · committed +1.0 s · answered +1.1 s" in marked[-1]
    rig.runner.writer.write = Write("a=1", began_us, 0, 2, index, 3)
    assert "another entry was committed in its place · not answered" in screen(rig, Size(200, 36))
    rig.press("escape")
    assert "a=1" not in screen(rig)


def test_a_write_is_stored_where_it_is_durable_or_a_dead_node_has_acknowledged_it(rig):
    script = Script(rig)
    script.add("AppendReply", 3, 1, about={"group": 0}, term=3, ok=True, index=20)
    script.add("AppendReply", 4, 1, about={"group": 1}, term=3, ok=True, index=20)
    frame = frame_of(
        node_frame(1, role="leader", commit=19), node_frame(2, commit=19, durable=19),
        node_frame(3, "killed"), node_frame(4, "killed"),
    )  # fmt: skip
    said = progress(script.records, Write("a=1", 0, 0, 1, 20, 3), frame)
    assert "stored on n1, n3 · not committed (needs 3)" in said


@pytest.mark.parametrize(
    ("seen_in_time", "words"), [(True, "committed +500 ms"), (False, "committed ·")]
)
def test_a_later_commit_is_not_taken_for_that_of_the_write(rig, seen_in_time, words):
    script = Script(rig)
    index = commit_at(0) + 20_000
    rig.runner.writer.write = Write("a=1", script.at_us, 0, 2, index, 7)
    script.wait()
    script.add("commit", 2, index=index)
    rig.press("M")
    if seen_in_time:
        screen(rig)
    for later in range(1, FAMILY_MAX + 50):
        script.add("commit", 2, index=index + later)
    rig.source.records = newest(script.records)
    assert words in screen(rig)


def test_heartbeats_displace_no_vote_and_a_gap_stands_for_those_left_out(rig):
    script = Script(rig)
    script.add("Vote", 2, 1, term=7, last_index=9, last_term=6)
    for _ in range(FAMILY_MAX + 50):
        script.add("Heartbeat", 2, 1, term=7, commit=9)
    assert [r.kind for r in newest(script.records)] == ["Vote", GAP, *["Heartbeat"] * FAMILY_MAX]


def test_a_slide_opens_the_page_once_and_the_user_may_leave_it():
    slide = Slide("one", "", (), page="messages", only="vote")
    view = View().with_slide(slide)
    assert (view.page, view.messages.only) == ("messages", "vote")
    assert replace(view, page="main").with_slide(slide._replace(title="two")).page == "main"
    assert view.with_slide(Slide("three", "", ())).page == "main"


def test_the_filter_of_a_slide_does_not_give_the_answer_away(rig):
    election(rig)
    slide = Slide("What happens?", "", (), page="messages", only="vote discard")
    rig.controller.view = rig.controller.view.with_slide(slide)
    assert "Vote term" in screen(rig)
    assert "discard" not in screen(rig)


@pytest.mark.long(1)
def test_the_footer_says_how_to_leave_the_page_at_80_columns(rig):
    rig.press("M")

    async def story(app, _):
        assert "esc back" in shown(app).splitlines()[-1]

    run(story, rig, size=SMALL)
