"""The stage has the ring and the logs side by side: boxes, the commit mark, messages and meanings."""

import random
import re
from dataclasses import replace

import pytest
from msgspec import structs

from cluster.emulator.status.messages import GAP, MessageRecord
from cluster.emulator.status.raft_messages import READS
from cluster.emulator.status.symbols import MEANINGS, OBSTACLES
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.pages.ring.logs import Log, box_rows, grid_for
from dashboard.presenter.pages.ring.page import node_at, ring_page
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import Size, Slide, View
from tests.dashboard.log_scenes import append, cluster, record
from tests.dashboard.scenes import picture_of

SMALL = Size(80, 24)
HELD = append(1, "n2", "held")
SLIDE = Slide("A lesson", "n: next", (("One line.", "text"),) * 6, large=True)


def screen(frame, size=SMALL, slide=SLIDE, records=()):
    view = View().with_slide(slide) if slide else View(page="ring", large=True)
    return compose(picture_of([frame]), view, size, PageInputs(traffic=Traffic(records=records)))


def test_five_nodes_below_a_slide_have_their_ring_their_logs_and_their_messages():
    records = append(1, "n2", "delivered"), append(2, "n3", "held"), append(3, "n4", "held")
    lines = screen_text(screen(cluster(), records=records)).splitlines()
    left, right = "\n".join(line[:38] for line in lines[1:12]), [x[38:] for x in lines[1:12]]
    assert (left.count("follower"), left.count("LEADER"), left.count("KILLED")) == (3, 1, 1)
    assert left.count("‖■") == 2
    assert right[:3] + right[9:] == [
        "         1       2       3",
        "▸n1 ▲ ┌─ 1 ─┐┃┌╌ 2 ╌┐ ┌╌ 4 ╌┐",
        " ✓n1  └no-op┘┃└ x←3 ┘ └ y←1 ┘",
        " n5 ✖ ┌─ 1 ─┐┃┌╌ 3 ╌┐",
        " ✓n1  └─────┘┃└ z←7 ┘",
    ]
    assert " n1 ┄‖ n3,n4 Append index 3" in lines


def test_a_large_view_that_names_no_page_is_the_stage():
    assert (View(large=True).is_large, View().page) == (True, "main")
    assert View(large=True).turned_to("main").page == "main"


def test_a_click_on_a_log_finds_its_node():
    frame, view, size = cluster(), View(page="ring"), Size(80, 20)
    lines = screen_text(ring_page(picture_of([frame]), view, size, Traffic())).splitlines()
    (y,) = (y for y, line in enumerate(lines) if "z←7" in line)
    assert node_at(frame, view, size, lines[y].index("z←7"), y) == 5


def test_a_dead_node_keeps_its_term_and_vote():
    frame = cluster(3)
    dead = replace(frame.nodes[2], last_groups=(frame.nodes[0].group(),))
    text = screen_text(screen(replace(frame, nodes=(*frame.nodes[:2], dead)), slide=None))
    assert re.search(r"n3 ✖ KILLED\n.*term 4  vote n1", text)


def test_the_heartbeat_of_a_read_is_drawn_and_told():
    beat = record(1, "n1", "n2", "Heartbeat", "held", term=4, commit=1)
    assert "read" not in screen_text(screen(cluster(3), records=[beat]))
    read = structs.replace(beat, family=READS, reason="for a read, do I still lead?")
    text = screen_text(screen(cluster(3), records=[read]))
    assert "‖read?" in text
    assert "n1 ┄‖ n2 Heartbeat for a read, do I still lead?" in text


@pytest.mark.parametrize("slide", [None, SLIDE], ids=["alone", "in a lesson"])
@pytest.mark.parametrize("timeout_s", [0.15, 3])
@pytest.mark.parametrize("size", [SMALL, Size(120, 36), Size(200, 50)], ids=str)
@pytest.mark.parametrize("count", [3, 5, 11])
def test_every_log_is_shown_and_that_of_a_dead_node_is_dim(count, size, timeout_s, slide):
    rows = screen(cluster(count, timeout_s=timeout_s), size, slide)
    text = screen_text(rows, ascii_only=True)
    assert text.count("x<3") == text.count("y<1") == count - 1
    assert [style for row in rows for words, style in row if "z←7" in words] == ["dim"]
    assert f"n{count}: last known log" in text
    assert "?" not in text
    assert "clients" in text or count > 5, "the ring is beside the logs"


@pytest.mark.parametrize("rows", [1, 2, 3, 4])
def test_terms_never_run_together_in_ascii(rows):
    log = Log(cluster(contents=()).nodes[0].group(), False)
    text = screen_text(box_rows(log, grid_for([log], 60, rows)), ascii_only=True)
    assert re.findall(r"\d+", text) == ["1", "2", "4"]


@pytest.mark.long(1, core=True)
def test_the_commit_mark_divides_any_log_at_its_commit_index():
    rng, state = random.Random(1), cluster(contents=()).nodes[0].group()
    for _ in range(300):
        ends = [rng.randint(1, rng.choice([9, 10**7])) for _ in range(5)]
        logs = [Log(replace(state, last=n, commit=rng.randint(0, n)), False) for n in ends]
        grid = grid_for(logs, width := rng.randint(30, 150), 1)
        assert {min(ends), max(ends)} <= grid.cells.keys()
        for log in logs:
            (row,) = box_rows(log, grid)
            before, after = plain(row).split("┃")
            assert width_of(row) <= width
            assert before.count("[") == sum(at <= log.state.commit for at in grid.cells)
            assert "(" not in before
            assert "[" not in after


