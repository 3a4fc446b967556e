"""Who counts as healthy over time, and what `status --wait` makes of it."""

from dataclasses import replace

import pytest

from cluster.emulator.faults.fault import ActiveFault
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.dlog import troubles, without_sequencer
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.progress import ProgressWatch
from cluster.emulator.status.symbols import standings
from cluster.emulator.status.tables import headline, status_table
from cluster.services.metrics.families import OBSTACLE, STOPPED, own_points
from dashboard.presenter.chrome.header import quorum_spans
from node.dlog.status import DlogSnapshot, PartitionSnapshot
from node.status.metrics import LinkSnapshot, PeerSnapshot, WalSnapshot
from tests.support.frames import frame_of, node_frame
from tests.support.steps import fault_parts

ALL_WELL = parse_conditions("healthy=all,caughtup=all")
S = 10**9


def reporting(part, **values):
    return replace(part, snapshot=replace(part.snapshot, **values))


def cluster(last=21, matches=(21, 20), leader=1, **group):
    """Three nodes. `matches` are those of the two followers."""
    others = [node for node in (1, 2, 3) if node != leader]
    peers = tuple(
        PeerSnapshot(n, m, last + 1, "replicate") for n, m in zip(others, matches, strict=True)
    )
    parts = [node_frame(leader, role="leader", leader=leader, last=last, peers=peers, **group)]
    parts += [node_frame(node, leader=leader, **group) for node in others]
    return frame_of(*sorted(parts, key=lambda part: part.node))


def changed(frame, part):
    return replace(frame, nodes=tuple(part if x.node == part.node else x for x in frame.nodes))


def watched(*frames):
    """The frames as the observer gives them, if they are 600 ms apart."""
    watch = ProgressWatch()
    return [watch.marked(frame, 600 * number) for number, frame in enumerate(frames)]


def healthy(*frames):
    return [len(frame.healthy()) for frame in watched(*frames)]


def test_a_follower_that_lacks_one_entry_for_a_second_is_not_healthy_until_it_has_it():
    assert healthy(*[cluster()] * 3, cluster(matches=(21, 21))) == [3, 3, 2, 3]


def test_a_late_status_does_not_make_a_stuck_follower_healthy():
    frame = cluster()
    late = changed(frame, replace(frame.node(3), snapshot_age_ms=5_000))
    assert healthy(*[frame] * 3, late, late, frame, frame) == [3, 3, 2, 2, 2, 2, 2]
    assert healthy(frame, late, late, frame, frame, frame) == [3, 2, 2, 3, 3, 2]


def test_every_view_says_why():
    frame = ClusterFrame.decode(watched(*[cluster()] * 3)[-1].encode())
    why = "replication makes no progress"
    assert not ALL_WELL(frame)
    assert f"n3: {why}" in ALL_WELL.missing(frame)
    assert status_table(frame).splitlines()[3].endswith(why)
    assert standings(frame, 0)[3].word == "STUCK"
    assert quorum_spans(frame, 0) == [("1 STUCK", "headwarn")]
    assert [x.labels["reason"] for x in own_points(frame) if x.family is OBSTACLE] == [why]


def test_a_node_that_gets_a_snapshot_is_not_said_to_make_no_progress():
    frame = watched(*[cluster()] * 3)[-1]
    fetching = reporting(frame.node(3), fetch_bytes=812, fetch_size=812)
    row = status_table(changed(frame, fetching)).splitlines()[3]
    assert row.endswith("running, waits for a snapshot (100% of 812 bytes received)")
    failing = reporting(fetching, snapshot_problem="the transfer fails")
    assert changed(frame, failing).obstacle(3) is Obstacle.NO_PROGRESS


def test_the_headline_of_a_single_node_is_in_the_singular():
    alone = frame_of(replace(node_frame(1), snapshot=None, snapshot_age_ms=None))
    assert headline(alone).endswith("0 of 1 node up, no leader; NO QUORUM: 1 node is needed")


def test_followers_that_always_lag_and_move_stay_healthy_also_through_an_election():
    loaded = [cluster(100 * n + 50, (100 * n, 100 * n)) for n in range(1, 5)]
    elected = cluster(600, (0, 0), leader=2, term=4, commit=500)
    assert healthy(*loaded, elected, elected) == [3] * 6


def test_elections_do_not_hide_that_no_entry_arrives():
    frames = [cluster(21, (0, 0), leader=1 + n % 2, term=4 + n) for n in range(5)]
    assert healthy(*frames) == [3, 3, 1, 0, 0]


def test_the_time_in_which_an_append_crosses_does_not_count():
    idle = cluster()

    def crossing(node, group):
        links = (LinkSnapshot(node, 1000, crossing=(group,)),)
        return changed(idle, reporting(idle.node(1), links=links))

    moving = crossing(3, 0)
    assert healthy(*[moving] * 5, idle, moving, idle, moving) == [3] * 7 + [2, 2]
    assert healthy(*[crossing(3, 1)] * 3) == healthy(*[crossing(2, 0)] * 3) == [3, 3, 2]


