"""When a group is snapshotted, and what becomes of a tail that nobody adds to."""

from dataclasses import replace
from itertools import pairwise
from unittest.mock import patch

import pytest

from node.raft.messages import Append, AppendReply, Vote, VoteReply
from node.raft.types import GroupId, HardState, Index, NodeId, Role, Term
from node.status.status import wal_snapshot
from node.storage.budget import DiskBudget
from tests.node.rig import MS, SESSION, SNAPSHOTS, batch_of, put_entry
from tests.node.storage.follower import BUSY, EAGER, LEADER, ME, NEVER, QUIET, SEGMENT, Follower


@pytest.fixture
def follower() -> Follower:
    node = Follower(2, EAGER)
    node.append(BUSY, 1, SESSION)
    return node


def headers(node: Follower, group: GroupId) -> list[bytes]:
    log = node.multi.groups[group].core.log
    return [node.store.read(group, meta.base_index).header for meta in log.batches]


def test_a_quiet_tail_moves_and_the_segments_behind_it_are_used_again(follower: Follower) -> None:
    follower.vote(QUIET, 5)
    said = [follower.append(QUIET, 5, SESSION).header for _ in range(3)]
    pinned = 0
    for _ in range(12):
        follower.keep_busy(1)
        pinned = max(pinned, follower.store.pinned_segments(QUIET))
    stats = follower.store.log.stats()
    assert pinned == EAGER.pinned_segments_max, "then it moves"
    assert stats.segments <= EAGER.pinned_segments_max + 1
    assert stats.segments_recycled >= 5
    assert 0 < stats.bytes_copied <= 3 * 3 * 200, "once per five segments"
    assert follower.multi.groups[QUIET].snapshot_index == 0, "nothing was to be snapshotted"
    assert headers(follower, QUIET) == said
    told = wal_snapshot(follower.store)
    assert told.released == stats.segments_released > 0
    assert (told.recycled, told.bytes_copied) == (stats.segments_recycled, stats.bytes_copied)


