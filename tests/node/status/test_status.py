"""What a node says of itself (`node.status.status`), and how little of it travels (`node.status.wire`)."""

from dataclasses import replace

import msgpack
import msgspec
import pytest

from cluster.emulator.supervisor.observe.status_view import StatusView
from node.raft.messages import Heartbeat, HeartbeatReply
from node.raft.types import GroupId, Index, NodeId, Role, Term
from node.status.metrics import NodeSnapshot, PeerSnapshot
from node.status.status import group_row, links, row_key
from node.status.wire import RowTable, encode_status
from node.wire.messages import NodeBeat
from tests.node.rig import GROUP, MS, Node

OWN = NodeSnapshot(1, 7, 4711, 10**9)
NOW = 5 * 10**9


def over_the_wire(document):
    return msgpack.unpackb(msgpack.packb(document))


def rows_of(node):
    return [group_row(group, node.clock.now) for group in node.multi.groups.values()]


def table_of(node):
    table = RowTable(row_key, group_row)
    table.check(node.multi.groups, node.clock.now)
    return table


def look_again(node, table, view):
    table.check(node.multi.groups, node.clock.now)
    document = over_the_wire(encode_status(OWN, table, view.token, NOW))
    return document, view.take(document)


# --- what it says ---------------------------------------------------------------------


def test_a_leader_and_its_followers_tell_timer_lead_and_runs_of_the_log(three):
    [leader], [follower] = rows_of(three.nodes[1]), rows_of(three.nodes[2])
    assert (leader.role, follower.role) == ("leader", "follower")
    assert leader.led_at_ns == three.nodes[1].multi.groups[GROUP].core.leadership.since > 0
    assert follower.led_at_ns == -1
    assert 0 <= leader.timer_ns <= 100 * MS
    assert 0 < follower.timer_ns <= 400 * MS
    assert leader.log == (1, leader.term)
    assert leader.votes == ()


def test_a_candidate_reports_its_votes(three):
    node = Node(2, voters=3)
    core = node.multi.groups[GROUP].core
    node.clock.now = core.next_deadline + 1
    node.turn()
    [row] = rows_of(node)
    assert core.role is Role.PRE_CANDIDATE
    assert row.votes == (2,)


# --- links ----------------------------------------------------------------------------


def test_a_round_trip_is_measured_from_the_question_to_its_answer(three):
    detector = three.nodes[1].multi.detector
    head = (GROUP, NodeId(1), NodeId(2), Term(1))
    back = (GROUP, NodeId(2), NodeId(1), Term(1))
    now = three.nodes[1].clock.now + 10_000 * MS
    detector.heard(NodeId(2), now)
    detector.round_trips.note_questions(
        [Heartbeat(*head, Index(0), 0)], now, detector.timeouts.high
    )
    detector.round_trips.note_answer(
        NodeBeat(GroupId(0), NodeId(2), NodeId(1), Term(0), True), now + MS
    )
    assert detector.round_trip(NodeId(2), now + MS) != MS, "a question is no answer"
    detector.round_trips.note_answer(HeartbeatReply(*back, 0, Index(0)), now + 3 * MS)
    assert detector.round_trip(NodeId(2), now + 3 * MS) == 3 * MS
    detector.round_trips.note_answer(HeartbeatReply(*back, 0, Index(0)), now + 9 * MS)
    assert detector.round_trip(NodeId(2), now + 9 * MS) == 3 * MS, "nothing was asked since"
    detector.round_trips.note_questions(
        [NodeBeat(GroupId(0), NodeId(1), NodeId(2), Term(0), True)],
        now + 10 * MS,
        detector.timeouts.high,
    )
    detector.round_trips.note_answer(
        NodeBeat(GroupId(0), NodeId(2), NodeId(1), Term(0), False), now + 12 * MS
    )
    assert detector.round_trip(NodeId(2), now + 12 * MS) == 2 * MS


