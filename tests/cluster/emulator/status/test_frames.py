import json
from dataclasses import replace

import msgpack
import pytest

from cluster.common.exits import CommandError, Exit
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.frames import ClusterFrame, FrameError
from cluster.emulator.status.nodes import FRESH_MS
from cluster.emulator.status.obstacles import STALLED_NS, Obstacle
from cluster.emulator.status.symbols import standings
from cluster.emulator.status.tables import headline, lost_quorum, status_table
from node.config import GROUPS_MAX, NODES_MAX
from node.raft.progress import ProgressState
from node.status.metrics import LinkSnapshot, PeerSnapshot
from node.status.status import RUNS_MAX
from node.transport.admin import Reply, decode_reply, encode_reply


def with_wal(part, **changes):
    wal = replace(part.snapshot.wal, **changes)
    return replace(part, snapshot=replace(part.snapshot, wal=wal))


def with_group(part, **changes):
    group = replace(part.group(0), **changes)
    return replace(part, snapshot=replace(part.snapshot, groups=(group,)))


def test_a_frame_survives_msgpack_and_json(healthy_frame, make_frame, make_node):
    dead = make_frame(make_node(1, "crashed"), make_node(2, "frozen", age_ms=9_000))
    for frame in (healthy_frame, dead):
        assert ClusterFrame.decode(msgpack.unpackb(msgpack.packb(frame.encode()))) == frame
        assert ClusterFrame.decode(json.loads(json.dumps(frame.encode()))) == frame
    assert healthy_frame.encode()["schema"] == "raftdeck.frame/1"


@pytest.mark.long(3)
def test_the_largest_cluster_fits_into_one_answer(make_frame, make_node):
    """`raftdeck status` asks for all groups, and each of them reports up to 16 elections."""
    runs = tuple([1 << 40, 1 << 20] * RUNS_MAX)
    peers = tuple(PeerSnapshot(peer, 1 << 40, 1 << 40, "replicate") for peer in range(1, NODES_MAX))
    nodes = []
    for number in range(1, NODES_MAX + 1):
        node = make_node(number)
        one = replace(node.snapshot.groups[0], log=runs, last=1 << 40, commit=1 << 40)
        groups = tuple(
            replace(one, group=group, peers=peers if group % NODES_MAX == number - 1 else ())
            for group in range(GROUPS_MAX)
        )
        nodes.append(replace(node, snapshot=replace(node.snapshot, groups=groups)))
    frame = make_frame(*nodes)
    reply = encode_reply(Reply(1, True, frame.encode()))
    assert ClusterFrame.decode(decode_reply(reply).payload) == frame


@pytest.mark.parametrize(
    "edit",
    [
        lambda d: d.update(schema="raftdeck.frame/2"),
        lambda d: d.pop("schema"),
        lambda d: d.pop("nodes"),
        lambda d: d.update(nodes=7),
        lambda d: d["nodes"][0]["process"].update(state="dancing"),
        lambda d: d["nodes"][0].pop("process"),
        lambda d: d["nodes"][0]["snapshot"].update(pid="x"),
        lambda d: d["nodes"][0].update(rates={"fsyncs_per_s": 1}),
        lambda d: d.update(events=[{}]),
    ],
)
def test_a_malformed_frame_is_refused(healthy_frame, edit):
    document = msgpack.unpackb(msgpack.packb(healthy_frame.encode()))
    edit(document)
    with pytest.raises(FrameError):
        ClusterFrame.decode(document)


def test_a_frame_of_tomorrow_is_read_as_far_as_it_is_known(healthy_frame):
    document = healthy_frame.encode() | {"weather": "fine"}
    document["nodes"][0]["mood"] = 1
    assert ClusterFrame.decode(document) == healthy_frame


def test_the_leader_is_the_fresh_claim_of_the_highest_term(make_frame, make_node):
    """Raft §5.2: a cut-off leader of an older term does not know yet that it leads no more."""
    old = make_node(1, role="leader", leader=1, term=3)
    new = make_node(2, role="leader", leader=2, term=4)
    third = make_node(3, leader=2, term=4)
    frame = make_frame(old, new, third)
    assert frame.leader() == 2
    assert frame.healthy() == (2, 3)