def test_a_snapshot_that_fails_is_tried_again_soon_and_each_pause_is_longer(
    follower: Follower,
) -> None:
    runner = follower.snapshot_runner
    runner.failing = True
    follower.keep_busy(3)
    compactor = follower.compactor
    assert (compactor.snapshots_taken, compactor.snapshots_failed) == (0, 1)
    assert compactor.last_failure is not None
    assert compactor.last_failure.error is runner.error
    tried: list[int] = []
    for _ in range(400):  # nothing is written meanwhile
        follower.clock.now += 500 * MS
        follower.turn()
        if len(tried) < compactor.snapshots_failed - 1:
            tried.append(follower.clock.now)
    pauses = [(later - earlier) // (1000 * MS) for earlier, later in pairwise(tried)]
    assert pauses == [2, 4, *[8] * 22]
    assert follower.multi.groups[BUSY].core.log.start.index == 0, "the log is not released"
    runner.failing = False
    follower.clock.now += 8_000 * MS
    follower.turn()
    follower.turn()
    assert compactor.snapshots_taken == 1
    assert follower.multi.groups[BUSY].core.log.start.index > 0


def test_a_snapshot_waits_for_a_disk_that_has_space_for_it(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An attempt would take the last space from the logs, and fail."""
    monkeypatch.setattr("node.runtime.compaction.SMALL_BYTES", 0)
    follower.compactor.policy = replace(EAGER, log_bytes_min=NEVER)
    for seq in range(1, 21):
        follower.append(BUSY, 1, put_entry(1, seq, b"key %d" % (seq % 10), b"x" * 20_000))
    follower.compactor.policy = EAGER
    full = follower.disk.capacity = follower.disk.used() + 100_000
    follower.store.space.check_at = 0
    follower.append(BUSY, 1, b"")
    compactor = follower.compactor
    assert (compactor.snapshots_taken, compactor.snapshots_failed) == (0, 1)
    assert compactor.last_failure is not None
    assert "needs 200,578 bytes, and the disk has" in str(compactor.last_failure.error)
    assert follower.disk.used() <= full
    assert not [name for name in follower.disk.listdir(SNAPSHOTS) if name.endswith(".snap")]
    follower.disk.capacity = None
    follower.clock.now += 1_000 * MS
    follower.store.space.check_at = 0
    follower.run_until_idle()
    follower.turn()
    assert (compactor.snapshots_taken, compactor.snapshots_failed) == (1, 1)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(("free", "grown"), [(NEVER, 1.5), (0, 1.0)])
def test_the_log_grows_with_the_state_before_the_next_snapshot(free: int, grown: float) -> None:
    """By half as much again, if the disk has the space."""
    node = Follower(1, replace(EAGER, log_bytes_min=1))
    node.append(BUSY, 1, SESSION)
    busy, compactor = node.multi.groups[BUSY], node.compactor
    ends: list[int] = []
    with patch.object(
        DiskBudget, "share_bytes", property(lambda _: free, lambda *_: None), create=True
    ):
        for seq in range(1, 300):
            taken = compactor.snapshots_taken
            node.append(BUSY, 1, put_entry(1, seq, b"key %d" % (seq % 50), b"x" * 10_000))
            if compactor.snapshots_taken > taken:
                ends.append(busy.applier.bytes)
    assert (ends[-1] - ends[-2]) / busy.machine.state_bytes == pytest.approx(grown, abs=0.05)


def test_a_log_of_many_small_batches_is_released_in_slices(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A million batches would take half a second, and then the others elect a new leader."""
    monkeypatch.setattr("node.runtime.compaction.RELEASED_BATCHES_MAX", 10)
    follower.compactor.policy = replace(EAGER, log_bytes_min=NEVER)
    for _ in range(95):
        follower.append(BUSY, 1, put_entry(1, 1, b"k", b"x" * 1_000))
    log = follower.multi.groups[BUSY].core.log
    follower.compactor.policy = replace(EAGER, trailing_bytes=0)
    starts = [log.start.index]
    while starts[-1] < 96:
        follower.turn()
        starts.append(log.start.index)
        rest_follows = 0 < starts[-1] < 96
        assert follower.compactor.busy is rest_follows
    assert [later - earlier for earlier, later in pairwise(starts)] == [0, *[10] * 9, 6]


def test_a_tail_that_a_voter_still_needs_moves_and_is_served_from_its_new_place(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.storage.cache.CACHE_BYTES_MAX", 0)
    said = [follower.append(QUIET, 1, b"?" * 500, release=False).header for _ in range(8)]
    follower.keep_busy(7)
    assert follower.store.log.stats().bytes_copied > 8 * 500
    assert headers(follower, QUIET) == said
    follower.boot()
    assert headers(follower, QUIET) == said
    assert follower.store.pinned_segments(QUIET) <= EAGER.pinned_segments_max


def test_a_group_whose_snapshot_frees_more_than_it_writes_is_snapshotted_early() -> None:
    """It would not be due: its log has not grown by `log_bytes_min`."""
    policy = replace(EAGER, log_bytes_min=3 * SEGMENT, trailing_bytes=1_000)
    node = Follower(2, policy)
    node.append(BUSY, 1, SESSION)
    node.append(QUIET, 1, SESSION)
    for _ in range(20):
        node.append(QUIET, 1, put_entry(1, 1, b"one key", b"x" * 1_000))
    assert node.multi.groups[QUIET].snapshot_index == 0
    node.keep_busy(6)
    quiet = node.multi.groups[QUIET]
    assert quiet.snapshot_index == 21
    assert quiet.core.log.bytes < 3_000, "the trailing bytes are left, and moved"
    assert node.store.log.stats().bytes_copied < 4_000


def test_a_tail_larger_than_what_a_group_may_pin_is_not_copied(follower: Follower) -> None:
    """It is held for a voter that lags, so no snapshot frees it: it waits."""
    follower.keep_busy(1)
    while follower.multi.groups[QUIET].core.log.bytes <= 4 * SEGMENT:
        follower.append(QUIET, 1, b"?" * 20_000, release=False)
    follower.keep_busy(10)
    assert follower.store.pinned_segments(QUIET) > 10
    assert follower.store.log.stats().bytes_copied == 0


@pytest.mark.long(1, core=True)
def test_tails_that_fill_what_one_group_may_pin_do_not_chase_each_other() -> None:
    """Four groups of three segments each: copying one pushes the others out, without an end."""
    node = Follower(5, replace(EAGER, trailing_bytes=NEVER))
    node.append(BUSY, 1, SESSION)
    for number in range(1, 5):
        group = GroupId(number)
        while node.multi.groups[group].core.log.bytes <= 3 * SEGMENT:
            node.append(group, 1, b"?" * 9_000)  # it comes to rest after each
    before = node.store.log.stats().bytes_copied
    for _ in range(100):
        node.turn()
        node.sync()
    assert node.store.log.stats().bytes_copied == before


def test_a_tail_moves_in_slices_one_per_sync(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.runtime.compaction.COPY_BYTES_MAX", 2_000)
    for _ in range(10):
        follower.append(QUIET, 1, b"?" * 900)
    compaction = replace(EAGER, pinned_segments_max=NEVER)
    follower.compactor.policy = compaction
    follower.keep_busy(6)
    follower.compactor.policy = EAGER
    sizes = []
    for _ in range(40):
        follower.turn()
        assert follower.compactor.busy is (
            bool(follower.compactor._copies) and not follower.store.copying
        )
        before = follower.store.log.stats().bytes_copied
        follower.sync()
        sizes.append(follower.store.log.stats().bytes_copied - before)
    sizes = [size for size in sizes if size]
    assert len(sizes) == 5
    assert max(sizes) <= 2_300
    assert follower.store.pinned_segments(QUIET) == 0


def test_a_tail_that_is_cut_or_released_while_it_moves_ends_the_move(
    follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.runtime.compaction.COPY_BATCHES_MAX", 1)
    for index in range(6):
        follower.append(QUIET, 1, b"?" * 900, release=index < 3)
    uncommitted = batch_of(1, 7, b"a", b"b", group=QUIET)
    follower.turn(Append(QUIET, LEADER, ME, Term(1), Index(6), Term(1), Index(6), (uncommitted,)))
    follower.compactor.policy = replace(EAGER, pinned_segments_max=NEVER)
    follower.keep_busy(6)
    follower.compactor.policy = EAGER
    follower.turn()
    assert follower.store.copying
    quiet = follower.multi.groups[QUIET]
    follower.compactor.policy = replace(EAGER, trailing_bytes=0)
    while not quiet.core.log.start.index:
        follower.turn()
    assert quiet.core.log.start.index == 3
    assert follower.compactor._copies
    wider = batch_of(2, 7, b"c", b"d", b"e", b"f", group=QUIET)
    follower.turn(Append(QUIET, NodeId(3), ME, Term(2), Index(6), Term(1), Index(6), (wider,)))
    follower.run_until_idle()
    assert follower.store.pinned_segments(QUIET) == 0
    assert [meta.last_index for meta in quiet.core.log.batches] == [4, 5, 6, 10]


def test_nothing_is_copied_while_the_disk_is_full(follower: Follower) -> None:
    follower.append(QUIET, 1, SESSION)
    follower.compactor.policy = replace(EAGER, pinned_segments_max=NEVER)
    follower.keep_busy(6)
    follower.compactor.policy = EAGER
    follower.compactor._check()
    follower.disk.capacity = follower.disk.used()
    follower.store.space.check_at = 0
    follower.turn()
    assert follower.compactor._copies
    assert not follower.compactor.busy
    assert not follower.store.copying
    follower.disk.capacity = None
    follower.store.space.check_at = 0
    follower.run_until_idle()
    assert follower.store.pinned_segments(QUIET) == 0


@pytest.mark.long(3)
def test_one_busy_group_and_63_idle_ones_over_20_segments() -> None:
    """Segments are released all the time; what the idle groups promised and hold survives."""
    node = Follower(64, EAGER)
    node.append(BUSY, 1, SESSION)
    idle = [GroupId(number) for number in range(1, 64)]
    held: dict[GroupId, list[bytes]] = {}
    for group in idle:
        node.vote(group, 10 + group)
        if group % 3:
            batches = [node.append(group, 10 + group, SESSION) for _ in range(group % 3)]
            held[group] = [batch.header for batch in batches]
    for _ in range(10):
        node.keep_busy(2)
        assert node.store.log.stats().segments <= EAGER.pinned_segments_max + 4
    stats = node.store.log.stats()
    assert stats.segments_released >= 20 - EAGER.pinned_segments_max
    assert stats.segments_recycled >= 8
    for _ in range(2):
        node.boot()
        for group in idle:
            core = node.multi.groups[group].core
            assert core.durable_hard_state == HardState(Term(10 + group), LEADER), group
            assert (core.term, core.vote, core.role) == (10 + group, LEADER, Role.FOLLOWER)
            assert headers(node, group) == held.get(group, []), group
        assert node.multi.groups[BUSY].applied > 100
        node.clock.now += 200 * MS  # a node that has just started votes for nobody
        other = Vote(idle[0], NodeId(3), ME, Term(11), Index(99), Term(11))
        node.turn(other)
        node.sync()
        replies = [
            m for m in (*node.wire.take(VoteReply), *node.turn()) if isinstance(m, VoteReply)
        ]
        assert [m.granted for m in replies] == [False], "it voted in this term already"
        assert not node.wire.take(AppendReply)


@pytest.mark.parametrize(("state", "log"), [(1, 192), (64, 512), (100, 576), (1_000, 3_000)])
def test_a_process_takes_snapshots_seldom_but_keeps_the_log_of_a_large_state_short(state, log):
    assert (
        replace(EAGER, log_bytes_min=192, log_states=3, log_states_small=8).log_bytes(state) == log
    )
