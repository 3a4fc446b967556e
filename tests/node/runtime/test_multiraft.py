"""The turn of a node: its order of duties, its bounds, its patience. See `node.runtime.multiraft`."""

import errno

import pytest

import node.storage.budget
from node.limits import FORGET_SPREAD_NS, LATE_MESSAGES_MAX, LATE_TURN_NS
from node.raft.messages import Append, AppendReply, Heartbeat, PreVote, Vote
from node.raft.types import FOREVER, GroupId, Index, NodeId, Role, Term
from node.wire.client import DlogRequest, Status, decode_reply
from tests.node.rig import GROUP, MS, SESSION, Cluster, Node, batch_of, over_the_wire, write_of
from tests.wal.support import Refusal
from wal import PoisonedLogError
from wal.filesystem import Space


@pytest.fixture
def follower() -> Node:
    """Node 2 of three; the test speaks for the others."""
    return Node(2, voters=3)


def append_to(
    to: int,
    *batches,
    term: int = 1,
    prev: tuple[int, int] = (0, 0),
    commit: int = 0,
    group: int = 0,
) -> Append:
    index, prev_term = prev
    return Append(
        GroupId(group), NodeId(1), NodeId(to), Term(term), Index(index), Term(prev_term),
        Index(commit), batches,
    )  # fmt: skip


def beat_to(to: int, term: int = 1, commit: int = 0) -> Heartbeat:
    return Heartbeat(GROUP, NodeId(1), NodeId(to), Term(term), Index(commit), 0)


def acks(messages) -> list[int]:
    return [m.index for m in messages if isinstance(m, AppendReply) and m.ok]


# --- storage and messages -------------------------------------------------------------


def test_an_append_leaves_before_the_leaders_own_disk_has_written(three):
    leader = three[1]
    leader.runtime.write([write_of(SESSION)])
    sent = leader.turn()
    assert {m.to for m in sent if isinstance(m, Append)} == {2, 3}
    assert leader.store.queued_bytes > 0


def put_under_way(cluster: Cluster) -> list[AppendReply]:
    """The leader has a write that is not durable. Return the followers' replies to it."""
    cluster[1].runtime.write([write_of(SESSION)])
    replies = []
    for append in cluster[1].turn():
        peer = cluster[append.to]
        peer.turn(*over_the_wire(append))
        assert peer.multi.syncs.is_awaited, "its reply waits for the write"
        peer.sync()
        replies += peer.turn()
    return replies


def test_a_put_takes_no_turn_for_the_leaders_own_write_if_that_ends_first(three):
    leader = three[1]
    first, _ = put_under_way(three)
    assert not leader.multi.syncs.is_awaited
    leader.sync()
    leader.turn(first)
    assert leader.runtime.applied == leader.core.log.last_index


def test_a_leader_awaits_its_disk_once_a_follower_has_answered(three):
    leader = three[1]
    first, second = put_under_way(three)
    leader.turn(first)
    assert leader.multi.syncs.is_awaited, "the write completes a quorum"
    leader.turn(second)
    assert leader.core.commit > leader.core.durable_index
    assert leader.multi.syncs.is_awaited, "an engine on disk and a relayed answer wait for it"


def test_a_leader_awaits_its_disk_while_somebody_watches_its_messages(three):
    three[1].multi._ports.trace.watch_always(always=True)
    put_under_way(three)
    assert three[1].multi.syncs.is_awaited


def test_the_only_voter_awaits_its_disk():
    alone = Node(1, voters=1)
    alone.lead_alone()
    alone.runtime.write([write_of(SESSION)])
    alone.turn()
    assert alone.multi.syncs.is_awaited


def test_an_ack_waits_for_the_fsync_of_what_it_acknowledges(follower):
    sent = follower.turn(append_to(2, batch_of(1, 1, b"x")))
    assert acks(sent) == []
    assert follower.turn() == []
    follower.sync()
    assert acks(follower.turn()) == [1]


def test_an_ack_that_stores_nothing_waits_for_what_is_in_flight(follower):
    """A repeated Append is acknowledged behind the fsync of its first copy, not before."""
    batch = batch_of(1, 1, b"x")
    follower.turn(append_to(2, batch))
    assert acks(follower.turn(append_to(2, batch))) == []
    follower.sync()
    assert set(acks(follower.turn())) == {1}


def test_a_vote_leaves_behind_its_fsync(follower):
    vote = Vote(GROUP, NodeId(1), NodeId(2), Term(4), Index(0), Term(0))
    assert follower.turn(vote) == []
    follower.sync()
    [reply] = follower.turn()
    assert (reply.granted, reply.term) == (True, 4)