def test_the_filter_of_a_slide_shows_the_answers_of_the_newest_term():
    records = (
        record(1, "n3", "n5", "VoteReply", "delivered", term=3, granted=True),
        record(2, "n2", "n1", "VoteReply", "delivered", term=4, granted=False, reason="I voted"),
        record(3, "n4", "", "discard", "", term=2, entries=1, first=2, last=2),
        MessageRecord(sequence=4, at_us=4, kind=GAP, sender="n5", summary="notes are missing"),
    )
    text = screen_text(screen(cluster(), slide=SLIDE._replace(only="votereply"), records=records))
    assert "n2 ─> n1 VoteReply refused: I voted" in text
    assert "n4 discards 1 entry of term 2" in text
    assert not re.search("granted|missing", text)


def test_a_slide_tells_a_rejection_before_routine_appends_and_nothing_of_earlier_steps():
    old = record(1, "n2", "n1", "VoteReply", "delivered", term=4, granted=True)
    rejected = record(2_000, "n2", "n1", "AppendReply", "delivered", term=4, ok=False, index=1)
    records = [old, rejected, *(append(3_000 + n, "n2", "delivered", n) for n in range(2, 9))]
    slide = SLIDE._replace(only="vote append", since_ms=1)
    text = screen_text(screen(cluster(), slide=slide, records=records))
    assert re.search("rejected\n.*index 7\n.*index 8", text)
    assert "granted" not in text


def test_long_entries_keep_their_values_and_held_messages_without_room_are_counted():
    frame = cluster(contents=("colour←pink", "colour←grey", "colour←brown"))
    text = screen_text(screen(frame, records=[append(n, "n2", "held", n) for n in range(1, 10)]))
    assert [text.count(value) for value in ("pink", "grey", "brown")] == [4, 4, 4]
    assert "\n n1 ┄‖ n2 Append index 9\n" in text
    assert f"(+{9 - text.count('Append')} held)" in text


@pytest.mark.parametrize(
    ("changes", "word"),
    [({}, "NO CONTACT"), ({"role": "follower"}, "NO LEADER"), ({"role": "leader"}, "DEPOSED")],
)
def test_an_unusual_role_is_explained_while_it_is_shown(changes, word):
    text, note = screen_text(screen(cluster(leader=0, **changes))), word.lower()
    assert f"{note}: {MEANINGS[word]}" in text
    assert re.search(f"[╰╭] {note}", text), "a card has it beside the role"
    assert word not in text.partition("\n")[2], "it is no role"
    assert note not in screen_text(screen(cluster()))
    assert {standing.word for standing in OBSTACLES.values()} <= MEANINGS.keys()


@pytest.mark.parametrize("size", [SMALL, Size(120, 36)], ids=str)
def test_a_candidate_says_how_many_votes_it_has_and_needs(size):
    frame = cluster(3, role="pre_candidate", leader=0, votes=(1,))
    text = screen_text(screen(frame, size, slide=None))
    assert "n1 ◌ CANDIDATE (pre-vote)" in text
    assert "term 4  has 1 vote, needs 2" in text
    assert "n1: has 1 vote, needs 2" in text


@pytest.mark.parametrize("nodes", [3, 5, 9])
def test_a_notice_shares_four_rows_with_the_legend_and_does_not_move_the_picture(nodes):
    picture, beside = picture_of([cluster(nodes)]), PageInputs(traffic=Traffic(records=[HELD]))

    def lines(notice):
        view = View(page="ring", notice=notice)
        return screen_text(compose(picture, view, SMALL, beside)).splitlines()

    quiet = lines("")
    assert quiet[-5].endswith("slow motion"), "the legend begins four rows above the footer"
    for rows in (1, 2, 3):
        told = lines("step " * 15 * rows)
        assert told[:-5] == quiet[:-5]
        assert sum("step" in line for line in told[-5:]) == rows
        assert any("n1 ┄‖ n2 Append" in line for line in told) == (rows < 3)


@pytest.mark.parametrize(("timeout_s", "words"), [(0.15, "full speed"), (3, "slow motion")])
def test_the_stage_names_its_speed(timeout_s, words):
    assert words in screen_text(screen(cluster(timeout_s=timeout_s), slide=None))


@pytest.mark.parametrize("guests", [False, True])
@pytest.mark.parametrize("size", [(1, 1), (20, 3), (40, 6), (59, 12), (300, 90)], ids=str)
def test_the_view_fills_any_size_exactly(size, guests):
    picture = picture_of([replace(cluster(11, log=()), guests=guests)])
    traffic = Traffic(records=[append(1, "n2", "held")])
    rows = ring_page(picture, View(page="ring", large=True), Size(*size), traffic)
    assert [width_of(row) for row in rows] == [size[0]] * size[1]


@pytest.mark.parametrize(("width", "shown"), [(80, "colour←(100 B)"), (36, "colour←…")])
def test_a_narrow_box_keeps_the_key_rather_than_the_size_of_the_value(width, shown):
    log = Log(cluster(contents=("colour←(100 B)",) * 3).node(1).group(), is_old=False)
    assert plain(box_rows(log, grid_for([log], width, 2))[1]).count(shown) == 3
