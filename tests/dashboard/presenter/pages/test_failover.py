"""A failover stays on the first screen: in the events, in the chart, and for a dashboard that opens late."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.narrator import narrate
from dashboard.presenter.parts.events import event_rows, news_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import plain
from dashboard.presenter.view import Size, View
from dashboard.screen.controller import Controller
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.rig import FakeRunner
from tests.dashboard.scenes import START_MS, frames_of, picture_of

SIZES = Size(80, 24), Size(120, 36)
KILLED = 7_000, "user", "killed", 1, "n1 killed"
ELECTED = 7_020, "system", "leader", 2, "n2 elected leader in term 7"
PANES = pytest.mark.parametrize("pane", [news_rows, event_rows])


def refusals(ms):
    return [(ms + n, "system", "refused", n, f"n{n} refuses n6 a vote") for n in range(2, 6)]


def with_events(*told):
    events = tuple(Event(n, START_MS + ms, *rest) for n, (ms, *rest) in enumerate(told, 1))
    return replace(picture_of(frames_of("healthy", 5)), events=events)


def lines(pane, room, *told):
    return [plain(row) for row in pane(with_events(*told), View(), Size(80, room + 2))[1:-1]]


def has(rows, *words):
    return all(word in row for word, row in zip(words, rows, strict=True))


def screen(picture, size):
    return screen_text(compose(picture, View(), size, PageInputs()))


@PANES
@pytest.mark.parametrize("ms", [7_030, 200_000])
def test_refused_votes_push_out_neither_the_kill_nor_the_election(pane, ms):
    assert has(lines(pane, 3, KILLED, ELECTED, *refusals(ms)), "killed", "elected", "n5 refuses")
    assert has(lines(pane, 2, KILLED, *refusals(ms)), "killed", "n5 refuses")


@PANES
def test_a_long_election_is_cut_to_leave_a_row_for_its_cause(pane):
    assert has(lines(pane, 2, KILLED, (*ELECTED, "a long reason " * 9)), "killed", "…")


@PANES
def test_further_elections_do_not_push_out_the_kill(pane):
    later = [(8_000 + n, "system", "leader", n, f"n{n} elected") for n in (3, 4, 5)]
    assert has(lines(pane, 2, KILLED, ELECTED, *later), "killed", "n5 elected")


@PANES
def test_a_failover_gives_way_to_the_users_next_step_and_after_a_minute(pane):
    started = 9_000, "user", "started", 1, "n1 started"
    assert has(lines(pane, 1, KILLED, ELECTED, started), "n1 started")
    later = [(70_000, "system", "voter", n, f"n{n} votes now") for n in (4, 5)]
    assert has(lines(pane, 2, KILLED, ELECTED, *later), "n4 votes", "n5 votes")


def test_the_system_is_not_named_after_the_text_of_an_event():
    (row,) = lines(event_rows, 1, (9_000, "system", "hindered", 3, "n3 is far behind"))
    assert row.strip("│ ").endswith("n3 is far behind")


def test_a_replay_names_each_kind_of_event_in_plain_words():
    events = with_events(
        (0, "system", "hindered", 3, "a"), (0, "system", "audited", None, "b")
    ).events
    told = [line for _, line in narrate([replace(frames_of("healthy", 3)[0], events=events)])]
    assert has(told, " unhealthy ", " loss check ")


@pytest.mark.parametrize("size", SIZES, ids=str)
def test_the_chart_marks_a_kill_and_an_election_of_the_same_cell(size):
    chart = screen(with_events(KILLED, ELECTED), size).partition("Writes/s")[2].splitlines()
    assert ("✖ killed ▲ elected" if size.width > 80 else "─ ▲ elected") in chart[0]
    assert "✖▲" in chart[1]


def test_the_chart_names_the_nodes_where_it_has_room():
    restart = 500, "user", "started", 3, "n3 started"
    assert "↻ n3 started" in screen(with_events(restart), SIZES[1])
    other = 500, "user", "started", 4, "n4 started"
    assert "↻ 2 nodes started" in screen(with_events(restart, other), SIZES[1])


@pytest.mark.parametrize("size", SIZES, ids=str)
def test_a_chart_says_no_data_only_for_a_time_in_which_the_cluster_ran(size):
    def shown(started_ms):
        frames = [replace(x, started_unix_ms=started_ms) for x in frames_of("healthy", 3)]
        return screen(picture_of(frames), size)

    assert re.search("│   0 ·+ no data ·+█", shown(START_MS - 600_000))
    assert "no data" not in shown(START_MS)


@pytest.mark.parametrize(
    ("scene", "words"), [("minority", "restart n3"), ("healthy", "restart n2")]
)
def test_a_late_dashboard_aims_at_the_node_that_is_down_or_else_at_the_leader(scene, words):
    last = frames_of(scene, 3)[-1]
    deck = Controller(FakeSource([last]), lambda: last.unix_ms, runner=FakeRunner())
    assert ("r", words) in deck.faults.shortcuts