def under(command, frame):
    action, selector, options = fault_parts(command)
    fault = ActiveFault(1, action, (int(selector[1:]),), options, 7, 0, 0).status((1, 2, 3), 1)
    return replace(frame, faults=(fault,))


@pytest.mark.parametrize("last", [20, 21])
@pytest.mark.parametrize(
    ("command", "count"),
    [
        ("cut n1 --messages Vote,Append", 1),
        ("cut n3 --messages Append", 2),
        ("mute n3 --messages AppendReply", 2),
        ("loss n3 --messages Append --odds 100", 2),
        ("jam n3 --messages Append", 2),
        ("loss n3 --messages Append --odds 99", 3),
        ("mute n3 --messages Append", 3),
        ("cut n1 --messages Vote", 3),
        ("delay n1 --messages Append", 3),
    ],
)
def test_a_follower_whose_appends_a_fault_cuts_is_stuck_at_once_even_if_idle(command, count, last):
    frames = under(f"net {command}", cluster(last, (last, 20))), cluster(last, (last, last))
    assert healthy(*frames) == [count, 3]


def with_partition(**fields):
    """n2 is the sequencer of a partition that needs two of three copies."""
    frame = cluster(20, (20, 20))
    row = PartitionSnapshot(9, "orders", 2, "active", 1, 2, nodes=(1, 2, 3), quorums=(3, 2, 1))
    return changed(frame, reporting(frame.node(2), dlog=DlogSnapshot((replace(row, **fields),))))


@pytest.mark.parametrize(
    ("command", "cut"),
    [
        ("cut n2 --messages Parcel", [1, 3]),
        ("mute n3 --messages Parcel", [3]),
        ("deaf n3 --messages Parcel", [3]),
        ("corrupt n3 --messages Parcel --odds 100", [3]),
        ("cut n1 --peer n3 --messages Parcel", []),
        ("delay n2 --messages Parcel", []),
    ],
)
def test_a_node_that_a_fault_cuts_off_from_records_is_not_healthy(command, cut):
    frame = under(f"net {command}", with_partition())
    assert [node for node in (1, 2, 3) if node not in frame.healthy()] == cut
    assert ALL_WELL(frame) == (not cut)
    for node in cut:
        assert f"n{node}: a fault blocks its records of distributed logs" in ALL_WELL.missing(frame)
        assert standings(frame, 0)[node].word == "NO RECORDS"
    assert ALL_WELL(under(f"net {command}", cluster(20, (20, 20)))), "without a log"


@pytest.mark.parametrize(("node", "stops"), [("n2", True), ("n3", False)])
def test_a_partition_is_stopped_if_a_cut_of_records_leaves_no_write_quorum(node, stops):
    frame = under(f"net cut {node} --messages Parcel", with_partition())
    line = "log orders, partition 2: a fault cuts the records from n2 to n1, n3"
    assert troubles(frame) == [line] * stops
    assert [x.value for x in own_points(frame) if x.family is STOPPED] == [stops]


def test_the_headline_names_stopped_partitions():
    assert "STOPPED" not in headline(with_partition())
    assert "STOPPED: 1 partition of distributed logs" in headline(
        with_partition(problem="no write quorum")
    )


def with_group_1(third, leading=None):
    """Group 0 is idle. Node 2 leads group 1 up to index 30, and `third` changes the state of node 3 in it."""
    frame, level = (
        cluster(20, (20, 20)),
        dict.fromkeys(("last", "commit", "applied", "durable"), 30),
    )
    peers = (
        PeerSnapshot(1, 30, 31, "replicate"),
        PeerSnapshot(3, third.get("last", 30), 31, "replicate"),
    )
    changes = {1: {}, 2: {"role": "leader", "peers": peers} | (leading or {}), 3: third}
    for node, own in changes.items():
        first = frame.node(node).group(0)
        second = replace(
            first, **{"group": 1, "role": "follower", "leader": 2, "peers": ()} | level | own
        )
        frame = changed(frame, reporting(frame.node(node), groups=(first, second)))
    return replace(frame, groups=2)


@pytest.mark.parametrize(("applied", "is_met"), [(30, True), (29, False)])
def test_a_node_has_caught_up_only_if_it_has_applied_every_group(applied, is_met):
    assert ALL_WELL(with_group_1({"applied": applied})) == is_met


@pytest.mark.parametrize("is_idle", [False, True])
def test_a_node_that_has_lost_the_leader_of_another_group_and_falls_behind_is_not_healthy(is_idle):
    behind = dict.fromkeys(("last", "commit", "applied", "durable"), 10)
    frame = with_group_1({"role": "pre_candidate", "leader": 0} | behind, {"quiescent": is_idle})
    assert healthy(*[frame] * 3, with_group_1({})) == [3, 3, 2, 3]
    assert watched(*[frame] * 3)[-1].healthy() == (1, 2)


def test_the_headline_counts_other_groups_without_a_leader():
    assert "no leader" not in headline(with_group_1({}))
    assert "no leader in 1 of 2 groups" in headline(with_group_1({}, {"role": "follower"}))