def test_all_groups_of_a_turn_are_one_request_to_the_log():
    node = Node(2, voters=3, groups=8)
    appends = [append_to(2, batch_of(1, 1, b"x", group=g), group=g) for g in range(8)]
    syncs = node.disk.syncs
    node.turn(*appends)
    node.sync()
    assert sorted(m.group for m in node.turn() if isinstance(m, AppendReply)) == list(range(8))
    assert node.disk.syncs == syncs + 1, "one for all of them, and the log's first record"


def test_a_put_reaches_every_log_byte_for_byte(three):
    leader = three[1]
    leader.runtime.write([write_of(SESSION, b"", b"any bytes")])
    three.settle()
    three.nodes[1].clock.now += 60 * MS
    three.settle()
    last = leader.core.log.batches[-1]
    copies = {
        (batch.header, bytes(batch.body))
        for node in three.nodes.values()
        for batch in [node.store.read(GROUP, last.base_index)]
    }
    assert len(copies) == 1
    assert {node.core.commit for node in three.nodes.values()} == {last.last_index}


def test_a_poisoned_log_ends_the_turn_before_anything_is_promised(follower):
    follower.turn(append_to(2, batch_of(1, 1, b"x")))

    follower.disk.before = Refusal("datasync", errno.EIO)
    follower.sync()
    assert acks(follower.turn()) == []
    assert isinstance(follower.store.failure, PoisonedLogError)
    with pytest.raises(PoisonedLogError):
        follower.turn(append_to(2, batch_of(1, 2, b"y"), prev=(1, 1)))
    assert acks(follower.wire.sent) == []


# --- what must not reach a log --------------------------------------------------------


def test_a_message_for_a_group_that_is_not_here_is_dropped_and_counted(follower):
    follower.turn(append_to(2, batch_of(1, 1, b"x", group=5), group=5))
    assert follower.multi.dropped == 1
    assert follower.core.log.last_index == 0


@pytest.mark.parametrize(
    "batches",
    [
        pytest.param([batch_of(1, 2, b"x")], id="a gap behind prev"),
        pytest.param([batch_of(1, 1, b"x"), batch_of(1, 3, b"y")], id="a gap between batches"),
        pytest.param([batch_of(1, 1, b"x", b"y"), batch_of(1, 2, b"z")], id="an overlap"),
        pytest.param([batch_of(1, 1, b"x"), batch_of(1, 1, b"x")], id="the same one twice"),
        pytest.param([batch_of(2, 1, b"x"), batch_of(1, 2, b"y")], id="a term that falls"),
        pytest.param([batch_of(9, 1, b"x")], id="a term above the leader's"),
        pytest.param([batch_of(1, 1, b"x"), batch_of(9, 2, b"y")], id="one above, behind"),
    ],
)
def test_batches_that_are_no_piece_of_a_log_change_nothing(follower, batches):
    follower.turn(append_to(2, *batches, term=3, commit=9))
    follower.run_until_idle()
    assert (follower.core.log.last_index, follower.core.commit) == (0, 0)
    assert acks(follower.wire.sent) == []
    follower.turn(append_to(2, batch_of(3, 1, b"good"), term=3))
    follower.run_until_idle()
    assert acks(follower.wire.sent) == [1], "and the node goes on"


def test_a_log_with_too_much_queued_takes_no_batches_but_hears_its_leader(follower, monkeypatch):
    """The log itself would refuse at twice as much, and the node would end."""
    monkeypatch.setattr(node.storage.budget, "QUEUED_BYTES_MAX", 100_000)
    body = b"x" * 60_000
    follower.turn(append_to(2, batch_of(1, 1, body)))
    deadline = follower.multi.next_deadline
    follower.clock.now += 1 * MS
    follower.turn(append_to(2, batch_of(1, 2, body), prev=(1, 1)), beat_to(2))
    assert follower.core.log.last_index == 1
    assert follower.multi.dropped == 1
    assert follower.multi.next_deadline != deadline, "the heartbeat counts"
    follower.sync()
    follower.turn()
    follower.turn(append_to(2, batch_of(1, 2, body), prev=(1, 1)))
    assert follower.core.log.last_index == 2


@pytest.mark.long(1, core=True)
def test_what_waits_for_a_stalled_disk_is_bounded_and_the_newest_is_kept(follower, monkeypatch):
    """A disk can stall for hours, and every heartbeat adds an answer."""
    batch = batch_of(1, 1, b"x")
    follower.turn(append_to(2, batch))
    for _ in range(LATE_MESSAGES_MAX + 50):
        follower.turn(append_to(2, prev=(1, 1)))
    waiting = sum(len(stored.messages) for stored in follower.multi.syncs.queue)
    assert waiting == LATE_MESSAGES_MAX
    assert follower.multi.dropped == 51
    follower.sync()
    assert len(acks(follower.turn())) == LATE_MESSAGES_MAX