@pytest.mark.parametrize(
    "change", [{"state": "frozen"}, {"age_ms": FRESH_MS + 1}, {"state": "killed"}]
)
def test_a_leader_that_does_not_answer_is_not_believed(make_frame, make_node, change):
    frame = make_frame(make_node(1, role="leader", **change), make_node(2), make_node(3))
    assert frame.leader() is None
    assert frame.healthy() == ()
    assert frame.caught_up() == ()


def test_caught_up_means_applied_as_far_as_the_leader_committed(make_frame, make_node):
    behind = make_node(3, applied=19)
    frame = make_frame(make_node(1, role="leader"), make_node(2), behind)
    assert frame.healthy() == (1, 2, 3)
    assert frame.caught_up() == (1, 2)


@pytest.mark.parametrize(
    ("commit", "log", "caught_up"),
    [(0, (1, 1, 20, 3), ()), (19, (1, 1, 19, 3), (1, 2)), (20, (21, 3), (1, 2))],
    ids=["just elected", "has committed in its term", "has released its whole log"],
)
def test_nobody_has_caught_up_before_the_leader_knows_the_commit_index(
    make_frame, make_node, commit, log, caught_up
):
    """After a restart of all nodes, the commit index is 0 until the new leader's no-op is committed."""
    state = {"commit": commit, "applied": commit, "log": log}
    frame = make_frame(make_node(1, role="leader", **state), make_node(2, **state))
    assert frame.healthy() == (1, 2)
    assert frame.caught_up() == caught_up


def test_conditions_hold_and_say_what_is_missing(healthy_frame, make_frame, make_node):
    for text in ("leader=1", "healthy=5", "healthy=all", "caughtup>=3,up=5", "down=0, frozen=0"):
        assert parse_conditions(text)(healthy_frame), text
    for text in ("leader=0", "healthy=4", "up>=6", "healthy=all,down=1"):
        assert not parse_conditions(text)(healthy_frame), text
    broken = make_frame(make_node(1, "killed"), make_node(2, leader=0), make_node(3, leader=0))
    wanted = parse_conditions("leader=1,healthy>=2,down=1")
    assert wanted.missing(broken) == "leader is 0, wanted =1; healthy is 0, wanted >=2"


@pytest.mark.parametrize("text", ["", "leader", "leader==1", "mood=1", "leader=-1", "up=x", "up<3"])
def test_a_condition_that_cannot_be_read_names_the_valid_ones(text):
    with pytest.raises(CommandError, match="leader, healthy, caughtup, up") as caught:
        parse_conditions(text)
    assert caught.value.exit_code is Exit.USAGE


def test_the_table_shows_what_is_known_and_a_dash_for_the_rest(make_frame, make_node):
    silent = make_node(3, age_ms=9_000)
    crashed = make_node(5, "crashed")
    crashed = replace(crashed, process=replace(crashed.process, exit_code=65))
    frame = make_frame(
        make_node(1, role="leader"),
        make_node(2, commit=16, applied=15),
        silent,
        make_node(4, "killed"),
        crashed,
    )
    lines = status_table(frame).splitlines()
    cells = [line.split() for line in lines]
    assert cells[0][:6] == ["NODE", "ROLE", "TERM", "COMMIT", "APPLIED", "BEHIND"]
    assert cells[1][:12] == [
        "n1",
        "▲",
        "LEADER",
        "3",
        "20",
        "20",
        "0",
        "100",
        "10.0",
        "2.0",
        "–",
        "–",
    ]
    assert cells[2][3:7] == ["3", "16", "15", "4"]
    assert cells[3][1:3] == ["○", "follower?"]
    assert "running, silent for 9 s" in lines[3]
    assert cells[4] == ["n4", *["–"] * 11, "✖", "KILLED"]
    assert lines[5].endswith("✖ CRASHED (exit 65)")
    assert headline(frame) == (
        "cluster deck: 2 of 5 nodes healthy, n1 leads in term 3; NO QUORUM: 3 nodes are needed"
    )


