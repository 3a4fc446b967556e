"""One group's runtime, over a real core, log and state machine: who is answered what, and when."""

from unittest.mock import patch

import msgspec
import pytest

import node.runtime.reads
import node.runtime.writes
from node.kv import commands
from node.kv.model import Grant, KeepAlive
from node.kv.outcomes import Outcome
from node.limits import BATCH_BYTES_TARGET, BATCH_ENTRIES_MAX, JOIN_BYTES_MAX
from node.raft.messages import Append, Heartbeat
from node.raft.types import Index, NodeId, Role, Term
from node.wire.client import Consistency, ReadReply, Refusal, Status, WriteReply
from tests.node.rig import (
    GROUP,
    MS,
    SESSION,
    Cluster,
    Node,
    batch_of,
    new_leader_append,
    put_entry,
    read_of,
    statuses,
    write_of,
)


@pytest.fixture
def alone() -> Node:
    """The only voter, leading, its first batch applied."""
    node = Node()
    node.lead_alone()
    return node


def session_of(node: Node) -> int:
    """Open a session at a lone leader."""
    node.runtime.write([write_of(SESSION)])
    node.run_until_idle()
    [(_, reply)] = node.replies.take()
    assert isinstance(reply, WriteReply)
    return int.from_bytes(reply.outcomes[0].detail, "little")


# --- writes ---------------------------------------------------------------------------


def test_a_write_is_answered_when_it_is_durable_and_applied_and_not_before(alone):
    session = session_of(alone)
    alone.runtime.write([write_of(put_entry(session, 1), request_id=7, client=b"me")])
    alone.turn()
    alone.turn()
    assert alone.replies.take() == [], "nothing is on the disk yet"
    alone.sync()
    alone.turn()
    [(client, reply)] = alone.replies.take()
    assert client == b"me"
    assert isinstance(reply, WriteReply)
    assert (reply.origin.request_id, reply.origin.leader, reply.origin.term) == (7, 1, 1)
    assert reply.outcomes == [Outcome(0, 1)]
    assert alone.runtime.writes.entries_acked == 2


def test_the_requests_of_a_turn_are_one_batch_and_each_gets_its_own_part(alone):
    session = session_of(alone)
    before = len(alone.core.log)
    entries = [put_entry(session, seq, b"k%d" % seq) for seq in range(1, 7)]
    alone.runtime.write([write_of(*entries[:1], request_id=1, client=b"a")])
    alone.runtime.write([write_of(*entries[1:4], request_id=2, client=b"b")])
    alone.runtime.write([write_of(*entries[4:], request_id=3, client=b"a")])
    alone.run_until_idle()
    assert len(alone.core.log) == before + 1
    told = [
        (who, r.origin.request_id, [o.revision for o in r.outcomes])
        for who, r in alone.replies.take()
    ]
    assert told == [(b"a", 1, [1]), (b"a", 3, [2, 3]), (b"b", 2, [4, 5, 6])]


def test_a_large_request_is_a_batch_of_its_own_among_small_ones(alone):
    session = session_of(alone)
    sizes = [10, 10, JOIN_BYTES_MAX, 10, JOIN_BYTES_MAX, JOIN_BYTES_MAX, 10, 10]
    for seq, size in enumerate(sizes, 1):
        entry = put_entry(session, seq, value=b"x" * size)
        alone.runtime.write([write_of(entry, request_id=seq)])
    before = len(alone.core.log)
    alone.run_until_idle()
    assert [meta.count for meta in alone.core.log.batches[before:]] == [2, 1, 1, 1, 1, 2]
    told = [(r.origin.request_id, r.outcomes[0].revision) for _, r in alone.replies.take()]
    assert told == [(seq, seq) for seq in range(1, 9)]


