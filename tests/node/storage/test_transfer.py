"""A follower that needs entries which its leader has released gets the leader's snapshot."""

import errno
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from node.ports import SnapshotDone
from node.process.upkeep import Upkeep
from node.raft.messages import Message, SnapshotOffer
from node.raft.types import GroupId, Index, NodeId, Role, Term
from node.runtime.compaction import RETRY_NS_MIN
from node.storage.pieces import FIRST_BYTES
from node.storage.transfer import GIVE_UP_NS, REPEAT_NS, RETRY_NS_MAX, VERIFY_NS
from node.wire.messages import SnapshotFetch, SnapshotPart
from tests.node.rig import GROUP, MS, Node, put_entry, write_of
from tests.node.storage.story import (
    HEARTBEAT,
    Small,
    Story,
    leave_behind_with_a_full_disk,
    transfer_of,
)


@pytest.fixture
def story() -> Story:
    return Story()


def test_a_follower_that_was_away_too_long_gets_a_snapshot_and_then_the_log(story: Story) -> None:
    story.leave_behind()
    story.beat(4)
    assert story.transfer.fetched == 1
    story.put(2)
    story.check()


def test_a_leader_that_keeps_little_log_keeps_the_snapshot_that_it_has_offered(
    story: Story,
) -> None:
    """Otherwise a far node would find a newer one after each fetch, and never get entries."""
    story.leave_behind()
    story.leader.multi.table.change_timers(
        lambda x: replace(x, hold_bytes_max=1 << 20, silent_bytes_max=0)
    )
    with patch.object(story.transfer, "step", return_value=[]):  # its requests are slow
        story.beat(4)
        assert story.transfer.fetch is not None
        offered = story.leader.runtime.snapshot_index
        story.put(40)
        assert story.leader.runtime.snapshot_index == offered
    story.beat(4)
    story.put(1)
    assert story.transfer.fetched == 1
    assert story.leader.runtime.snapshot_index > offered
    story.check()


def test_writes_go_on_while_the_snapshot_travels(story: Story) -> None:
    """The leader takes newer snapshots meanwhile, and keeps the log behind the one that it offered."""
    story.leave_behind()
    story.leader.clock.now += HEARTBEAT
    for _ in range(12):
        story.leader.turn()
        story.cluster.deliver()
        seq = next(story.numbers)
        story.leader.runtime.write([write_of(put_entry(story.session, seq, b"k", b"w" * 300))])
        for node in story.cluster.nodes.values():
            node.sync()
    story.cluster.settle()
    story.beat(6)
    story.check()


def test_a_silent_sender_is_asked_once_in_each_interval_and_not_in_every_turn(story: Story) -> None:
    offer = SnapshotOffer(GROUP, NodeId(1), NodeId(3), Term(1), Index(50), Term(1))
    story.transfer.take_offer(offer, 0)
    asked_at = [now for now in range(0, 3 * REPEAT_NS, MS) if story.transfer.step(now)]
    assert asked_at == [0, REPEAT_NS, 2 * REPEAT_NS]


@pytest.mark.long(1, core=True)
def test_lost_repeated_and_late_pieces_are_asked_for_again(story: Story) -> None:
    story.leave_behind()
    seen: list[Message] = []
    deliver = story.late.turn

    def lossy(*messages: Message, **options: int) -> list[Message]:
        """Lose a third of the pieces, and repeat a third. A fixed pattern could always lose the same one."""
        kept: list[Message] = []
        for message in messages:
            if isinstance(message, SnapshotPart):
                seen.append(message)
                kept += [message] * Random(len(seen)).randrange(3)
            else:
                kept.append(message)
        return deliver(*kept, **options)

    story.late.turn = lossy  # type: ignore[method-assign]
    story.beat(60)
    assert len(seen) > 5
    assert story.transfer.fetched == 1
    story.late.turn = deliver  # type: ignore[method-assign]
    story.check()


def rot(node: Node, share: float) -> None:
    """Change a byte of a node's snapshot. The frames that carry it are in order."""
    name = next(name for name in node.disk.listdir("/snap") if name.endswith(".snap"))
    path = f"/snap/{name}"
    node.disk.find(path).write(int((node.disk.open_read(path).size() - 1) * share), b"?")


@pytest.mark.parametrize("share", [0, 0.5, 1], ids=["header", "chunk", "trailer"])
@pytest.mark.long(1, core=True)
def test_an_idle_leader_writes_its_damaged_snapshot_again(story: Story, share: float) -> None:
    story.leave_behind()
    rot(story.leader, share)
    story.beat(30)
    assert "is damaged" in transfer_of(story.leader).last_damage
    story.check()
    story.leader.boot()