def test_an_election_among_living_nodes_is_no_lost_quorum(make_frame, make_node):
    """Nobody leads, or the others have not heard of the new leader yet: all can take part."""
    dead = make_node(1, "killed")
    others = [make_node(node, leader=0, term=4) for node in (3, 4, 5)]
    nobody = make_frame(dead, make_node(2, role="candidate", leader=0, term=4), *others)
    elected = make_frame(dead, make_node(2, role="leader", leader=2, term=4), *others)
    assert nobody.present() == elected.present() == (2, 3, 4, 5)
    assert headline(nobody) == "cluster deck: 4 of 5 nodes up, no leader"
    assert "QUORUM" not in headline(elected)


def test_a_node_that_is_cut_off_from_the_leader_takes_no_part(make_frame, make_node):
    leader = make_node(1, role="leader")
    links = (LinkSnapshot(2, 10_000_000, -1), LinkSnapshot(3, 4_000_000_000, -1))
    leader = replace(leader, snapshot=replace(leader.snapshot, links=links))
    frame = make_frame(leader, make_node(2), make_node(3, role="pre_candidate", leader=0))
    assert frame.present() == (1, 2)


def test_columns_stay_under_their_headers(healthy_frame):
    lines = status_table(healthy_frame).splitlines()
    assert {line.index("running") for line in lines[1:]} == {lines[0].index("PROCESS")}


def test_a_slimmed_frame_keeps_the_first_group_and_those_that_are_active(make_frame, make_node):
    def many(node, active):
        part = make_node(node)
        groups = tuple(
            replace(part.snapshot.groups[0], group=number, quiescent=number not in active)
            for number in range(20)
        )
        return replace(part, snapshot=replace(part.snapshot, groups=groups))

    dead = make_node(3, "killed")
    frame = make_frame(many(1, {7}), many(2, {9, 7}), dead, groups=20)
    slim = frame.slimmed(5)
    for node in (1, 2):
        assert [group.group for group in slim.node(node).snapshot.groups] == [0, 1, 2, 7, 9]
    assert slim.node(3) == dead
    assert slim.groups == 20
    assert frame.slimmed(20) is frame


def test_a_frame_is_encoded_as_its_dataclasses_are(healthy_frame):
    from dataclasses import asdict

    document = json.loads(json.dumps(healthy_frame.encode()))
    wanted = asdict(healthy_frame)
    for part in wanted["nodes"]:
        part["process"]["state"] = part["process"]["state"].value
    assert document == {"schema": "raftdeck.frame/1"} | json.loads(json.dumps(wanted))


def test_what_is_not_of_one_moment_is_marked_and_not_compared(make_frame, make_node):
    """A busy follower told of a moment 0.4 s before: how far it lags is not known."""
    late = make_node(3, commit=15, applied=15, age_ms=410)
    frame = make_frame(make_node(1, role="leader"), make_node(2, commit=15, applied=15), late)
    assert [frame.late_ms(part) for part in frame.nodes] == [0, 0, 405]
    lines = [line.split() for line in status_table(frame).splitlines()]
    assert [line[6] for line in lines[2:]] == ["5", "–"]
    assert " ".join(lines[3]).endswith("running, reported 0.4 s before the others")


def test_a_lost_quorum_names_the_missing_nodes_and_what_to_do(make_frame, make_node):
    up, killed, frozen = make_node(1), make_node(2, "killed"), make_node(3, "frozen")
    assert lost_quorum(make_frame(up, make_node(2), killed)) is None
    said = lost_quorum(make_frame(up, killed, frozen))
    assert said == (
        "the quorum is lost: 1 of 3 nodes running, 2 needed (n2 killed, n3 frozen);"
        " next: raftdeck node resume n3"
    )
    five = lost_quorum(
        make_frame(killed, frozen, make_node(4, "stopped"), make_node(5, "crashed"), up)
    )
    assert five is not None
    assert five.endswith("next: raftdeck node resume n3 && raftdeck node start n2")


def test_the_table_tells_of_a_full_disk_and_of_a_node_whose_log_is_gone(make_frame, make_node):
    peers = (
        PeerSnapshot(2, 20, 21, "replicate"),
        PeerSnapshot(3, 4, 5, ProgressState.COMPACTED.value),
    )
    leader = with_group(make_node(1, role="leader"), peers=peers)
    full, behind = with_wal(make_node(2), disk_full=True), make_node(3)
    rows = status_table(make_frame(leader, full, behind)).splitlines()
    assert rows[1].endswith("running")
    assert rows[2].endswith("running, disk full")
    assert rows[3].endswith("running, waits for a snapshot")
    words = [standing.word for standing in standings(make_frame(leader, full, behind), 0).values()]
    assert words == ["LEADER", "DISK FULL", "SNAPSHOT"]


