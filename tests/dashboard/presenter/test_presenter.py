"""What holds for the whole screen: exact sizes, a dash for what is unknown, and figures that agree."""

import re
from dataclasses import replace
from functools import cache

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.symbols import ASCII, UNKNOWN
from dashboard.presenter.history import History
from dashboard.presenter.pages.cluster.page import cluster_rows
from dashboard.presenter.pages.links import link_cell
from dashboard.presenter.parts.nodes import node_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import clip, count, decimal, duration, fit, plain, scaled, width_of
from dashboard.presenter.view import PAGES, Size, Slide, View
from dashboard.screen.themes import _TABLES, style_of
from node.status.metrics import LinkSnapshot, MapSnapshot
from tests.dashboard.presenter.page_data import BESIDE
from tests.dashboard.scenes import SCENES, frames_of, parts_of, picture_of, view_of
from tests.dashboard.scenes import frame_of as make_frame


def names_of(theme):
    return frozenset(_TABLES[theme])


@pytest.mark.long(1, core=True)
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
    "help": "words, signs and keys",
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


@cache
def picture_of_three(scene):
    return picture_of(frames_of(scene, 3, end_ms=11_000))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("page", PAGES)
@pytest.mark.parametrize("scene", SCENES)
def test_every_page_shows_every_scene(page, scene):
    picture = picture_of_three(scene)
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
        assert "waiting for the first status" in text


def test_old_pictures_say_so():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    size = Size(120, 36)
    late = replace(picture, clock_ms=picture.now_ms + 4_200)
    assert "NO STATUS for 4.2 s" in screen_text(compose(late, View(), size, PageInputs()))
    gone = replace(picture, problem="the supervisor is gone: the cluster is down")
    text = screen_text(compose(gone, View(), size, PageInputs()))
    assert "ENDED" in text
    assert "the supervisor is gone" in text
    assert "CLUSTER DOWN" in text
    assert not re.search("LIVE|reaches|fsyncs/s", text)
    later = replace(gone, clock_ms=picture.now_ms + 3 * 3_600_000)
    assert "3 h ago" in screen_text(compose(later, View(), size, PageInputs()))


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
    assert count(None) == decimal(None) == scaled(None, 5) == UNKNOWN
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


def test_a_cut_text_shows_that_it_was_cut():
    assert clip("123456", 4) == "123…"
    assert plain(fit([("123456", "text")], 4)) == "123…"


def test_a_busy_node_tells_of_an_older_moment_and_its_row_is_dim():
    frames = frames_of("healthy", 3)
    last = frames[-1]
    late = replace(last.nodes[2], snapshot_age_ms=404)
    frames[-1] = replace(last, nodes=(*last.nodes[:2], late))
    rows = node_rows(picture_of(frames), view_of("healthy"), Size(120, 6), boxed=False)
    cells = plain(rows[5]).split()
    assert cells[:5] == ["n3", "○", "follower", "4003", "7"]
    assert [style for text, style in rows[5] if text.strip() == "7"] == ["dim"]
    assert cells[7:9] == [UNKNOWN, UNKNOWN], "how far it lags is not known"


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


@pytest.mark.long(1)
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


def test_keys_watches_leases_and_amplification_are_shown():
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
        screen_text(compose(picture, view, Size(80, 24), PageInputs()))
        for view in (View(page="overview"), View(page="keys"))
    )
    assert f"keys 1,234 · watches {2 * len(nodes)} · leases 7 · lmdb writes 8.4x" in main
    assert re.search(r"n1 +○ +1,234 .* 2 +7 .* 8.4x", page)


def test_a_lesson_that_restores_its_cluster_reports_no_failure():
    picture = picture_of(frames_of("healthy", 3, end_ms=1_000))
    gone = replace(picture, problem="the supervisor is gone: the cluster is down")
    view = View().with_slide(Slide("T · 9", "", (), total=16, is_restoring=True))
    text = screen_text(compose(gone, view, Size(80, 24), PageInputs()))
    assert "the lesson starts a new cluster" in text
    assert "T · 9 of 16" in text
    assert not re.search("ENDED|supervisor|CLUSTER DOWN", text)