# --- applying -------------------------------------------------------------------------


def loaded(groups: int, batches: int) -> Node:
    """A node whose groups all have so many committed batches to apply, and have applied none."""
    node = Node(2, voters=3, groups=groups)
    for group in node.multi.groups.values():
        group.held, group.apply_next = group.apply_next, lambda _now: False  # type: ignore[attr-defined, method-assign]  # until all is committed
    for g in range(groups):
        pieces = [batch_of(1, base, b"x", group=g) for base in range(1, batches + 1)]
        node.turn(append_to(2, *pieces, group=g, commit=batches))
    node.sync()
    node.turn()
    for group in node.multi.groups.values():
        group.apply_next = group.held  # type: ignore[attr-defined, method-assign]  # as it was
        assert (group.applied, group.core.commit) == (0, batches)
    return node


def applied(node: Node) -> list[int]:
    return [group.applied for group in node.multi.groups.values()]


def test_a_slice_ends_when_its_time_is_over_however_many_groups_wait():
    """One batch for each of 1,024 groups would make a turn too long."""
    node = loaded(groups=50, batches=3)
    node.clock.step = 1 * MS
    node.turn(apply_ns=5 * MS)
    assert 1 <= sum(applied(node)) <= 6
    assert node.multi.has_backlog


def test_groups_take_turns_within_a_slice_and_across_slices():
    node = loaded(groups=7, batches=4)
    node.clock.step = 1 * MS
    turns = 0
    while node.multi.has_backlog:
        node.turn(apply_ns=3 * MS)
        turns += 1
        counts = applied(node)
        assert max(counts) - min(counts) <= 1, "no group is ahead of another by more than a batch"
    assert applied(node) == [4] * 7
    assert turns >= 7


def test_a_slice_of_no_time_still_makes_progress():
    node = loaded(groups=2, batches=2)
    for done in range(1, 5):
        node.turn(apply_ns=0)
        assert sum(applied(node)) == done
    assert not node.multi.has_backlog


def test_a_node_with_nothing_to_apply_has_no_backlog_and_may_wait(three):
    for each in three.nodes.values():
        assert not each.multi.has_backlog
        assert each.multi.next_deadline > each.clock.now


def test_only_whole_batches_that_are_committed_are_applied(follower):
    follower.turn(append_to(2, batch_of(1, 1, b"a"), batch_of(1, 2, b"b", b"c"), commit=1))
    follower.run_until_idle()
    assert follower.runtime.applied == 1
    follower.turn(beat_to(2, commit=3))
    follower.run_until_idle()
    assert follower.runtime.applied == 3


# --- time -----------------------------------------------------------------------------


def test_a_follower_that_slept_with_a_heartbeat_in_its_inbox_does_not_campaign(three):
    follower = three[2]
    follower.turn(beat_to(2))
    follower.clock.now += 5_000 * MS
    sent = follower.turn(beat_to(2))
    assert follower.core.role is Role.FOLLOWER
    assert not [m for m in sent if isinstance(m, PreVote)]


def test_a_follower_that_slept_gives_its_leader_time_to_be_heard_and_then_campaigns(three):
    follower = three[2]
    follower.turn(beat_to(2))
    follower.clock.now += 5_000 * MS
    assert not [m for m in follower.turn() if isinstance(m, PreVote)]
    grace = follower.multi.next_deadline - follower.clock.now
    assert 0 < grace <= follower.core.config.election_ns_min
    follower.clock.now = follower.multi.next_deadline
    assert [m.to for m in follower.turn() if isinstance(m, PreVote)] == [1, 3]


def test_a_turn_that_is_not_late_forgives_nothing(three):
    follower = three[2]
    follower.turn(beat_to(2))
    follower.clock.now = follower.multi.next_deadline + LATE_TURN_NS
    assert [m for m in follower.turn() if isinstance(m, PreVote)]


def test_one_that_is_always_late_still_campaigns(three):
    """The sleeper's patience is granted once per timer, or a slow machine would never elect."""
    follower = three[2]
    follower.turn(beat_to(2))
    sent = []
    for _ in range(3):
        follower.clock.now = follower.multi.next_deadline + 100 * MS
        sent += follower.turn()
    assert [m for m in sent if isinstance(m, PreVote)]


def test_a_long_turn_before_is_not_lateness_of_ours(three):
    """What counts is when the turn was due, and it was not due before the last one ended."""
    follower = three[2]
    follower.turn(beat_to(2))
    deadline = follower.multi.next_deadline
    follower.clock.now = deadline - 1
    follower.turn()
    follower.clock.now = deadline + LATE_TURN_NS
    assert [m for m in follower.turn() if isinstance(m, PreVote)]


