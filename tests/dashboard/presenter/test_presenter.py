"""The presenter's promises: exact sizes, unknown as a dash, lags from history, fixed scales."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from cluster.chaos.demo.tour import load_tour, step_label
from cluster.faults.actions import ACTIONS
from cluster.view.frames import FaultTruth
from cluster.view.signs import ASCII, UNKNOWN
from dashboard.presenter.bars import nice_ceiling, sparkline
from dashboard.presenter.charts import _bands, entries_chart, latency_chart
from dashboard.presenter.cluster import cluster_rows
from dashboard.presenter.events import cause_of, event_rows, filtered
from dashboard.presenter.history import SAMPLES_MAX, History, Lag, Sample
from dashboard.presenter.links import link_cell
from dashboard.presenter.nodes import node_rows
from dashboard.presenter.screen import Beside, compose, screen_text
from dashboard.presenter.text import (
    clip,
    count,
    decimal,
    duration,
    fit,
    plain,
    scaled,
    scaled_bytes,
    width_of,
)
from dashboard.presenter.view import PAGES, Size, UndoStep, View
from dashboard.screen.chord import chord_view
from dashboard.screen.themes import names_of, style_of
from node.status.metrics import LinkSnapshot, MapSnapshot, WalSnapshot
from tests.dashboard.presenter.page_data import BESIDE, frame_sight, wal_sight
from tests.dashboard.scenes import (
    EVENTS,
    SCENES,
    START_MS,
    frames_of,
    parts_of,
    picture_of,
    view_of,
)
from tests.dashboard.scenes import frame_of as make_frame


@pytest.mark.parametrize("nodes", range(1, 16))
def test_every_pane_fills_its_place_at_every_size(nodes):
    pictures = [picture_of(frames_of("healthy", nodes, end_ms=2_000))]
    for width, height in (
        (40, 10),
        (59, 16),
        (60, 16),
        (80, 24),
        (99, 30),
        (100, 24),
        (137, 41),
        (200, 60),
        (20, 4),
        (1, 1),
    ):
        for picture in pictures:
            rows = compose(picture, view_of("healthy"), Size(width, height), BESIDE)
            assert len(rows) == height
            assert {width_of(row) for row in rows} == {width}, (width, height)


TITLES = {
    "help": "Keys of this page",
    "main": "Commit index",
    "overview": "Nodes ",
    "node": "Node n",
    "link": "Link",
    "wal": "WAL microscope n",
    "groups": "Raft groups",
    "keys": "Keys ",
    "dlog": "Distributed logs",
    "messages": "Messages",
    "sql": "SQL",
    "lab": "Knobs",
    "ring": "n1",
}


@pytest.mark.parametrize("page", PAGES)
@pytest.mark.parametrize("scene", SCENES)
def test_every_page_shows_every_scene(page, scene):
    picture = picture_of(frames_of(scene, 3, end_ms=11_000))
    view = replace(view_of(scene), page=page)
    for size in (Size(80, 24), Size(120, 36)):
        header, _, *rest = screen_text(compose(picture, view, size, BESIDE)).splitlines()
        assert picture.frame is not None
        assert picture.frame.name in header
        assert TITLES[page] in "\n".join(rest)
        assert len(rest) + 2 <= size.height


def test_an_empty_source_says_that_it_waits():
    picture = picture_of(frames_of("healthy", 3, end_ms=0))
    empty = replace(picture, frame=None, history=History())
    for page in TITLES:
        view = View(page=page)
        text = screen_text(compose(empty, view, Size(80, 24), BESIDE))
        assert "waiting for the first frame" in text


def test_old_pictures_say_so():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    size = Size(120, 36)
    late = replace(picture, clock_ms=picture.now_ms + 4_200)
    assert "NO FRAMES for 4.2 s" in screen_text(compose(late, View(), size, Beside()))
    gone = replace(picture, problem="the supervisor is gone: the cluster is down")
    text = screen_text(compose(gone, View(), size, Beside()))
    assert "ENDED" in text
    assert "the supervisor is gone" in text
    assert "CLUSTER DOWN" in text
    assert not re.search("LIVE|reaches|fsyncs/s", text)
    later = replace(gone, clock_ms=picture.now_ms + 3 * 3_600_000)
    assert "3 h ago" in screen_text(compose(later, View(), size, Beside()))


@pytest.mark.parametrize("width", [80, 98, 120])
def test_the_microscope_has_room_to_say_what_is_durable(width):
    picture = picture_of(frames_of("healthy", 3, end_ms=0))
    durable = picture.frame.node(2).snapshot.wal.durable_position
    frames = frame_sight(0, position=durable - 1024), frame_sight(1, position=durable)
    beside = Beside(sight=wal_sight(frames=frames))
    text = screen_text(compose(picture, View(page="wal", selected=2), Size(width, 24), beside))
    assert "ok ─┘ fsync" in text
    assert "ok NOT DURABLE" in text


def test_lag_in_ms_is_when_the_leader_passed_what_the_follower_has():
    def sample(ms, commit):
        return Sample(ms, ((1, 7, commit),))

    history = History(sample(1000 + 100 * n, 10 * n) for n in range(10))
    assert history.lag(55, 0, 1900) == Lag(400, False), "passed between 1500 and 1600"
    assert history.lag(90, 0, 1900) is None, "nobody is known to be ahead"
    assert history.lag(-1, 0, 1900) == Lag(900, True), "older than what is kept"
    assert history.lag(20, 0, 1400) == Lag(200, False), "as of an earlier moment"


def test_rates_need_two_samples_and_forget_a_silence():
    history = History([Sample(1000, ((1, 7, 0),)), Sample(2000, ((1, 7, 500),))])
    assert history.commit_rate(0, 1500) is None
    assert history.commit_rate(0, 2000) == 500
    assert history.commit_rate(0, 9000) is None, "nothing was reported for a while"
    assert history.commit_rate(3, 2000) is None, "there is no such group"


def test_history_is_bounded():
    history = History(Sample(100 * n, ((1, 1, n),)) for n in range(SAMPLES_MAX + 5_000))
    assert len(history) <= SAMPLES_MAX


def test_a_commit_index_never_falls_in_the_history_even_if_its_node_dies():
    history = History(Sample(n, ((1, 1, c),)) for n, c in enumerate((5, 9, 7, None, 8), 1))
    assert [sample.high[0] for sample in history.between(0, 10)] == [5, 9, 9, 9, 9]


def test_an_event_names_its_cause():
    steps = (UndoStep(START_MS + 5_000, START_MS + 5_200, (1,), "you (x k)"),)
    assert cause_of(EVENTS[2], steps) == "you (x k)"
    assert cause_of(EVENTS[3], steps) == "system"
    assert cause_of(EVENTS[4], steps) == "you", "as a recording has it, which knows no keys"
    assert cause_of(replace(EVENTS[2], step="1/6 kill leader"), steps) == "step 1/6 kill leader"
    assert cause_of(replace(EVENTS[3], step="2: transfer"), ()) == "step 2: transfer"
    assert [e.sequence for e in filtered(EVENTS, "leader n2")] == [4]


def test_a_measured_effect_is_told_and_none_is_invented():
    frames = frames_of("healthy", 3)
    told = replace(EVENTS[5], sequence=7, kind="mark", effect="next new write acked after 121 ms")
    events = (*EVENTS, told, replace(told, sequence=8, effect=""))
    picture = replace(picture_of(frames), events=events)
    text = [plain(row) for row in event_rows(picture, view_of("healthy"), Size(118, 20))]
    frozen = next(line for line in text if "n3 frozen" in line and "‖" in line)
    assert "→" not in frozen
    assert "◆" in text[7]
    assert "→ next new write acked after 121 ms" in text[7]
    assert "→" not in text[8]


def test_the_tile_and_the_table_tell_one_commit_index_whatever_the_history_kept():
    frames = frames_of("healthy", 3)
    history = History()
    history.add(frames[100])  # a long look back keeps a frame of each second
    picture = replace(picture_of(frames), history=history)
    tile = plain(cluster_rows(picture, view_of("healthy"), Size(120, 30))[1])
    leading = frames[-1].node(2).group(0)
    assert leading is not None
    assert f"{leading.commit:,}" in tile


def test_numbers_never_lose_digits_silently():
    assert count(None) == decimal(None) == scaled(None, 5) == scaled_bytes(None) == UNKNOWN
    for value in (0, 7, 999, 1000, 12_345, 999_999, 1_234_567, 987_654_321, 5_000_000_000):
        for width in (4, 5, 6, 7, 9):
            text = scaled(value, width)
            assert len(text) <= width
            shown = text.replace(",", "")
            factor = {"k": 1e3, "M": 1e6, "G": 1e9}.get(shown[-1], 1)
            assert float(shown.rstrip("kMG")) * factor == pytest.approx(value, rel=0.1), text
    assert duration(121) == "121 ms"
    assert duration(4_100) == "4.1 s"
    assert duration(252_000) == "4:12"
    assert duration(3_700_000) == "1:01:40"
    assert scaled_bytes(52 << 20) == "52.0M"


def test_a_cut_text_shows_that_it_was_cut():
    assert clip("123456", 4) == "123…"
    assert plain(fit([("123456", "text")], 4)) == "123…"


@pytest.mark.parametrize("width", [80, 120])
def test_the_name_of_every_step_of_the_tour_is_read_whole(width):
    steps = [step_label(step, n, 6) for n, step in enumerate(load_tour(5).step, 1)]
    picture = picture_of(frames_of("healthy", 5))
    events = [replace(EVENTS[2], sequence=n, step=step) for n, step in enumerate(steps, 1)]
    rows = event_rows(replace(picture, events=events), view_of("healthy"), Size(width, 14))
    text = [plain(row) for row in rows[1:-1]]
    firsts = [row for row in text if "killed" in row]
    assert all(f" {step} " in row for step, row in zip(steps, firsts, strict=True)), text


def test_a_busy_node_tells_of_an_older_moment_and_its_row_says_so():
    frames = frames_of("healthy", 3)
    last = frames[-1]
    late = replace(last.nodes[2], snapshot_age_ms=404)
    frames[-1] = replace(last, nodes=(*last.nodes[:2], late))
    rows = node_rows(picture_of(frames), view_of("healthy"), Size(120, 6), boxed=False)
    cells = plain(rows[5]).split()
    assert cells[:5] == ["n3", "○", "follower", "0.4s", "old"]
    assert cells[8:10] == [UNKNOWN, UNKNOWN], "how far it lags is not known"


def test_scales_are_steps_and_bars_are_fixed():
    assert [nice_ceiling(v) for v in (0, 10, 11, 3_605, 6_120)] == [10, 10, 20, 5_000, 10_000]
    assert sparkline([0.0, 5_000.0, 10_000.0, None], 10_000, 6) == "  ▁▅█ "


def test_histograms_count_by_powers_of_two():
    assert _bands((0, 3, 5, 0, 1), 9) == [("1", 3), ("2-3", 5), ("4-7", 0), ("8-15", 1)]
    assert sum(n for _, n in _bands(tuple(range(1, 14)), 3)) == sum(range(1, 14))


def test_a_node_without_histograms_is_unknown_and_not_empty():
    frames = frames_of("healthy", 3, end_ms=0)
    nodes = tuple(
        replace(p, snapshot=replace(p.snapshot, wal=WalSnapshot()))
        for p in frames[0].nodes
        if p.snapshot is not None
    )
    picture = picture_of([replace(frames[0], nodes=nodes)])
    size = Size(40, 8)
    assert "reports no histogram" in screen_text(entries_chart(picture, View(selected=2), size))
    assert UNKNOWN in screen_text(latency_chart(picture, View(), size))


def test_the_chord_names_the_signal_and_what_would_be_left():
    frame = frames_of("healthy", 3, end_ms=0)[0]
    view = chord_view(frame, 2, 0, ACTIONS)
    assert "n2" in view.target
    assert "pid 4002" in view.target
    effects = {choice.name: choice.effect for choice in view.choices}
    assert "SIGKILL" in effects["kill"]
    assert "SIGSTOP" in effects["pause"]
    assert "margin 0" in view.outlook
    assert "elect" in view.outlook
    dead = make_frame(0, parts_of("minority", 3, 11_000))
    assert "NO QUORUM" in chord_view(dead, 1, 0, ACTIONS).outlook


def test_while_the_voters_change_the_chord_counts_the_side_that_can_spare_less():
    frame = frames_of("healthy", 5, end_ms=0)[0]
    parts = []
    for part in frame.nodes:
        assert part.snapshot is not None
        state = replace(part.snapshot.groups[0], voters=(1, 2, 3, 4, 5), outgoing=(1, 2))
        parts.append(replace(part, snapshot=replace(part.snapshot, groups=(state,))))
    joint = replace(frame, nodes=tuple(parts))
    assert "1 of 2 take part, 2 are needed: NO QUORUM" in chord_view(joint, 1, 0, ACTIONS).outlook
    assert "margin 0" in chord_view(joint, 5, 0, ACTIONS).outlook


def test_verbs_that_do_not_apply_say_why():
    frame = make_frame(0, parts_of("minority", 3, 11_000))
    choices = {c.name: c for c in chord_view(frame, 3, 0, ACTIONS).choices}
    assert "crashed" in choices["kill"].refused
    assert not choices["start"].refused
    assert choices["restart"].refused, "its key means start on a dead node"


def test_the_microscope_marks_fsyncs_and_what_is_not_durable():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    view = View(page="wal", selected=2)
    text = screen_text(compose(picture, view, Size(120, 36), BESIDE))
    assert "─┘ fsync" in text
    assert "NOT DURABLE" in text
    assert "not yet durable" in text
    assert "52 44 42 31" not in text, "this frame's bytes are made up"
    torn = BESIDE._replace(
        sight=wal_sight(torn=True, tail="TORN: header CRC", tail_bytes=b"half a frame")
    )
    assert "being written" in screen_text(compose(picture, view, Size(120, 36), torn))
    dead = picture_of([make_frame(0, parts_of("election", 3, 11_000))])
    text = screen_text(compose(dead, view, Size(120, 36), torn))
    assert "TORN" in text
    assert "half a frame" in text


def test_a_narrow_microscope_shows_whole_sizes_and_the_checksums():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    view = View(page="wal", selected=2)
    text = screen_text(compose(picture, view, Size(80, 24), BESIDE))
    assert "bytes  CRC" in text
    assert "✓ ok" in text


def test_silence_between_followers_is_no_cut():
    frame = make_frame(0, parts_of("partition", 5, 14_000))
    assert link_cell(frame, 2, 4) == ("╳", "cut"), "the leader does not hear n4"
    assert link_cell(frame, 1, 4) == ("╳", "cut"), "n4 asks for votes, and n1 does not hear it"
    assert link_cell(frame, 1, 3)[1] == "text"
    calm = make_frame(0, parts_of("healthy", 5, 0))
    quiet = LinkSnapshot(3, 9_000_000_000, -1)
    n1 = calm.nodes[0]
    assert n1.snapshot is not None
    n1 = replace(n1, snapshot=replace(n1.snapshot, links=(quiet,)))
    assert link_cell(replace(calm, nodes=(n1, *calm.nodes[1:])), 1, 3) == ("·", "dim")
    assert n1.snapshot is not None
    n1 = replace(n1, snapshot=replace(n1.snapshot, links=(replace(quiet, node=2),)))
    assert link_cell(replace(calm, nodes=(n1, *calm.nodes[1:])), 1, 2) == ("╳", "cut")


@pytest.mark.long("extended")
def test_every_style_name_has_a_colour_in_both_themes():
    assert names_of("dark") == names_of("light")
    used = set()
    for scene in SCENES:
        picture = picture_of(frames_of(scene, 5, end_ms=11_000))
        for page in TITLES:
            view = replace(view_of(scene), page=page)
            for row in compose(picture, view, Size(120, 36), BESIDE):
                used |= {part for _, style in row for part in style.split()}
    assert used <= names_of("dark"), used - names_of("dark")


def test_the_mono_theme_has_no_colour():
    for name in names_of("dark"):
        style = style_of("mono", name)
        assert style.color is None
        assert style.bgcolor is None


def test_every_ascii_sign_is_one_cell():
    assert all(len(sign) == 1 and sign.isascii() for sign in ASCII.values())


def test_a_node_that_a_fault_mutes_does_not_count_and_its_links_show_it():
    mute = FaultTruth(
        1, "net-mute", (1,), "", 0, None, 1, 1, "", links=((1, 2), (1, 3)), sign="CUT"
    )
    frame = replace(frames_of("healthy", 3, end_ms=0)[0], faults=(mute,))
    assert frame.present() == frame.healthy() == (2, 3)
    assert link_cell(frame, 2, 1)[0] == "CUT" != link_cell(frame, 1, 2)[0]


def test_keys_watchers_leases_and_amplification_are_shown():
    picture, own = (
        picture_of(frames_of("healthy", 3)),
        MapSnapshot("lmdb", 1_234, 9_000, 7, 2, 1_000, 8_400),
    )
    assert picture.frame is not None
    nodes = [
        replace(x, snapshot=replace(x.snapshot, map=own)) for x in picture.frame.nodes if x.snapshot
    ]
    picture = replace(picture, frame=replace(picture.frame, nodes=tuple(nodes)))
    main, page = (
        screen_text(compose(picture, view, Size(80, 24), Beside()))
        for view in (View(page="overview"), View(page="keys"))
    )
    assert f"keys 1,234 · watchers {2 * len(nodes)} · leases 7 · lmdb writes 8.4x" in main
    assert re.search(r"n1 +○ +1,234 .* 2 +7 .* 8.4x", page)
