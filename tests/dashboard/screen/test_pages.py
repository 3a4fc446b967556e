"""The pages of a node, the links, the groups and the keys. No cluster runs here."""

import re
from dataclasses import replace

import pytest

from dashboard.presenter.pages.groups import group_page
from dashboard.presenter.pages.links import link_page
from dashboard.presenter.pages.map import ListedKey, Listing, map_page
from dashboard.presenter.pages.node import node_page
from dashboard.presenter.parts import cells
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import Size, View
from tests.dashboard.scenes import frame_of, frames_of, node_of, picture_of

SIZE = Size(80, 20)
PICTURE = picture_of(frames_of("healthy", 3, end_ms=2_000))
LISTING = Listing(1, "", (ListedKey(b"colour", b"blue", 4, 1234, 0x2A),), unix_ms=PICTURE.now_ms)


def words(rows) -> str:
    assert [width_of(row) for row in rows] == [SIZE.width] * SIZE.height
    return " ".join(" ".join(map(plain, rows)).replace("│", " ").split())


def test_keys_have_revision_lease_size_and_a_harmless_value():
    odd = ListedKey("日本".encode(), b"\x1b[2J\n\xe6", 5_000, 7), ListedKey(b"z", b"\xff", 1, 8)
    text = words(map_page(PICTURE, View(), SIZE, LISTING._replace(keys=(*LISTING.keys, *odd))))
    assert r"colour 1,234 2a 4 B blue 日本 7 – 5.0 kB \x1b[2J\n… z 8 – 1 B 0xff" in text
    assert "may lack" not in text


def test_a_long_list_of_keys_scrolls_to_its_end_and_says_that_it_is_cut():
    keys = tuple(ListedKey(b"k%03d" % n + b"x" * 250, b"value", 5, n) for n in range(200))
    listing = LISTING._replace(keys=keys, has_more=True)
    hidden = map_page(PICTURE, View(), SIZE, listing).hidden
    assert "k199" not in words(map_page(PICTURE, View(scroll=hidden - 1), SIZE, listing))
    text = words(map_page(PICTURE, View(scroll=hidden), SIZE, listing))
    assert re.search(r"the first 200 .* k199x+… 199 – 5 B value", text)


@pytest.mark.parametrize(
    ("view", "listing", "why"),
    [
        (View(mode="replay"), None, "A recording has only the metrics"),
        (View(), None, "may not read keys"),
        (View(mode="held"), LISTING._replace(unix_ms=PICTURE.now_ms + 300), "only in the present"),
        (View(selected=2), LISTING, "reading"),
        (View(prefix="x"), LISTING, "reading"),
        (View(prefix="x"), Listing(1, "x"), "No key begins with"),
        (View(), Listing(1, problem="no answer"), "cannot be read: no answer"),
    ],
)
def test_keys_of_another_time_node_or_prefix_are_not_shown(view, listing, why):
    text = words(map_page(PICTURE, view, SIZE, listing))
    assert why in text
    assert "blue" not in text


def test_a_copy_without_a_quorum_has_a_warning_and_a_dead_one_has_no_keys():
    parts = [node_of(1, 3, 0), node_of(2, 3, 0, "killed"), node_of(3, 3, 0, "killed")]
    picture = picture_of([frame_of(0, parts)])
    assert re.search("may lack the newest.*blue", words(map_page(picture, View(), SIZE, LISTING)))
    text = words(map_page(picture, View(selected=2), SIZE, LISTING._replace(node=2)))
    assert "n2 does not answer" in text
    assert "blue" not in text


def test_the_page_of_a_node_has_the_rates_of_the_first_screen():
    seen = cells.node_contexts(PICTURE, PICTURE.frame, View())[1]
    text = words(node_page(PICTURE, View(), SIZE))
    assert f"WAL MB/s {cells.wal_rate(seen)[0]} " in text
    assert re.findall(r"entries/fsync (\S+)", text) == [cells.per_fsync(seen)[0]]


def test_a_group_that_the_frame_leaves_out_is_not_called_leaderless():
    picture = replace(PICTURE, frame=replace(PICTURE.frame, groups=2))
    text = words(group_page(picture, View(), SIZE))
    assert "no report" in text
    assert "NO LEADER" not in text


def test_the_page_of_links_shows_both_directions_and_all_of_eleven_nodes():
    picture = picture_of(frames_of("healthy", 11, end_ms=0))
    rows = link_page(picture, View(selected=11, peer=1), SIZE)
    assert re.search("How n11 hears n1 .*How n1 hears n11", words(rows))
    assert [plain(row).split()[1] for row in rows[2:13]] == [f"n{n}" for n in range(1, 12)]


@pytest.mark.parametrize("page", [node_page, link_page, group_page, map_page])
def test_a_page_fills_a_tiny_window(page):
    for size in (Size(1, 1), Size(80, 1), Size(5, 8)):
        assert len(page(PICTURE, View(selected=2, peer=1), size)) >= size.height