def test_a_leader_that_slept_does_not_depose_itself_before_it_has_listened(three):
    leader = three[1]
    leader.clock.now += 3_000 * MS
    leader.turn()
    assert leader.core.leader == 1
    leader.pass_time(2 * leader.core.config.election_ns_max)
    assert leader.core.role is not Role.LEADER, "nobody answered"


# --- a dead peer ----------------------------------------------------------------------


def test_followers_of_a_dead_process_campaign_within_the_jitter(three):
    follower = three[2]
    now = follower.clock.now
    follower.multi.peer_lost(NodeId(1), now, FORGET_SPREAD_NS)
    assert follower.core.leader == 0
    assert now <= follower.multi.next_deadline <= now + FORGET_SPREAD_NS
    follower.clock.now = follower.multi.next_deadline
    assert [m for m in follower.turn() if isinstance(m, PreVote)]


def test_the_loss_of_another_node_changes_nothing(three):
    follower, leader = three[2], three[1]
    before = follower.multi.next_deadline
    follower.multi.peer_lost(NodeId(3), follower.clock.now, FORGET_SPREAD_NS)
    leader.multi.peer_lost(NodeId(2), leader.clock.now, FORGET_SPREAD_NS)
    assert (follower.core.leader, follower.multi.next_deadline) == (1, before)
    assert leader.core.role is Role.LEADER


def test_the_others_elect_a_new_leader_when_told_of_the_old_ones_death(three):
    three.cut = {1}
    for n in (2, 3):
        three[n].multi.peer_lost(NodeId(1), three[n].clock.now, FORGET_SPREAD_NS)
    first = min((2, 3), key=lambda n: three[n].multi.next_deadline)
    three[first].clock.now = three[first].multi.next_deadline
    three[first].turn()
    three.settle()
    assert three[first].core.role is Role.LEADER
    three[first].runtime.write([write_of(SESSION)])
    three.settle()
    assert three[first].core.commit == three[first].core.log.last_index


def test_a_node_that_joins_later_starts_with_the_first_voters():
    """It is none of them, so it waits until a log says that it votes."""
    late = Node(number=5, voters=3, groups=4)
    assert not late.turn()
    assert all(group.core.config.rank < 3 for group in late.multi.groups.values())
    assert not late.core.membership.may_vote(late.number)


def test_no_change_of_voters_begins_that_would_cost_the_quorum(three):
    """With node 2 dead, nodes 1 and 3 go on. Nodes 1 and 2 could not."""
    leader = three[1]
    three.cut = {2}
    leader.multi.peer_lost(NodeId(2), leader.clock.now, FORGET_SPREAD_NS)
    leader.multi.table.change_voters((NodeId(1), NodeId(2)), leader.clock.now)
    assert not leader.core.membership.is_changing
    leader.multi.table.change_voters((NodeId(1), NodeId(3)), leader.clock.now)
    assert leader.core.membership.is_changing


def test_a_request_for_a_log_after_a_pause_is_not_a_stall(follower):
    class Tasks:
        """As in the distributed log, a new task is due since the last turn."""

        next_deadline = FOREVER

        def request(self, client, parts):
            self.next_deadline = self.now

        def turn(self, now):
            self.now, self.next_deadline = now, FOREVER

    multi = follower.multi
    multi.service = Tasks()
    follower.turn(beat_to(2))
    follower.clock.now += 100 * MS
    multi.take_requests([DlogRequest(1, b"", [])])
    follower.turn()
    assert multi.detector.stalls.count == 0
    follower.clock.now = multi.next_deadline + 90 * MS
    follower.turn()
    assert (multi.detector.stalls.count, multi.detector.stalls.last_ns) == (1, 90 * MS)


@pytest.mark.parametrize(("free", "noticed_ms"), [(1 << 30, 1), (100 << 30, 20)])
def test_a_node_checks_a_tight_disk_more_often_than_a_roomy_one(follower, free, noticed_ms):
    follower.disk.space = lambda _: Space(free, 0)
    follower.clock.now += 20 * MS
    follower.turn()
    follower.disk.space = lambda _: Space(0, 0)
    for _ in range(noticed_ms):
        assert not follower.multi.table.disk_full
        follower.clock.now += MS
        follower.turn()
    assert follower.multi.table.disk_full


def test_a_former_leader_without_a_successor_refuses_the_retry_of_a_queued_write(three):
    leader = three[1]
    leader.runtime.write([write_of(b"x" * 70_000, request_id=8)])
    leader.turn(AppendReply(GROUP, 2, 1, leader.core.term + 1, False, 0, 0, 0))
    answers = []
    leader.replies.reply = lambda _, parts: answers.append(decode_reply(parts))
    leader.runtime.write([write_of(b"x" * 70_000, request_id=9)])
    assert [x.status for x in answers] == [Status.NOT_LEADER]