def test_a_commit_of_entries_that_a_node_already_had_is_no_progress():
    first = cluster(21, (20, 20), commit=19)
    later = cluster(22, (0, 0), term=9, commit=20)
    assert healthy(first, later, later) == [3, 3, 1]


@pytest.mark.parametrize("event", ["term", "lead", "restart", "timers", "write", "no quorum"])
def test_only_a_confirmed_entry_makes_a_stuck_node_healthy(event):
    frame = cluster()
    part = frame.node(3)
    after = {
        "term": cluster(22, (22, 0), term=9, commit=21),
        "lead": cluster(22, (0, 0), leader=3, term=9),
        "restart": changed(frame, replace(part, process=replace(part.process, starts=9))),
        "timers": changed(frame, reporting(frame.node(1), election_timeout_ns=2 * S)),
        "write": changed(frame, reporting(node_frame(3, last=21), wal=WalSnapshot(stalled_ns=1))),
        "no quorum": frame_of(*(replace(x, snapshot_age_ms=5_000) for x in frame.nodes[:2]), part),
    }[event]
    frames = watched(
        *[frame] * 3, after, cluster(23, (23, 0), term=10), cluster(23, (23, 22), term=10)
    )
    assert [3 in x.healthy() for x in frames] == [True, True, False, False, False, True]


def test_a_busy_machine_does_not_make_a_follower_stuck():
    frame = cluster()
    slow_timers = changed(frame, reporting(frame.node(1), election_timeout_ns=S))
    assert healthy(*[slow_timers] * 5) == [3, 3, 3, 3, 2]
    asleep = [changed(frame, replace(frame.node(3), snapshot_age_ms=600 * n)) for n in range(4)]
    assert healthy(*asleep) == [3] * 4
    writing = reporting(node_frame(3, last=21), wal=WalSnapshot(stalled_ns=S // 2))
    assert healthy(*[changed(frame, writing)] * 4) == [3] * 4


@pytest.mark.parametrize(("uptime_ns", "counts"), [(60 * S, [3, 3, 2]), (S, [2, 2, 2])])
def test_a_follower_whose_frames_are_dropped_is_not_healthy_though_it_lacks_nothing(
    uptime_ns, counts
):
    frame = cluster(20, (20, 20))
    links = LinkSnapshot(2, 1000, -1), LinkSnapshot(3, 2 * S, -1)
    frame = changed(frame, reporting(frame.node(1), links=links))
    frame = changed(frame, reporting(frame.node(3), uptime_ns=uptime_ns))
    assert healthy(*[frame] * 3) == counts
    last = watched(*[frame] * 3)[-1]
    assert (last.obstacle(3), last.present()) == (Obstacle.UNHEARD, (1, 2))


@pytest.mark.parametrize(
    ("phase", "problem", "why"),
    [
        ("active", "", ""),
        ("active", "offset 7 has no write quorum", "offset 7 has no write quorum"),
        ("electing", "", "it has no sequencer"),
    ],
)
def test_a_cluster_with_a_stopped_log_is_not_all_healthy(phase, problem, why):
    frame = cluster(20, (20, 20))
    report = DlogSnapshot((PartitionSnapshot(9, "orders", 2, phase, 1, problem=problem),))
    frame = changed(frame, reporting(frame.node(2), dlog=report))
    for text in ("healthy=all", "caughtup=all", "healthy=3"):
        conditions = parse_conditions(text)
        assert conditions(frame) is not bool(why)
        assert conditions.missing(frame) == (why and f"log orders, partition 2 is stopped: {why}")
    assert parse_conditions("up=all,healthy>=2")(frame)
    assert without_sequencer(frame) == (
        [f"log orders, partition 2: {why}"] if phase == "electing" else []
    )
    assert [x.value for x in own_points(frame) if x.family is STOPPED] == [bool(why)]


def test_a_cluster_that_misses_records_of_a_log_is_not_all_healthy():
    frame = cluster(20, (20, 20))
    frame = changed(frame, reporting(frame.node(2), dlog=DlogSnapshot(missing=10)))
    assert not ALL_WELL(frame)
    assert "10 records of logs have no copy" in ALL_WELL.missing(frame)
    assert parse_conditions("up=all,healthy>=2")(frame)


@pytest.mark.parametrize(("silent", "is_lost"), [((1, 8), False), ((3,), False), ((8, 9), True)])
def test_records_that_no_member_can_have_are_only_a_warning(silent, is_lost):
    report = DlogSnapshot(missing=10, members=(1, 2), leaving=(3, 8), needed=silent)
    frame = cluster(20, (20, 20))
    frame = changed(frame, reporting(frame.node(2), dlog=report))
    (line,) = troubles(frame)
    assert line.startswith("10 records")
    assert ALL_WELL(frame) == ("dlog consume LOG" in line) == ("dlog trim" in line) == is_lost


def test_a_follower_behind_a_long_delay_is_stuck_only_after_its_round_trip():
    assert healthy(*[under("net delay n3 --by 1s", cluster())] * 6) == [3] * 5 + [2]
