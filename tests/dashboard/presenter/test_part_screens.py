"""The dashboard names each node's part and each part's leader."""

import re

import pytest

from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.kinds.server import KIND
from dashboard.presenter.parts.logmap import log_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import PAGES, Size
from dashboard.screen.fault_menu import node_menu, selector_for
from dashboard.screen.guests import key_refusal
from tests.dashboard.scenes import picture_of, view_of
from tests.support.parts import server_node, sharded_frame, system_frame


def screen(frame, **changes):
    view = view_of("healthy", **changes)
    return screen_text(compose(picture_of([frame]), view, Size(80, 24), PageInputs()))


def test_the_first_screen_shows_the_parts_and_their_leaders():
    text = screen(system_frame(), page="main")
    assert "etcd ▲ n2  app ▲ n5" in text.splitlines()[0]
    assert re.findall(r"(n\d) +(\w+) +▲ LEADER", text) == [("n2", "etcd"), ("n5", "app")]
    assert "Leader of app" in text


@pytest.mark.parametrize("page", [x for x in PAGES if x != "help" and not key_refusal(KIND, x)])
@pytest.mark.parametrize("frame", [system_frame(), sharded_frame(1, 3)], ids=["parts", "shards"])
def test_no_page_sees_trouble_in_several_rightful_leaders(frame, page):
    text = screen(frame, page=page)
    assert [x for x in ("DEPOSED", "NO QUORUM", "CUT OFF", "NO LEADER") if x in text.upper()] == []


@pytest.mark.parametrize(
    ("frame", "said"),
    [
        (system_frame(server_node(4, "leader")), "app 2 LEADERS n4 n5"),
        (system_frame(*(server_node(x, state="killed") for x in (1, 2))), "etcd NO QUORUM"),
        (sharded_frame(3), "▲ n3 1 MISSING"),
    ],
)
def test_the_header_says_what_is_wrong_with_a_part(frame, said):
    assert said in screen(frame).splitlines()[0]


def test_the_keys_of_faults_stay_within_the_part_of_the_selected_node():
    frame = system_frame()
    assert selector_for(ACTIONS_BY_NAME["net-partition"], frame, 3) == "n3"
    assert node_menu(frame, 2, 0, []).target.startswith("n2 of etcd")


def test_a_missing_commit_index_is_said_of_the_part_that_lacks_it():
    frame = system_frame(*map(server_node, (4, 5, 6)))
    rows = log_rows(picture_of([frame]), view_of("healthy"), Size(80, 5))
    assert "no server reports a commit index in the part app" in screen_text(rows)