def test_a_round_trip_that_is_not_measured_any_more_becomes_unknown(three):
    """A leader that was paused follows after it: it asks nobody, and must not tell old times."""
    detector = three.nodes[1].multi.detector
    now = three.nodes[1].clock.now + 10_000 * MS

    def measure(at):
        detector.heard(NodeId(2), at)
        detector.round_trips.note_questions(
            [Heartbeat(GROUP, NodeId(1), NodeId(2), Term(1), Index(0), 0)],
            at,
            detector.timeouts.high,
        )
        reply = HeartbeatReply(GROUP, NodeId(2), NodeId(1), Term(1), 0, Index(0))
        detector.round_trips.note_answer(reply, at + MS)

    def told(at):
        return {link.node: link.rtt_ns for link in links(detector, at)}[2]

    measure(now)
    assert told(now + 500 * MS) == MS
    assert told(now + 5_000 * MS) == -1
    measure(now + 6_000 * MS)
    assert told(now + 6_002 * MS) == MS, "measured again"


def test_a_peer_that_was_dead_does_not_answer_late(three):
    """What was asked while it was dead never reached it."""
    detector = three.nodes[1].multi.detector
    head = (GROUP, NodeId(1), NodeId(2), Term(1))
    now = three.nodes[1].clock.now + 10_000 * MS
    detector.heard(NodeId(2), now)
    detector.round_trips.note_questions(
        [Heartbeat(*head, Index(0), 0)], now, detector.timeouts.high
    )
    later = now + 60_000 * MS
    assert detector.heard(NodeId(2), later)
    detector.round_trips.note_answer(
        HeartbeatReply(GROUP, NodeId(2), NodeId(1), Term(1), 0, Index(0)), later
    )
    assert detector.round_trip(NodeId(2), later) is None


def test_links_tell_silence_and_what_is_unknown_is_minus_one():
    node = Node(1, voters=3)
    now = node.clock.now
    node.multi.detector.heard(NodeId(3), now)
    two, third = links(node.multi.detector, now + 5)
    assert (two.node, two.heard_ago_ns, two.rtt_ns) == (2, -1, -1)
    assert (third.node, third.heard_ago_ns, third.rtt_ns) == (3, 5, -1)


def test_a_cluster_measures_its_links_by_itself(three):
    for _ in range(20):
        for node in three.nodes.values():
            node.clock.now += 10 * MS
        three.settle()
    one = three.nodes[1]
    assert all(link.rtt_ns >= 0 for link in links(one.multi.detector, one.clock.now))


# --- how it travels -------------------------------------------------------------------


def test_an_answer_is_whole_at_first_and_then_only_what_changed():
    node = Node(1, voters=3, groups=64)
    table, view = table_of(node), StatusView()
    document, snapshot = look_again(node, table, view)
    assert snapshot is not None
    assert snapshot.groups == tuple(rows_of(node))
    assert len(document["rows"]) == 64
    assert view.at_ns == NOW
    for group in node.multi.groups.values():
        group.core.quiescent = group.core.config.group != 5
    look_again(node, table, view)
    node.clock.now += MS
    document, snapshot = look_again(node, table, view)
    assert [row[0] for row in document["rows"]] == [5]
    assert snapshot is not None
    assert snapshot.groups == tuple(rows_of(node))
    assert len(msgpack.packb(document)) < 1_500


def test_who_has_not_got_the_last_answer_gets_what_it_lacks(three):
    node = three.nodes[1]
    table, view = table_of(node), StatusView()
    look_again(node, table, view)
    node.clock.now += MS
    table.check(node.multi.groups, node.clock.now)
    encode_status(OWN, table, view.token, NOW)  # lost on the way
    table.check(node.multi.groups, node.clock.now)
    snapshot = view.take(over_the_wire(encode_status(OWN, table, view.token, NOW)))
    assert snapshot is not None
    assert snapshot.groups == tuple(rows_of(node))