@pytest.mark.long(1, core=True)
def test_a_snapshot_that_rots_after_its_check_is_refused_and_written_again(story: Story) -> None:
    story.leave_behind()
    rot(story.leader, 0.5)
    with patch.object(transfer_of(story.leader).snapshots, "verify"):
        story.beat(4)
    transfer = story.transfer
    assert (transfer.fetched, transfer.failed) == (0, 1)
    assert "of n1: verification after writing failed" in transfer.problem(story.late.clock.now)
    assert not [name for name in story.late.disk.listdir("/snap") if name.endswith(".tmp")]
    story.beat((VERIFY_NS + 2 * RETRY_NS_MAX) // HEARTBEAT)
    assert not transfer.problem(story.late.clock.now)
    story.check()


def test_a_fetch_stays_with_a_slow_sender_while_that_offers_and_names_it(story: Story) -> None:
    slow, other = (SnapshotOffer(GROUP, sender, 3, 1, 50, 1) for sender in (1, 2))
    transfer = story.transfer
    transfer.take_offer(slow, 0)
    fetch = transfer.fetch
    for offer in (slow, other):
        transfer.take_offer(offer, GIVE_UP_NS)
    assert transfer.fetch is fetch
    assert transfer.problem(GIVE_UP_NS) == "receives no snapshot data from n1"
    transfer.take_offer(other, 2 * GIVE_UP_NS)
    assert transfer.fetch.source == 2


def test_a_node_that_dies_with_the_snapshot_on_disk_and_the_old_log_goes_on(story: Story) -> None:
    """Killed between saving the snapshot and its log (etcd #10219)."""
    story.leave_behind()
    late = story.late
    for _ in range(200):
        story.leader.clock.now += HEARTBEAT // 10
        story.leader.turn()
        story.cluster.deliver()
        for number in (1, 2):
            story.cluster[number].sync()
        if late.core.commit == late.core.log.start.index > 5:
            break
        late.sync()
    assert story.transfer.fetched == 1
    late.boot()  # what was queued for the log is lost
    assert late.core.commit == late.core.log.start.index > 5
    story.beat(4)
    story.check()


def test_a_follower_that_has_the_entries_keeps_its_log(story: Story) -> None:
    """What it acknowledged behind the snapshot must not go (Raft figure 13, step 6)."""
    story.put(5)
    late = story.late
    last, place = late.core.log.last_index, late.core.log.last_term
    offer = SnapshotOffer(GROUP, story.leader.number, late.number, late.core.term, last, place)
    sent = late.turn(offer)
    assert not [message for message in sent if isinstance(message, SnapshotFetch)]
    assert late.core.log.last_index == last
    assert late.core.role is Role.FOLLOWER


def test_a_snapshot_that_its_sender_no_longer_has_is_given_up(story: Story) -> None:
    story.leave_behind()
    lending = transfer_of(story.leader)
    with patch.object(lending.snapshots, "open_file", return_value=None):
        story.beat(2)
        assert story.transfer.fetched == 0
    story.beat(4)
    story.check()


def test_a_leader_that_cannot_read_its_snapshot_goes_on(story: Story) -> None:
    story.leave_behind()
    snapshots = transfer_of(story.leader).snapshots
    file = snapshots.open_file(GROUP, story.leader.runtime.snapshot_index)
    assert file is not None
    error = OSError(errno.EIO, "bad sector")
    with patch.object(type(file), "pread", side_effect=error) as reading:
        story.beat(4)
    assert reading.called
    assert story.transfer.fetched == 0
    assert story.leader.multi.compactor.problem == "cannot write a snapshot: bad sector"
    story.beat(4 + RETRY_NS_MIN // HEARTBEAT)
    assert not story.leader.multi.compactor.problem
    story.check()


def test_no_snapshot_is_taken_of_a_state_that_is_only_partly_loaded(story: Story) -> None:
    """The fetched file may be deleted while the state machine still loads it."""
    story.leave_behind()
    late = story.late
    late.clock.step = 10 * MS  # every look at the clock ends a slice of work
    for _ in range(40):
        if late.runtime.is_loading:
            break
        story.leader.clock.now += HEARTBEAT
        story.leader.turn()
        story.cluster.deliver()
        for node in story.cluster.nodes.values():
            node.sync()
    assert late.runtime.is_loading
    late.clock.step = 0
    assert late.multi.compactor is not None
    late.multi.compactor.take_again(GROUP)
    late.multi.compactor.step(late.clock.now, 0)
    assert not late.multi.compactor.writes(GROUP)
    story.beat(4)
    story.check()


def test_a_snapshot_that_comes_too_late_is_replaced_by_one_that_others_can_fetch(
    story: Story,
) -> None:
    """Another leader sent the entries meanwhile. The fetched file has replaced our own snapshot."""
    story.put(20)
    late, multi = story.late, story.late.multi
    before = late.runtime.snapshot_index
    assert before
    with patch.object(multi.compactor, "step"):
        story.put(20)
    late.runtime.bytes_at_snapshot = late.runtime.applier.bytes  # none is due
    place = story.leader.core.log.snapshot
    assert place.index > before
    offer = SnapshotOffer(
        GROUP, story.leader.number, late.number, late.core.term, place.index, place.term
    )
    story.transfer.take_offer(offer, late.clock.now)
    story.beat(2)
    assert story.transfer.fetched == 1
    file = story.transfer.snapshots.open_file(GROUP, late.runtime.snapshot_index)
    assert file is not None
    file.close()
    story.check()


def test_a_closed_transfer_keeps_no_lent_snapshot_open(story):
    story.leave_behind()
    lender = transfer_of(story.leader)
    index = lender.snapshots.newest(GROUP, Index(0)).place.index
    fetch = SnapshotFetch(GROUP, NodeId(3), NodeId(1), Term(0), index, 0)
    piece = lender.lend(fetch, 0)
    assert lender.lend(fetch, 0, is_newest=False) == piece
    lender.close()
    assert lender.lend(fetch, 0, is_newest=False) != piece


def pieces_during(story, beats):
    """Return the sizes of the pieces that the leader sends."""
    lender, sizes = transfer_of(story.leader), []
    lend = lender.lend

    def counted(*args, **options):
        sizes.append(len((part := lend(*args, **options)).content))
        return part

    with patch.object(lender, "lend", counted):
        story.beat(beats)
    return sizes


@pytest.mark.long(1, core=True)
def test_a_full_follower_asks_only_for_the_size_and_ever_more_rarely(story):
    leave_behind_with_a_full_disk(story)
    sizes = pieces_during(story, 20_000 * MS // HEARTBEAT)
    assert sizes == 5 * [Small.piece_bytes], "after 0, 1, 3, 7 and 15 s"
    assert "[Errno 28] it needs" in str(story.transfer.last_failure.error)
    problem = story.transfer.problem(story.late.clock.now)
    assert problem == "cannot store the snapshot of n1: the disk is full"
    story.late.disk.capacity = None
    story.beat(RETRY_NS_MAX // HEARTBEAT)
    story.check()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("fault", ["full", "stuck"])
def test_a_follower_that_cannot_fetch_delays_no_snapshot_and_holds_no_log(story, fault):
    story.leave_behind()
    story.leader.multi.table.change_timers(
        lambda x: replace(x, hold_bytes_max=1 << 20, silent_bytes_max=0)
    )
    if fault == "full":
        story.late.snapshot_runner.failing = True
    else:
        story.late.snapshot_runner.run = lambda *_: None
    story.beat(12_000 * MS // HEARTBEAT)
    assert "cannot store the snapshot" in story.transfer.problem(story.late.clock.now)
    offered = story.leader.runtime.snapshot_index
    story.put(40)
    story.beat(3)
    assert story.leader.core.log.start.index > offered


def test_after_slow_failures_no_group_fetches_for_up_to_ten_times_as_long(story):
    story.leave_behind()
    transfer, place, took = story.transfer, story.leader.core.log.snapshot, 3_000 * MS
    offer = SnapshotOffer(GROUP, NodeId(1), NodeId(3), Term(1), place.index, place.term)
    other = SnapshotOffer(GROUP + 1, NodeId(1), NodeId(3), Term(1), place.index, place.term)
    now, pauses = 0, []
    assert transfer.take_offer(offer, now)
    for _ in range(7):
        now += took
        while transfer.fetch.got <= FIRST_BYTES:
            for request in transfer.step(now):
                transfer.take_part(transfer_of(story.leader).lend(request, now), now)
        transfer.fetch.sink.done = SnapshotDone(GROUP, place, OSError(errno.EIO, "bad sector"))
        transfer.take_done(failed_at := now)
        while not transfer.take_offer(offer, now):
            assert not transfer.take_offer(other, now)
            now += 1_000 * MS
        pauses.append((now - failed_at) // (1_000 * MS))
    assert pauses == [1, 2, 4, 8, 16, 30, 30]


def test_the_status_and_the_log_name_the_group_and_the_full_disk_in_plain_words(story):
    upkeep = Upkeep(SimpleNamespace(groups=3, dlog_groups=0), story.late.multi, None, None)
    with patch("node.process.upkeep.say") as say:
        for attempt in (1, 2):
            now = attempt * RETRY_NS_MAX
            offer = SimpleNamespace(group=GroupId(2), sender=1, index=9, last_term=1)
            assert story.transfer.take_offer(offer, now)
            fetch = story.transfer.fetch
            error = OSError(errno.ENOSPC, "No space left on device", f"/snap/{attempt}.tmp")
            fetch.sink = SimpleNamespace(done=SnapshotDone(fetch.group, fetch.place, error))
            story.transfer.take_done(now)
            upkeep._tell_failed_fetch()
    text = "cannot store the snapshot of n1 for group 2: the disk is full"
    assert story.transfer.problem(now) == text
    say.assert_called_once_with(f"{text}; the node tries again, with growing pauses")


def test_the_log_says_in_plain_words_why_an_own_snapshot_failed():
    error = OSError(errno.ENOSPC, "No space left on device", "/snap/1.tmp")
    compactor = SimpleNamespace(
        snapshots_failed=1, last_failure=SimpleNamespace(group=2, error=error)
    )
    node = SimpleNamespace(compactor=compactor)
    upkeep = Upkeep(SimpleNamespace(groups=3, dlog_groups=0), node, None, None)
    with patch("node.process.upkeep.say") as say:
        upkeep._tell_failed_snapshots()
    assert say.call_args.args[0].startswith("the snapshot of group 2 failed: the disk is full;")
