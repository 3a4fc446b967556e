"""No screen, table or metric shows a figure that a real server has not reported."""

from dataclasses import replace

import pytest

from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.recording.export import documents
from cluster.emulator.status.rates import Seen, rates_of
from cluster.emulator.status.tables import leaders_table, status_table
from cluster.kinds.server import KIND as SERVER
from cluster.services.metrics.families import all_points
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import PAGES, Size
from dashboard.screen.guests import key_refusal, verbs_for
from node.status.metrics import NodeSnapshot, WalSnapshot
from node.status.server import ServerSnapshot
from tests.dashboard.scenes import picture_of, view_of
from tests.support.frames import frame_of, node_frame

VIEWS = [{"page": page} for page in PAGES if not key_refusal(SERVER, page)] + [
    {"page": "ring", "large": True}
]


def frame_with(number, known):
    """n1 leads and n3 is dead. Every index is `number`."""
    indexes = dict.fromkeys(("last", "commit", "applied", "durable"), number)
    server = ServerSnapshot(ready=True, has_roles=True, known=known)
    parts = [
        node_frame(n, role=role, term=0, **indexes) for n, role in ((1, "leader"), (2, "follower"))
    ]
    parts = [replace(x, snapshot=replace(x.snapshot, server=server), rates=None) for x in parts]
    dead = replace(node_frame(3, "killed"), last_groups=parts[1].snapshot.groups, last_known=known)
    return replace(frame_of(*parts, dead), server="toy")


def screen(frame, **changes):
    view = view_of("healthy", **changes)
    return screen_text(compose(picture_of([frame]), view, Size(160, 48), PageInputs()))


@pytest.mark.parametrize("changes", VIEWS, ids=str)
def test_a_page_does_not_depend_on_unreported_figures(changes):
    text = screen(frame_with(0, ()), **changes)
    assert text == screen(frame_with(777, ()), **changes)
    assert [word for word in ("term 0", "program", "NO CONTACT", "0.0/0.0") if word in text] == []


@pytest.mark.parametrize(
    "show",
    [
        screen,
        status_table,
        leaders_table,
        lambda x: str([*all_points(x)]),
        lambda x: str([*documents([x], [])]),
    ],
)
def test_a_commit_index_is_shown_only_if_it_was_reported(show):
    assert "777" in show(frame_with(777, ("commit",)))
    assert "777" not in show(frame_with(777, ()))


def test_a_server_has_caught_up_only_by_a_reported_index_and_is_healthy_without_roles_if_ready():
    assert frame_with(7, ("commit",)).caught_up() == (1, 2)
    frame = frame_with(0, ())
    assert (frame.healthy(), frame.caught_up()) == ((1, 2), ())
    bare = [
        replace(
            x, snapshot=replace(x.snapshot, groups=(), server=ServerSnapshot(ready=x.node == 2))
        )
        for x in frame.nodes[:2]
    ]
    frame = replace(frame, nodes=tuple(bare))
    assert frame.healthy() == (2,)
    assert "leaderless" not in str([*all_points(frame)])


def test_rates_use_the_times_at_which_the_counters_were_read():
    def seen(at_s, counted_s, known=("wal",)):
        server = ServerSnapshot(known=known, counted_ns=int(counted_s * 1e9))
        wal = WalSnapshot(*(int(counted_s * rate) for rate in (10, 40, 1000)))
        return Seen(at_s, NodeSnapshot(1, 1, 1, int(at_s * 1e9), wal=wal, server=server))

    rates = rates_of([seen(5, 4.5), seen(6, 6)])
    assert (rates.fsyncs_per_s, rates.entries_per_fsync, rates.wal_bytes_per_s) == (10, 4, 1000)
    assert rates_of([seen(5, 4.5), seen(6, 6, ())]) is None


def test_the_dashboard_offers_to_heal_only_what_it_can_break():
    verbs = verbs_for(SERVER, ACTIONS_BY_NAME.values())
    assert {verb.group for verb in verbs if verb.word == "heal"} == {
        "node",
        "net",
        "client",
        "disk",
        "file",
    }


def test_the_ring_says_why_it_shows_no_messages():
    assert "a real server's messages are not shown" in screen(frame_with(0, ()), page="ring")


def test_a_long_problem_is_visibly_cut_after_a_word():
    frame = frame_with(0, ())
    part, server = frame.node(1), ServerSnapshot(ready=True, problem="absent " * 30)
    part = replace(part, snapshot=replace(part.snapshot, server=server))
    assert "absent …" in status_table(replace(frame, nodes=(part,)))