def test_an_answer_for_another_view_or_another_life_is_refused(three):
    node = three.nodes[1]
    table, view = table_of(node), StatusView()
    for _ in range(3):
        look_again(node, table, view)
    behind = StatusView()
    assert behind.take(over_the_wire(encode_status(OWN, table, 2, NOW))) is None
    other_life = replace(OWN, incarnation=8)
    assert view.take(over_the_wire(encode_status(other_life, table, 2, NOW))) is None
    assert view.take(over_the_wire(encode_status(other_life, table, 0, NOW))) is not None
    assert view.take(over_the_wire(encode_status(other_life, table, 0, NOW))) is None, "a late one"


def test_rows_of_a_neighbouring_version_are_read_by_their_names(three):
    table = table_of(three.nodes[1])
    document = over_the_wire(encode_status(OWN, table, 0, NOW))
    document["names"] = [*document["names"], "of_tomorrow"]
    document["rows"] = [[*row, 7] for row in document["rows"]]
    snapshot = StatusView().take(document)
    assert snapshot is not None
    assert snapshot.groups == tuple(rows_of(three.nodes[1]))
    assert all(isinstance(peer, PeerSnapshot) for peer in snapshot.groups[0].peers)


@pytest.mark.parametrize(
    "edit",
    [
        lambda d: d.update(token=-1),
        lambda d: d.update(since="1"),
        lambda d: d.update(at_ns=-1),
        lambda d: d.update(rows={}),
        lambda d: d.update(rows=[7]),
        lambda d: d.update(names=[[]] * 5),
        lambda d: d["rows"][0].pop(),
        lambda d: d["rows"][0].__setitem__(0, "x"),
        lambda d: d["rows"][0].__setitem__(2, True),
        lambda d: d["rows"][0].__setitem__(-1, [[1]]),
        lambda d: d["rows"][0].__setitem__(-1, [["a", 1, 1, "probe"]]),
        lambda d: d["rows"][0].__setitem__(-2, "x"),
        lambda d: d["rows"][0].__setitem__(-3, [1.5]),
    ],
)
def test_a_malformed_answer_is_refused_and_changes_nothing(three, edit):
    table, view = table_of(three.nodes[2]), StatusView()
    look_again(three.nodes[2], table, view)
    before = view.token
    table.check(three.nodes[2].multi.groups, three.nodes[2].clock.now)
    document = over_the_wire(encode_status(OWN, table, 0, NOW))
    edit(document)
    with pytest.raises(msgspec.ValidationError):
        view.take(document)
    assert view.token == before


@pytest.mark.long(1, core=True)
def test_the_status_of_1024_quiescent_groups_is_looked_at_once_and_bounded_in_size():
    """It is asked ten times a second, within a turn that heartbeats wait for."""
    node = Node(1, voters=3, groups=1024)
    for group in node.multi.groups.values():
        group.core.quiescent = True
    looked = []

    def counted(group, now):
        looked.append(group)
        return group_row(group, now)

    table, view = RowTable(row_key, counted), StatusView()
    sizes = []
    for _ in range(5):
        table.check(node.multi.groups, node.clock.now)
        body = msgpack.packb(encode_status(OWN, table, view.token, NOW))
        sizes.append(len(body))
        view.take(msgpack.unpackb(body))
    assert len(looked) == 1024, "an unchanged quiescent group is not looked at"
    assert sizes[0] < 100_000
    assert max(sizes[1:]) < 1_500


def test_on_a_slow_network_a_reply_is_not_matched_to_the_next_heartbeat(three):
    detector = three.nodes[1].multi.detector
    detector.round_trips.expect_latency(25 * MS)
    now = three.nodes[1].clock.now + 10_000 * MS
    detector.heard(NodeId(2), now)
    for at in range(now, now + 300 * MS, 50 * MS):
        detector.round_trips.note_questions(
            [Heartbeat(GROUP, NodeId(1), NodeId(2), Term(1), Index(0), 0)],
            at,
            detector.timeouts.high,
        )
        if at > now:  # the reply to the heartbeat before
            reply = HeartbeatReply(GROUP, NodeId(2), NodeId(1), Term(1), 0, Index(0))
            detector.round_trips.note_answer(reply, at + MS)
            assert detector.round_trip(NodeId(2), at + MS) == 51 * MS
