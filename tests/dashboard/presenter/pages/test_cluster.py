"""What one can read from the first screen without the manual."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.catch_up import CatchUp
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.figures import megabytes
from cluster.emulator.status.nodes import NodeRates
from cluster.emulator.status.states import ProcessState
from dashboard.presenter.chrome.fault_menu import Choice, FaultMenu, menu_rows
from dashboard.presenter.pages.cluster.page import cluster_rows, redraw_key
from dashboard.presenter.pages.overview.page import overview_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import Size, View
from tests.dashboard.scenes import (
    EVENTS,
    SCENES,
    START_MS,
    frame_of,
    frames_of,
    node_of,
    picture_of,
)

SMALL, MIDDLE, LARGE = Size(80, 24), Size(120, 36), Size(200, 50)


def screen(frames, size=SMALL, **view):
    return compose(picture_of(frames), View(**view), size, PageInputs())


def row_of(rows, name):
    return next(row for row in rows if re.match(rf"[ ▸│]*{name} ", plain(row)))


def changed(frames, **fields):
    return [*frames[:-1], replace(frames[-1], **fields)]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [SMALL, MIDDLE, LARGE])
@pytest.mark.parametrize("nodes", [3, 5, 11])
def test_it_shows_leader_commit_batching_throughput_and_the_last_event(nodes, size):
    frames = frames_of("healthy", nodes)
    first, second, *others = frames[-1].nodes
    second = replace(
        second, rates=replace(second.rates, entries_per_fsync=156, wal_bytes_per_s=10.3e6)
    )
    rows = screen(changed(frames, nodes=(first, second, *others)), size)
    text, total = screen_text(rows), 10.3 + 9.6 * (nodes - 1)
    assert re.search("Leader .* Commit index .* Entries per fsync.* Written to", text)
    assert re.search(rf"│ 235,680 +││ 156 +││ {total:.1f} MB/s", text)
    assert text.count("▲ n2 term 7") == 1
    assert re.search("commit  behind +entries/fsync +MB/s", text)
    assert re.search(r"LEADER +235,680 +0 \D+156 \D+10.3", plain(row_of(rows, "n2")))
    assert re.search(r"follower +235,638 +42 \D+85.0 \D+9.6", plain(row_of(rows, f"n{nodes}")))
    assert "5 s ago ‖ n3 frozen by you" in text


def test_the_logs_appear_beside_the_events_only_while_they_differ_or_change_terms():
    calm, troubled = (screen_text(screen(frames_of(x, 5), MIDDLE)) for x in ("healthy", "minority"))
    assert ("Logs" in calm, "Logs" in troubled, "first index" in troubled) == (False, True, False)
    assert len({text[: text.index("\n╭─ Events")].count("\n") for text in (calm, troubled)}) == 1


def test_planned_work_is_not_red():
    frames = frames_of("minority", 5)
    fourth = frames[-1].node(4)
    process = replace(fourth.process, state=ProcessState.STOPPED, planned="restarts (2 of 5)")
    nodes = tuple(replace(x, process=process) if x is fourth else x for x in frames[-1].nodes)
    rows = screen(changed(frames, nodes=nodes))
    assert "restarts (2 of 5)" in plain(row_of(rows, "n4"))
    assert "3 up 1 down 1 stopped" in plain(rows[0])
    red = [
        {style for _, style in row_of(rows, name)[:8]} & {"alarm", "down"} for name in ("n4", "n5")
    ]
    assert red == [set(), {"alarm", "down"}]
    back = replace(
        frames[-1].node(1), process=replace(frames[-1].node(1).process, planned="restarts")
    )
    assert "planned: n1 restarts" in screen_text(screen(changed(frames, nodes=(back, *nodes[1:]))))


def test_a_node_with_a_fault_is_marked_although_it_keeps_up():
    slow = FaultTruth(1, "disk-slow", (3,), "slow", 0, None, 4_000, 1, "")
    rows = screen(changed(frames_of("healthy", 3), faults=(slow,)))
    assert ["follower !" in plain(row_of(rows, name)) for name in ("n1", "n3")] == [False, True]


def test_the_running_time_is_that_of_the_cluster():
    frames = frames_of("healthy", 3)
    started = changed(frames, started_unix_ms=frames[-1].unix_ms - 600_000)
    assert "running for 10:00" in plain(screen(started, MIDDLE)[0])


def test_a_node_that_replays_its_log_is_behind_only_by_its_commit_index():
    way = CatchUp(2, START_MS, (), "replaying", 0.5, 0)
    nodes = [node_of(1, 2, 0, role="leader"), node_of(2, 2, 0, behind=1, applied=50_000)]
    frame = frame_of(0, [nodes[0], replace(nodes[1], way_back=way)])
    assert re.search(r"149,999 +1 +replaying 50%", plain(row_of(screen([frame]), "n2")))


def test_an_idle_first_page_is_painted_once_a_second_and_a_change_at_once():
    (frame,) = frames_of("healthy", 3, end_ms=0)
    assert redraw_key(replace(frame, unix_ms=frame.unix_ms + 100), 0) == redraw_key(frame, 0)
    for node in (node_of(3, 3, 0, "killed"), node_of(3, 3, 0, term=8), node_of(3, 3, 100)):
        assert redraw_key(replace(frame, nodes=(*frame.nodes[:2], node)), 0) != redraw_key(frame, 0)


def test_only_the_leader_and_broken_nodes_are_inverse():
    rows = screen(frames_of("minority", 5))
    loud = [{style for _, style in row_of(rows, f"n{n}")} & {"crown", "alarm"} for n in range(1, 6)]
    assert loud == [set(), {"crown"}, set(), {"alarm"}, {"alarm"}]


def test_rare_frames_do_not_make_a_follower_seem_to_catch_up():
    assert "catching up" not in screen_text(screen([
        frame_of(ms, [
            node_of(1, 3, ms, commit=commit - 64, last=commit - 64),
            node_of(2, 3, ms, role="leader", commit=commit, last=commit),
        ])
        for ms, commit in ((0, 1_000), (900, 2_000))
    ]))  # fmt: skip


def test_a_leader_in_a_minority_is_an_alarm_at_once():
    links = tuple(link for a in (1, 2) for b in (3, 4, 5) for link in ((a, b), (b, a)))
    cut = FaultTruth(
        1, "net-partition", (1, 2), "split", 0, None, 4_000, 1, "", links=links, sign="CUT"
    )
    rows = screen(changed(frames_of("healthy", 5), faults=(cut,)))
    assert "NO QUORUM" in [text.strip() for row in rows for text, style in row if style == "alarm"]
    assert "QUORUM AT RISK  ▲ n2 CUT OFF" in plain(rows[0])
    assert ["follower cut off" in plain(row_of(rows, name)) for name in ("n1", "n4")] == [
        True,
        False,
    ]
    assert "! split (4 s left)" in screen_text(rows)


def test_kills_restarts_and_elections_are_marked_in_their_second():
    rows = screen(frames_of("minority", 5), Size(90, 24))
    lanes = [plain(row_of(rows, name)).rstrip()[-10:] for name in ("n1", "n2", "n4")]
    assert lanes == ["▇✖▇↻▇▇▇▇▇▇", "▇▲▇▇▇▇▇▇▇▇", "▇▇▇▇▇╌╌╌╌╌"]


def test_refused_votes_are_news_until_their_election_is_decided():
    refused = Event(7, START_MS + 9_500, "system", "refused", 1, "n1 refuses n3 a vote")
    frames = frames_of("healthy", 5)
    assert "refuses" in screen_text(screen(changed(frames, events=(refused,))))
    decided = changed(frames, events=(refused, EVENTS[3]))
    assert "refuses" not in screen_text(screen(decided))
    assert "refuses" in screen_text(screen(decided, chosen=7))


def test_an_unusual_role_is_explained_and_a_change_of_voters_fits_80_columns():
    joint = {"voters": (1, 2), "outgoing": (1, 2, 3)}
    nodes = [node_of(1, 3, 0, role="leader", **joint), node_of(2, 3, 0, leader=0, **joint)]
    text = screen_text(screen([frame_of(0, nodes)]))
    assert "no contact: has not heard from the leader yet" in text
    assert "voters n1 n2 n3 → n1 n2" in text


def test_a_small_rate_is_never_rounded_to_zero():
    shown = [megabytes(rate) for rate in (0, 80, 4_200, 310_000, 41.2e6)]
    assert shown == ["0", "<0.001", "0.004", "0.31", "41.2"]


@pytest.mark.parametrize("page", [cluster_rows, overview_rows])
@pytest.mark.long(3)
def test_a_page_fills_every_size_exactly(page):
    for scene, nodes in zip(SCENES, (1, 3, 4, 5, 7, 9, 11, 15, 25, 5), strict=True):
        picture = picture_of(frames_of(scene, nodes, step_ms=2_000))
        for height in range(1, 60, 3):
            size = Size(40 + (height * 37 + nodes) % 170, height)
            rows = page(picture, View(), size)
            assert [width_of(row) for row in rows] == [size.width] * height, (nodes, size)


def test_an_older_event_never_looks_younger_and_an_exit_is_told_once():
    frames, text = frames_of("healthy", 5, end_ms=0), "n1 stopped (exit 0 (clean))"
    events = tuple(
        Event(number, frames[-1].unix_ms - 1000 * age, "user", "stopped", 1, text, "exit 0")
        for number, age in enumerate((7_200, 7_199, 120, 119, 80), 1)
    )
    shown = screen_text(screen(changed(frames, events=events), Size(80, 40)))
    ages = re.findall(r"(\d+ \w+) ago □ n1 stopped by you +│", shown)
    assert ages == ["2 h", "119 min", "2 min", "119 s", "80 s"]


def test_a_long_name_gives_way_to_the_state_of_the_leader():
    header = plain(
        screen(changed(frames_of("election", 5), name="demo-of-the-class-1227-074749"))[0]
    )
    assert re.fullmatch(r" demo.*… .* NO LEADER for [\d.]+ s", header)


def test_an_idle_cluster_says_how_to_get_a_load_where_that_works():
    busy, zero = frames_of("healthy", 3, end_ms=2_000), NodeRates(0, None, 0, 0, 0, 0, 0)
    idle = [replace(f, nodes=tuple(replace(n, rates=zero) for n in f.nodes)) for f in busy]
    assert "n2: no fsync now" in screen_text(screen(idle))
    assert "W starts a load" in screen_text(screen(idle))
    assert "W starts a load" in screen_text(screen(changed(idle, server="etcd")))
    assert "W starts a load" in screen_text(screen(changed(idle, server="kafka")))
    assert "a load" not in screen_text(screen(changed(idle, server="valkey")))
    assert "a load" not in screen_text(screen([*busy[:-1], idle[-1]]))
    for view in ({"readonly": True}, {"mode": "replay"}, {"demo": True}):
        assert "a load" not in screen_text(screen(idle, **view))


@pytest.mark.parametrize(("width", "end"), [(31, "gone; its log stays"), (30, "gone …")])
def test_a_narrow_fault_menu_drops_a_whole_clause(width, end):
    menu = FaultMenu("n1", "", (Choice("k", "kill", "gone; its log stays"),))
    assert plain(menu_rows(menu, Size(width, 5))[0]).rstrip().endswith(end)
