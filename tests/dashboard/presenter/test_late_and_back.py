"""What the screens say about a late status, a returning node, prepared segments and stretched timeouts."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.catch_up import CatchUp, progress_text
from cluster.emulator.status.expected_catch_up import parse_return
from cluster.emulator.status.figures import amplification, figures_of, return_lines
from cluster.emulator.status.knobs import Knobs, LoadFigures
from cluster.emulator.status.narrator import narrate
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.reads import read_lines
from cluster.emulator.status.tables import headline, leaders
from cluster.emulator.supervisor.events import EventLog
from cluster.services.metrics.families import LEADERLESS, own_points
from dashboard.cli.main import main
from dashboard.course.statements import corrections
from dashboard.presenter.parts.logmap import log_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size, View
from node.status.catch_up import ReturnPhase
from tests.dashboard.scenes import START_MS, frame_of, node_of, picture_of

PHASES = (
    ReturnPhase("starting", 150_000_000),
    ReturnPhase("fetching snapshot", 250_000_000, 12_000_000),
    ReturnPhase("fetching entries", 1_000_000_000, 3_000_000, 3_100),
)
DONE = CatchUp(3, START_MS, PHASES, snapshots=1)
TOLD = "n3 caught up in 1.4 s: a snapshot of 12 MB and 3,100 entries"


def cluster(late=(), **changes):
    roles = {1: "leader", 2: "follower", 3: "follower"}
    parts = [
        node_of(
            n, 3, 0 if n in late else 5_000, role=role, age_ms=5_000 if n in late else 4, **changes
        )
        for n, role in roles.items()
    ]
    return frame_of(5_000, parts)


def with_third(frame, **changes):
    return replace(frame, nodes=(*frame.nodes[:2], replace(frame.node(3), **changes)))


def words(frame, size=(120, 36), **view):
    rows = compose(picture_of([frame]), View(**view), Size(*size), PageInputs())
    return " ".join(screen_text(rows).split())


@pytest.mark.parametrize(("late", "leader"), [((1,), 1), ((1, 2), 1), ((1, 2, 3), None)])
def test_a_late_leader_is_no_outage_and_its_rates_are_unknown(late, leader):
    frame = cluster(late)
    assert frame.leader() == leader
    assert figures_of(frame).writes_per_s is figures_of(frame).wal_bytes_per_s is None
    told = [words(frame, page=page) for page in ("main", "ring", "groups")]
    assert f"{len(late)} late" in told[0]
    assert "Writes/s –" in told[0]
    for text in (*told, headline(frame), *(line for _, line in narrate([frame]))):
        assert "NO LEADER" not in text.upper()
        assert "NO QUORUM" not in text.upper()


def with_group(frame, node, **changes):
    part = frame.node(node)
    own = replace(part.snapshot, groups=(replace(part.group(), **changes),))
    return replace(
        frame, nodes=tuple(replace(x, snapshot=own) if x is part else x for x in frame.nodes)
    )


def test_a_late_leaders_commit_index_is_neither_a_goal_nor_shown():
    frame = cluster((1,))
    assert frame.caught_up() == ()
    assert leaders(frame)[0]["commit"] == frame.node(2).figure("commit")


def test_a_late_leader_counts_as_a_leader_in_the_metrics():
    assert [x.value for x in own_points(cluster((1,))) if x.family is LEADERLESS] == [0]


def test_a_late_leaders_word_on_a_lagging_node_counts_only_if_that_node_confirms_it():
    frame = cluster((1,))
    peers = tuple(replace(x, next=1) for x in frame.node(1).group().peers)
    frame = with_group(with_group(frame, 1, peers=peers), 3, last=5)
    assert [frame.obstacle(2), frame.obstacle(3)] == [None, Obstacle.FAR_BEHIND]


def test_a_slide_is_not_corrected_from_late_statuses():
    stated = ["n1 leads", "n2 is a follower", "n3 is down"]
    assert corrections(stated, cluster((1, 2, 3))) == ["n3 runs"]


@pytest.mark.parametrize("verb", ["show", "show --all", "why"])
def test_the_leader_command_says_that_statuses_are_late(verb, monkeypatch, capsys):
    attached = SimpleNamespace(frame=lambda: cluster((1, 2, 3)), messages=list)
    monkeypatch.setattr("dashboard.cli.inject.leader.attach", lambda _: attached)
    assert main(["leader", *verb.split()])
    assert "is unknown, because the status of n1, n2, n3 is late" in capsys.readouterr().err


def test_the_clients_latency_stays_while_the_leader_is_late():
    frame = replace(
        cluster((1,)), knobs=Knobs(load=True), load=LoadFigures(writes_per_s=80, p50_ms=3, p99_ms=9)
    )
    assert (figures_of(frame).p50_ms, figures_of(frame).p99_ms) == (3, 9)


def test_status_has_no_sum_of_reads_while_a_node_that_answered_some_is_late():
    frame = cluster((1,))
    parts = tuple(replace(x, rates=replace(x.rates, reads_per_s=10)) for x in frame.nodes)
    assert read_lines(replace(frame, nodes=parts)) == []


def test_a_narrow_row_tells_the_three_phases_of_a_snapshot_apart():
    ways = (
        replace(DONE, phase=f"{x} snapshot", share=0.45) for x in ("reading", "fetching", "loading")
    )
    assert [progress_text(x, 13) for x in ways] == ["reading 45%", "snapshot 45%", "loading 45%"]


@pytest.mark.parametrize(
    ("age_s", "load", "is_outage"),
    [
        (5, LoadFigures(writers=8), False),
        (15, LoadFigures(), False),
        (15, LoadFigures(writers=8), True),
        (45, LoadFigures(), True),
        (45, LoadFigures(writers=8, writes_per_s=80), False),
    ],
)
def test_nodes_that_all_hang_become_an_outage_unless_the_load_gets_answers(age_s, load, is_outage):
    parts = tuple(replace(x, snapshot_age_ms=1000 * age_s) for x in cluster().nodes)
    frame = replace(cluster(), nodes=parts, load=load, knobs=Knobs(load=True))
    assert ("NO QUORUM" in headline(frame)) == is_outage


@pytest.mark.parametrize("phase", ["", "fetching entries"])
def test_the_first_screen_drops_the_warnings_of_a_return_when_it_has_ended(phase):
    (log := EventLog()).add("hindered", "n3 is not healthy", cause="system", node=3)
    events = (replace(log.since(0)[0], unix_ms=START_MS + 200),)
    frame = with_third(cluster(), way_back=replace(DONE, phase=phase)).with_events(events)
    assert ("n3 is not healthy" in words(frame)) == bool(phase)


def test_a_narrow_map_of_the_logs_names_both_ends_of_its_axis():
    text = screen_text(log_rows(picture_of([cluster(start=5)]), View(), Size(40, 6)))
    assert re.search(r"index [\d,]+ … [\d,]+", text)


def test_a_late_follower_is_not_said_to_be_behind():
    assert "LATE 5s 149,958 – " in words(cluster((3,)))


def test_nodes_that_a_candidate_does_not_hear_are_silent_and_not_late():
    candidate = node_of(3, 3, 5_000, role="pre_candidate", leader=0, silent={1, 2})
    text = words(with_third(cluster((1, 2)), snapshot=candidate.snapshot))
    assert all(word in text for word in ("2 silent", "SILENT 5s", "NO LEADER", "NO QUORUM"))


@pytest.mark.parametrize("size", [(80, 24), (120, 36)])
def test_a_returning_node_has_its_phase_progress_and_rate_in_its_row(size):
    frame = with_third(cluster(), way_back=replace(DONE, phase="fetching snapshot", share=0.45))
    assert (
        "fetching snapshot 45% 48 MB/s"
        in words(frame, size).partition("n3 ○ follower catching up")[2]
    )


def test_a_returning_node_that_the_leader_has_not_reported_yet_is_not_cut_off():
    frame = cluster()
    leader = node_of(1, 3, 5_000, role="leader", leader=1, silent={3})
    young = replace(frame.node(3).snapshot, uptime_ns=300_000_000)
    frame = with_third(replace(frame, nodes=(leader, *frame.nodes[1:])), snapshot=young)
    assert "cut off" in words(frame)
    assert "cut off" not in words(
        with_third(frame, way_back=replace(DONE, phase="fetching snapshot"))
    )


def test_a_node_that_fetches_a_snapshot_is_not_called_stuck():
    frame = with_third(cluster(), way_back=replace(DONE, phase="fetching snapshot"), stuck=(0,))
    assert "1 CATCHING UP" in words(frame)


def test_status_and_the_node_page_have_the_figures_of_a_finished_return():
    frame = with_third(cluster(start=1_200), way_back=DONE)
    assert return_lines(frame)[0] == TOLD
    assert "250 ms fetching snapshot at 48 MB/s" in return_lines(frame)[1]
    assert "250 ms at 48 MB/s" in words(frame, (200, 50), page="node", selected=3)
    assert "fetching" not in words(frame)
    assert words(with_third(frame, snapshot_age_ms=5_000)).count("first index 1,201") == 3


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", ""),
        ("by snapshot with 3100 entries within 1500ms", ""),
        ("by entries", TOLD),
        ("with 3101 entries", TOLD),
        ("within 1s", TOLD),
    ],
)
def test_an_expected_return_is_held_against_the_figures(text, problem):
    frame, wanted = with_third(cluster(), way_back=DONE), parse_return(f"caught up n3 {text}")
    assert wanted.problem(frame, 3, 0) == problem
    assert wanted.problem(frame, 3, 10**9), "that return was an earlier one"
    assert wanted.problem(frame, 2, 0) == "n2 has not returned"


@pytest.mark.parametrize("text", ["", " n3 by magic", " n3 within soon"])
def test_a_malformed_expectation_of_a_return_is_refused(text):
    with pytest.raises(UsageError):
        parse_return(f"caught up{text}")


def test_prepared_segments_do_not_count_for_the_amplification():
    usual = cluster()
    rates = replace(usual.node(3).rates, file_bytes_per_s=19.2e6, prepared_bytes_per_s=4.2e6)
    frame = with_third(usual, rates=rates)
    assert amplification([figures_of(frame)]) == amplification([figures_of(usual)]) == 5


@pytest.mark.parametrize("set_ms", [10, 150])
def test_the_node_page_has_the_range_of_timeouts_and_says_if_it_is_stretched(set_ms):
    timers = {"election_timeout_max_ns": 300_000_000, "election_timeout_set_ns": set_ms * 10**6}
    own = replace(cluster().node(3).snapshot, pre_vote=False, **timers)
    text = words(with_third(cluster(), snapshot=own), (200, 50), page="node", selected=3)
    assert "timeout 150 ms to 300 ms" in text
    assert ("stretched from 10 ms" in text) == ("stretched" in text) == (set_ms == 10)
    assert "PreVotes" not in text


@pytest.mark.parametrize(
    ("known", "expected"), [(1, "waiting for a commit"), (0, "no contact with n1")]
)
def test_after_an_election_a_returning_node_says_what_it_still_waits_for(known, expected):
    snapshot = cluster().node(3).snapshot
    snapshot = replace(snapshot, groups=(replace(snapshot.groups[0], leader=known),))
    way = replace(DONE, phase="waiting for a leader")
    frame = with_third(cluster(), way_back=way, snapshot=snapshot)
    assert expected in words(frame, (80, 24))
    assert return_lines(frame)[0].endswith(expected)


def test_status_tells_a_finished_wait_for_a_leader_as_past():
    way = replace(DONE, phases=(ReturnPhase("waiting for a leader", 10**9),))
    assert (
        return_lines(with_third(cluster(), way_back=way))[1]
        == "  it spent 1.0 s waiting for a leader"
    )


@pytest.mark.parametrize("width", range(34, 44))
def test_a_long_first_index_does_not_cut_the_map_of_the_logs(width):
    rows = log_rows(picture_of([cluster(start=15_447)]), View(), Size(width, 5))
    assert "…" not in screen_text(rows[1:-1])


@pytest.mark.parametrize("size", [Size(24, 5), Size(40, 5), Size(40, 7), Size(80, 12)])
def test_a_map_with_many_entries_in_a_cell_always_has_its_scale(size):
    frame = cluster()
    behind = frame.node(3)
    groups = (replace(behind.group(0), commit=100_000, last=100_000),)
    frame = with_third(frame, snapshot=replace(behind.snapshot, groups=groups))
    assert "per cell" in screen_text(log_rows(picture_of([frame]), View(), size)[:1])