def test_a_node_that_cannot_store_entries_is_not_healthy(make_frame, make_node):
    leader, full = make_node(1, role="leader"), with_wal(make_node(2), disk_full=True)
    stalled = with_wal(make_node(3), stalled_ns=STALLED_NS + 1)
    busy = with_wal(make_node(4), stalled_ns=STALLED_NS)
    frame = make_frame(leader, full, stalled, busy)
    assert frame.following() == (1, 2, 3, 4)
    assert frame.healthy() == (1, 4)
    assert frame.obstacle(2) is Obstacle.DISK_FULL
    assert frame.obstacle(3) is Obstacle.DISK_STALLED
    assert not parse_conditions("healthy=all")(frame)
    assert headline(frame).startswith("cluster deck: 2 of 4 nodes healthy")


@pytest.mark.parametrize(
    ("disk", "obstacle"),
    [
        ({}, Obstacle.FAR_BEHIND),
        ({"disk_full": True}, Obstacle.DISK_FULL),
        ({"stalled_ns": STALLED_NS + 1}, Obstacle.DISK_STALLED),
    ],
)
def test_a_failing_disk_is_named_and_not_the_lag_that_it_causes(
    make_frame, make_node, disk, obstacle
):
    peers = (PeerSnapshot(2, 20, 21, "replicate"),)
    leader = with_group(make_node(1, role="leader"), last=50_000, peers=peers)
    behind = with_wal(make_node(2), **disk)
    assert make_frame(leader, behind).obstacle(2) is obstacle


@pytest.mark.parametrize(
    ("is_full", "obstacle"), [(False, Obstacle.NEEDS_SNAPSHOT), (True, Obstacle.DISK_FULL)]
)
def test_a_full_disk_is_also_named_while_a_snapshot_is_loaded(
    make_frame, make_node, is_full, obstacle
):
    loading = with_wal(with_group(make_node(2), applied=5, start=10), disk_full=is_full)
    assert make_frame(make_node(1, role="leader"), loading).obstacle(2) is obstacle


def test_a_narrow_terminal_sees_fewer_columns_and_no_line_that_wraps(healthy_frame):
    whole = status_table(healthy_frame)
    narrow = status_table(healthy_frame, width=80).splitlines()
    assert max(map(len, whole.splitlines())) > 80 >= max(map(len, narrow))
    assert {"NODE", "ROLE", "TERM", "COMMIT", "BEHIND", "PROCESS"} <= set(narrow[0].split())
    assert status_table(healthy_frame, width=len(max(whole.splitlines(), key=len))) == whole


def test_joint_consensus_needs_a_majority_of_the_old_voters_too(make_frame, make_node):
    def joint(part):
        return with_group(part, voters=(1, 2, 3, 4, 5), outgoing=(1, 2, 3))

    dead = [make_node(node, "killed") for node in (1, 2)]
    frame = make_frame(*dead, *(joint(make_node(node)) for node in (3, 4, 5)))
    assert frame.voters() == (1, 2, 3, 4, 5)
    assert (frame.present(), frame.quorum()) == ((3,), 2)
    assert headline(frame) == (
        "cluster deck: 3 of 5 nodes up, no leader; NO QUORUM: 2 of n1 n2 n3 are needed;"
        " voters change: n1 n2 n3 → n1 n2 n3 n4 n5"
    )
    assert frame.deciding(among=(1, 2)) == (1, 2, 3, 4, 5), "these are enough of the old voters"


def test_a_wait_for_one_leader_of_two_groups_points_to_all(healthy_frame):
    frame = replace(healthy_frame, groups=2, nodes=())
    hint = " (it counts the leaders of all 2 groups; use leader=all)"
    assert parse_conditions("leader=1").missing(frame) == f"leader is 0, wanted =1{hint}"
    for text in ("leader=2", "leader>=1", "leader=all"):
        assert hint not in parse_conditions(text).missing(frame)