def test_a_turn_of_many_bytes_is_several_batches_of_about_the_target_size(alone):
    session = session_of(alone)
    value = b"x" * (BATCH_BYTES_TARGET // 9)
    for seq in range(1, 33):
        alone.runtime.write([write_of(put_entry(session, seq, value=value), request_id=seq)])
    before = len(alone.core.log)
    alone.run_until_idle()
    sizes = [meta.size for meta in alone.core.log.batches[before:]]
    assert len(sizes) == 4
    assert max(sizes) <= BATCH_BYTES_TARGET + 1_000
    assert [number for number, _ in statuses(alone)] == list(range(1, 33))


def test_one_request_larger_than_the_target_is_a_batch_alone(alone):
    session = session_of(alone)
    value = b"x" * (2 * BATCH_BYTES_TARGET)
    for seq in (1, 2, 3):
        content = value if seq == 2 else b"small"
        alone.runtime.write([write_of(put_entry(session, seq, value=content), request_id=seq)])
    before = len(alone.core.log)
    alone.run_until_idle()
    assert len(alone.core.log) == before + 3
    assert [status for _, status in statuses(alone)] == [Status.OK] * 3


@pytest.mark.long(1, core=True)
def test_no_batch_holds_more_entries_than_one_slice_can_apply(alone):
    for number in range(1, 6):
        alone.runtime.write([write_of(*[b""] * (BATCH_ENTRIES_MAX // 2), request_id=number)])
    before = len(alone.core.log)
    alone.run_until_idle()
    counts = [meta.count for meta in alone.core.log.batches[before:]]
    assert counts == [BATCH_ENTRIES_MAX, BATCH_ENTRIES_MAX, BATCH_ENTRIES_MAX // 2]
    assert len(statuses(alone)) == 5


def test_a_write_elsewhere_than_at_the_leader_is_refused_and_names_the_leader(three):
    follower = three[2]
    follower.runtime.write([write_of(SESSION, request_id=9)])
    [(_, reply)] = follower.replies.take()
    assert isinstance(reply, Refusal)
    assert reply.status is Status.NOT_LEADER
    assert (reply.origin.leader, reply.origin.term, reply.origin.request_id) == (1, 1, 9)


def test_a_write_without_a_leader_is_refused_and_names_no_leader():
    node = Node(1, voters=3)
    node.runtime.write([write_of(SESSION)])
    [(_, reply)] = node.replies.take()
    assert (reply.status, reply.origin.leader) == (Status.NOT_LEADER, 0)  # type: ignore[union-attr]  # a refusal


def test_a_write_that_was_gathered_by_a_leader_that_falls_in_that_turn_is_definitely_refused(three):
    leader = three[1]
    leader.runtime.write([write_of(SESSION, request_id=3)])
    last = leader.core.log.last_index
    leader.turn(Heartbeat(GROUP, NodeId(2), NodeId(1), Term(5), Index(0), 0))
    assert statuses(leader) == [(3, Status.NOT_LEADER)]
    assert leader.core.log.last_index == last


@pytest.mark.parametrize(("again", "entries"), [(b"a", 1), (b"b", 2)])
def test_the_retry_of_a_large_write_waits_for_the_first_attempt(alone, again, entries):
    session = session_of(alone)
    before = alone.core.log.last_index
    for number, value in enumerate((b"a", again), 1):
        alone.runtime.write(
            [write_of(put_entry(session, 1, b"k", value * 9_000), request_id=number)]
        )
        alone.turn()
    alone.run_until_idle()
    assert statuses(alone) == [(1, Status.OK), (2, Status.OK)]
    assert alone.core.log.last_index == before + entries


def test_a_waiting_retry_learns_that_the_lead_is_lost(three):
    leader, entry = three[1], put_entry(9, 1, b"k", bytes(9_000))
    for number in (1, 2):
        leader.runtime.write([write_of(entry, request_id=number)])
        leader.turn()
    leader.core.step(new_leader_append(9, (1, 1)), leader.clock.now)
    leader.turn()
    leader.runtime.write([write_of(entry, request_id=3)])
    assert statuses(leader) == [
        (1, Status.LEAD_LOST),
        (2, Status.LEAD_LOST),
        (3, Status.NOT_LEADER),
    ]


def test_more_than_the_uncommitted_budget_is_refused_as_busy(three):
    """What this turn has gathered counts as well."""
    leader = three[1]
    three.cut = {2, 3}
    budget = leader.core.config.uncommitted_bytes_max
    for number in range(1, 40):
        entry = bytes([number]) * ((4 << 20) - 1_000)
        leader.runtime.write([write_of(entry, request_id=number)])
        if number % 3 == 0:
            leader.turn()
    told = statuses(leader)
    assert {status for _, status in told} == {Status.BUSY}
    assert len(told) == 39 - budget // (4 << 20)
    assert leader.core.uncommitted_bytes <= budget


# --- a full disk ----------------------------------------------------------------------


def fill_disk(node: Node) -> None:
    """Leave no byte of space, and let the log find out."""
    node.disk.capacity = node.disk.used()
    while not node.store.space.disk_full:
        node.runtime.write([write_of(b"x" * 50_000, request_id=1 << 20)])
        node.turn()
        node.sync()
    node.replies.take()


def test_a_full_disk_refuses_writes_serves_reads_and_takes_writes_again(alone):
    session = session_of(alone)
    alone.runtime.write([write_of(put_entry(session, 1, b"key", b"safe"))])
    alone.run_until_idle()
    statuses(alone)
    fill_disk(alone)
    alone.runtime.write([write_of(put_entry(session, 2), request_id=5)])
    assert statuses(alone) == [(5, Status.DISK_FULL)]
    alone.runtime.read([read_of([1, b"key"], request_id=6)])
    alone.turn()
    [(_, reply)] = alone.replies.take()
    assert isinstance(reply, ReadReply)
    assert reply.results[0][1][1] == b"safe"  # type: ignore[index]  # an item
    alone.disk.capacity = None
    alone.store.log.retry()
    alone.run_until_idle()
    alone.replies.take()
    alone.runtime.write([write_of(put_entry(session, 2), request_id=8)])
    alone.run_until_idle()
    assert statuses(alone) == [(8, Status.OK)]


def test_a_follower_with_a_full_disk_says_that_it_is_no_leader(three):
    three[2].disk.capacity = 0
    three[2].runtime.write([write_of(SESSION, request_id=2)])
    assert statuses(three[2]) == [(2, Status.NOT_LEADER)]


def test_a_log_with_too_much_queued_refuses_more_as_busy(alone, monkeypatch):
    """Else the log itself would refuse, and the node end, on a disk that is only slow."""
    monkeypatch.setattr(node.runtime.writes, "QUEUED_BYTES_MAX", 100_000)
    alone.runtime.write([write_of(b"x" * 60_000, request_id=1)])
    alone.turn()
    alone.runtime.write([write_of(b"y" * 60_000, request_id=2)])
    assert statuses(alone) == [(2, Status.BUSY)]
    alone.run_until_idle()
    assert statuses(alone) == [(1, Status.OK)]
    alone.runtime.write([write_of(b"x" * 60_000, request_id=3)])
    alone.run_until_idle()
    assert statuses(alone) == [(3, Status.OK)]


# --- the lead is lost -----------------------------------------------------------------


def test_writes_that_are_not_committed_when_the_lead_is_lost_are_indefinite(three):
    leader = three[1]
    three.cut = {2, 3}
    for number in (1, 2):
        leader.runtime.write([write_of(SESSION, request_id=number)])
        leader.turn()
    leader.turn(Heartbeat(GROUP, NodeId(2), NodeId(1), Term(5), Index(0), 0))
    assert statuses(leader) == [(1, Status.LEAD_LOST), (2, Status.LEAD_LOST)]
    assert leader.runtime.writes.proposed == {}


def test_writes_that_are_committed_when_the_lead_is_lost_are_answered_with_their_outcome(three):
    """Committed is committed: who leads now does not matter."""
    leader = three[1]
    leader.runtime.write([write_of(SESSION, request_id=1)])
    leader.runtime.apply_next = lambda _now: False  # busy elsewhere: nothing is applied meanwhile
    for _ in range(6):
        for n in (2, 3):
            three[n].sync()
        leader.sync()
        three.deliver()
    assert leader.runtime.applied < leader.core.commit
    leader.turn(Heartbeat(GROUP, NodeId(2), NodeId(1), Term(5), Index(0), 0))
    assert leader.core.role is Role.FOLLOWER
    assert statuses(leader) == []
    del leader.runtime.apply_next
    leader.run_until_idle()
    assert statuses(leader) == [(1, Status.OK)]


@pytest.mark.parametrize(("writes", "entries"), [(1, 1), (5, 8)], ids=["same shape", "overlap"])
def test_the_batch_of_a_new_leader_at_our_index_is_not_taken_for_ours(three, writes, entries):
    """With an overlap, none of its batches begins where our later ones do. Those get answers too."""
    leader = three[1]
    three.cut = {2, 3}
    last, term = leader.core.log.last_index, leader.core.term
    for number in range(1, writes + 1):
        leader.runtime.write([write_of(SESSION, request_id=number)])
        leader.turn()
    assert leader.core.log.last_index == last + writes
    theirs = batch_of(7, last + 1, *[SESSION] * entries)
    leader.turn(new_leader_append(7, (last, term), theirs, commit=last + entries))
    leader.run_until_idle()
    assert leader.core.commit == leader.runtime.applied == last + entries
    assert statuses(leader) == [(number, Status.LEAD_LOST) for number in range(1, writes + 1)]
    assert leader.runtime.writes.proposed == {}


def test_who_was_told_that_the_lead_was_lost_is_told_nothing_more_after_a_re_election(three):
    leader = three[1]
    three.cut = {2, 3}
    leader.runtime.write([write_of(SESSION, request_id=1)])
    leader.turn()
    leader.turn(Heartbeat(GROUP, NodeId(2), NodeId(1), Term(5), Index(0), 0))
    assert statuses(leader) == [(1, Status.LEAD_LOST)]
    three.heal()
    three.elect(1)
    assert leader.core.commit == leader.core.log.last_index, "the old batch is committed now"
    assert statuses(leader) == []
    leader.runtime.write([write_of(SESSION, request_id=2)])
    three.settle()
    assert statuses(leader) == [(2, Status.OK)]


# --- reads ----------------------------------------------------------------------------


def value_read(node: Node) -> bytes | None:
    [(_, reply)] = node.replies.take()
    assert isinstance(reply, ReadReply), reply
    [[_, item]] = reply.results
    return None if item is None else item[1]  # type: ignore[index]  # an item


def test_a_linearizable_read_waits_for_a_quorum_and_sees_what_was_acknowledged(three):
    leader = three[1]
    leader.runtime.write([write_of(SESSION)])
    three.settle()
    session = int.from_bytes(leader.replies.take()[0][1].outcomes[0].detail, "little")
    leader.runtime.write([write_of(put_entry(session, 1, b"k", b"new"))])
    three.settle()
    leader.replies.take()
    leader.runtime.read([read_of([1, b"k"])])
    leader.turn()
    assert leader.replies.told == []
    three.settle()
    assert value_read(leader) == b"new"


def test_a_read_granted_ahead_of_the_state_machine_waits_for_it(alone):
    session = session_of(alone)
    alone.runtime.write([write_of(put_entry(session, 1, b"k", b"v1"))])
    alone.turn()
    alone.sync()
    held, alone.runtime.apply_next = alone.runtime.apply_next, lambda _now: False
    alone.turn()
    assert alone.multi.has_backlog
    alone.runtime.read([read_of([1, b"k"])])
    alone.turn()
    assert alone.replies.take() == [], "granted, but the put is not applied yet"
    alone.runtime.apply_next = held
    alone.turn()
    kinds = [type(reply) for _, reply in alone.replies.told]
    assert kinds == [WriteReply, ReadReply]
    alone.replies.told = alone.replies.told[1:]
    assert value_read(alone) == b"v1"


def test_a_local_read_is_served_by_anybody_from_what_it_has_applied(three):
    three[3].runtime.read([read_of([1, b"nothing"], local=True)])
    three[3].turn()
    assert value_read(three[3]) is None


def test_a_linearizable_read_elsewhere_is_refused_and_names_the_leader(three):
    three[2].runtime.read([read_of([1, b"k"], request_id=4)])
    [(_, reply)] = three[2].replies.take()
    assert (reply.status, reply.origin.leader) == (Status.NOT_LEADER, 1)


def test_reads_that_wait_when_the_lead_is_lost_are_aborted(three):
    leader = three[1]
    three.cut = {2, 3}
    for number in (1, 2):
        leader.runtime.read([read_of([1, b"k"], request_id=number)])
        leader.turn()
    leader.turn(Heartbeat(GROUP, NodeId(2), NodeId(1), Term(5), Index(0), 0))
    assert statuses(leader) == [(1, Status.READ_ABORTED), (2, Status.READ_ABORTED)]
    assert leader.runtime.reads.unconfirmed == {}


def test_a_leader_that_is_cut_off_answers_no_read(three):
    leader = three[1]
    three.cut = {2, 3}
    leader.runtime.read([read_of([1, b"k"], request_id=1)])
    leader.pass_time(1_000 * MS)
    assert leader.core.role is not Role.LEADER, "CheckQuorum"
    assert statuses(leader) == [(1, Status.READ_ABORTED)]


def test_reads_are_bounded_wherever_they_wait(alone, monkeypatch):
    """Those that are granted and wait for the state machine count as well, and so do local ones."""
    monkeypatch.setattr(node.runtime.reads, "READS_PENDING_MAX", 5)
    alone.runtime.apply_next = lambda _now: False
    for number in range(1, 8):
        local = number % 2 == 0
        alone.runtime.read([read_of([1, b"k"], request_id=number, local=local)])
        alone.turn()
    assert statuses(alone) == [(6, Status.BUSY), (7, Status.BUSY)]
    del alone.runtime.apply_next
    alone.turn()
    assert statuses(alone) == [(number, Status.OK) for number in range(1, 6)]


def lagging_reads(three: Cluster, *numbers: int) -> Node:
    """Return a follower with reads that are granted at an index whose entry it never gets."""
    three.cut = {3}
    three[1].runtime.write([write_of(SESSION)])
    three.settle()
    for number in numbers:
        three[3].runtime.read([read_of([1, b"k"], request_id=number, mode=Consistency.FOLLOWER)])
    for _ in range(8):
        sent = [x for each in three.nodes.values() for x in each.wire.take()]
        for number, each in three.nodes.items():
            each.turn(*(x for x in sent if x.to == number and not isinstance(x, Append)))
    assert statuses(three[3]) == []
    return three[3]


def test_a_local_read_does_not_wait_behind_a_read_that_lacks_its_entries(three):
    follower = lagging_reads(three, 1)
    follower.runtime.read([read_of([1, b"k"], request_id=2, local=True)])
    follower.turn()
    assert statuses(follower) == [(2, Status.OK)]
    assert not follower.multi.has_backlog


def test_a_local_read_displaces_one_that_lacks_its_entries_from_a_full_queue(three, monkeypatch):
    monkeypatch.setattr(node.runtime.reads, "READS_PENDING_MAX", 2)
    follower = lagging_reads(three, 1, 2)
    follower.runtime.read([read_of([1, b"k"], request_id=3, local=True)])
    follower.turn()
    assert statuses(follower) == [(2, Status.BUSY), (3, Status.OK)]


def test_every_node_reports_entries_that_it_cannot_decode_ever_more_rarely(three):
    lines = []
    three[2].runtime.applier._say = lines.append
    first = three[1].core.log.last_index + 2
    three[1].runtime.write([write_of(SESSION, *[b"\x63" + bytes(31)] * 7)])
    three.settle()
    three[1].pass_time(60 * MS)
    three.settle()
    assert [line.partition(" cannot be decoded")[0] for line in lines] == [
        f"group 0: entry {first + n}" for n in (0, 1, 3)
    ]


def test_many_reads_take_slices_like_batches_do(alone):
    """One range may cost milliseconds: a thousand of them must not cost the lead."""
    for number in range(1, 101):
        alone.runtime.read([read_of([1, b"k"], request_id=number, local=number % 2 == 0)])
    alone.clock.step = 1 * MS
    alone.turn(apply_ns=5 * MS)
    assert 1 <= len(alone.replies.told) <= 6
    assert alone.multi.has_backlog, "the loop must come back at once"
    while alone.multi.has_backlog:
        alone.turn()
    assert len(alone.replies.told) == 100


def test_reads_do_not_starve_writes_nor_writes_reads(alone):
    session = session_of(alone)
    for seq in range(1, 11):
        alone.runtime.write([write_of(put_entry(session, seq), request_id=seq)])
        alone.turn()
        alone.runtime.read([read_of([1, b"k"], request_id=100 + seq, local=True)])
    alone.sync()
    alone.turn(apply_ns=0)
    alone.turn(apply_ns=0)
    alone.turn(apply_ns=0)
    kinds = {type(reply) for _, reply in alone.replies.told}
    assert kinds == {WriteReply, ReadReply}


def test_a_query_that_the_machine_refuses_is_a_bad_request(alone):
    alone.runtime.read([read_of([9, b"k"], request_id=3, local=True)])
    alone.turn()
    assert statuses(alone) == [(3, Status.BAD_REQUEST)]


# --- time and restarts ----------------------------------------------------------------


def times(node: Node) -> list[int]:
    return [
        node.store.read(GROUP, meta.base_index).leader_time_ms for meta in node.core.log.batches
    ]


def test_replicated_time_follows_the_leaders_clock_and_never_falls(three):
    leader = three[1]
    for _ in range(3):
        leader.runtime.write([write_of(SESSION)])
        three.settle()
        leader.clock.now += 40 * MS
    assert times(leader)[1:] == [0, 40, 80]
    for other in three.nodes.values():
        other.clock.now = leader.clock.now
    three.elect(2)
    three[2].clock.now += 10_000 * MS  # before its first write: no time has passed since
    for _ in range(2):
        three[2].runtime.write([write_of(SESSION)])
        three.settle()
        three[2].clock.now += 5 * MS
    written = [time for time in times(three[2]) if time]
    assert written == sorted(written)
    assert written[-2:] == [80, 85]
    assert three[2].runtime.machine.leader_time_ms == 85


def test_a_restarted_node_applies_its_log_again_to_the_same_state(alone):
    session = session_of(alone)
    for seq in range(1, 30):
        alone.runtime.write([write_of(put_entry(session, seq, b"k%d" % (seq % 5), b"v%d" % seq))])
        alone.run_until_idle()
    digest = alone.runtime.machine.digest()
    alone.boot()
    assert alone.runtime.applied == 0, "nothing counts as committed before a leader says so"
    alone.lead_alone()
    assert alone.runtime.machine.digest() == digest


def test_a_machine_on_disk_gets_only_what_our_own_log_has_synced(three):
    leader = three[1]
    leader.runtime.applier.on_disk = True
    leader.runtime.write([write_of(SESSION)])
    with patch.object(leader.store, "completions", list):
        three.settle()
        assert leader.runtime.applied < leader.core.commit
    three.settle()
    assert leader.runtime.applied == leader.core.commit


def test_a_leader_holds_writes_back_only_until_a_lease_is_about_to_end(alone):
    session = session_of(alone)
    alone.runtime.write([write_of(commands.encode(commands.request(Grant(3)), session, 1, 1))])
    alone.run_until_idle()
    alone.runtime.writes.hold(1 << 20)
    acked = alone.runtime.writes.entries_acked
    alone.runtime.write([write_of(commands.encode(commands.put(b"key", b""), session, 2, 2))])
    for ms, answers in ((2_700, 0), (200, 1)):
        alone.clock.now += ms * MS
        alone.run_until_idle()
        assert alone.runtime.writes.entries_acked == acked + answers


@pytest.mark.parametrize(("ttl_s", "answers"), [(5, 2), (60, 0)])
def test_the_renewal_of_a_short_lease_passes_the_held_writes_of_other_clients(
    alone, ttl_s, answers
):
    session, put = session_of(alone), commands.put(b"key", b"")
    alone.runtime.write(
        [write_of(commands.encode(commands.request(Grant(ttl_s, 7)), session, 1, 1))]
    )
    alone.run_until_idle()
    alone.runtime.writes.hold(1 << 20)
    acked = alone.runtime.writes.entries_acked
    writes = (b"other", put), (b"holder", put), (b"holder", commands.request(KeepAlive(7))), (b"holder", put)  # fmt: skip
    for seq, (client, operation) in enumerate(writes, 2):
        request = write_of(commands.encode(operation, session, seq, 2))
        alone.runtime.write([msgspec.structs.replace(request, client=client)])
    alone.run_until_idle()
    assert alone.runtime.writes.entries_acked == acked + answers


@pytest.mark.parametrize(("size", "passes"), [(10, True), (5_000, True), (50_000, False)])
def test_a_client_that_keeps_renewing_passes_a_held_write_only_by_its_size(alone, size, passes):
    session = session_of(alone)
    alone.runtime.write([write_of(commands.encode(commands.request(Grant(5, 7)), session, 1, 1))])
    alone.run_until_idle()
    alone.runtime.writes.hold(1 << 20)
    acked = alone.runtime.writes.entries_acked
    held = write_of(commands.encode(commands.put(b"other", bytes(size)), session, 2, 2))
    alone.runtime.write([msgspec.structs.replace(held, client=b"other")])
    stream = [commands.put(b"key", bytes(2_000)), commands.request(KeepAlive(7))] * 4
    for seq, operation in enumerate(stream, 3):
        alone.runtime.write([write_of(commands.encode(operation, session, seq, 2))])
        alone.run_until_idle()
    assert alone.runtime.writes.entries_acked == acked + len(stream) + passes


@pytest.mark.parametrize("is_full", [False, True])
def test_an_idle_leader_ends_a_lease_but_not_while_its_disk_is_full(alone, is_full):
    grant = commands.encode(commands.request(Grant(2)), session_of(alone), 1, 1)
    alone.runtime.write([write_of(grant)])
    alone.run_until_idle()
    with patch.object(type(alone.store.space), "disk_full", is_full):
        for _ in range(25):
            alone.clock.now += 100 * MS
            alone.run_until_idle()
    alone.run_until_idle()
    assert bool(alone.runtime.machine.state.leases) is is_full
