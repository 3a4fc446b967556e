"""The log store over the real log: memory and disk hold the same, and failures are said aloud."""

import errno
import gc
import os
from unittest.mock import Mock, patch

import pytest

import node.storage.cache
from node.ports import GroupWrite
from node.raft.ready import PersistToken
from node.raft.types import Batch, GroupId, HardState, Index, Membership, NodeId, Term
from node.storage.cache import SLOT_BYTES
from node.storage.records import batch_of_record
from node.storage.store import WalStore
from node.wire.codec import batch_builder
from tests.node.rig import batch_of, open_store
from tests.wal.support import DIRECTORY, SMALL
from wal import ClosedLogError, CorruptLogError, PoisonedLogError, Record, SegmentIO, SyncPolicy
from wal.faults.memory_disk import MemoryDisk

GROUP = GroupId(0)
TOKEN = PersistToken(0, HardState(Term(1)), Index(0), Term(0))


class Rig:
    """A store over a disk by hand."""

    def __init__(self, policy: SyncPolicy = SMALL) -> None:
        self.disk = MemoryDisk()
        self.policy = policy
        self.open()

    def open(self) -> None:
        self.store, self.driver, self.recovered = open_store(self.disk, policy=self.policy)

    def reopen(self) -> None:
        self.disk.kill()
        self.open()

    def append(self, *batches: Batch, cut: int | None = None, term: int = 0) -> int:
        from_index = None if cut is None else Index(cut)
        hard_state = HardState(Term(term), NodeId(1)) if term else None
        return self.store.append([GroupWrite(GROUP, from_index, batches, hard_state, TOKEN)])

    def sync(self) -> list[int]:
        self.driver.drain()
        return [done.number for done in self.store.completions()]

    def body(self, base: int) -> bytes:
        return bytes(self.store.read(GROUP, Index(base)).body)

    def metas(self) -> list[tuple[int, int, int]]:
        """(term, base, count) of what recovery found."""
        found = self.recovered.get(GROUP)
        return [(m.term, m.base_index, m.count) for m in found.batches] if found else []


@pytest.fixture
def rig() -> Rig:
    return Rig()


def full(rig: Rig) -> None:
    rig.disk.capacity = rig.disk.used()


def batches_alive() -> int:
    gc.collect()
    return sum(type(thing) is Batch for thing in gc.get_objects())


def in_memory(store: WalStore, base: int) -> bool:
    return store._cache._groups[GROUP].by_base[base].batch is not None


# --- the ordinary life of a batch -----------------------------------------------------


def test_a_write_that_nobody_awaits_wakes_only_once_somebody_does(rig):
    wake = rig.store._wake = Mock()
    rig.store.await_writes(awaited=False)
    rig.append(batch_of(1, 1, b"one"))
    rig.driver.drain()
    assert wake.call_count == 0
    rig.store.await_writes(awaited=True)
    assert wake.call_count == 1
    rig.append(batch_of(1, 2, b"two"))
    assert (rig.sync(), wake.call_count) == ([1, 2], 2)


def test_copies_and_errors_wake_although_nobody_awaits_a_write(rig):
    last = 0
    while rig.store.head_number < 2:
        last += 1
        rig.append(batch_of(1, last, bytes(1000)))
        rig.sync()
    wake = rig.store._wake = Mock()
    rig.store.await_writes(awaited=False)
    rig.store.append_again(GROUP, [Index(1)])
    rig.sync()
    assert wake.call_count == 1
    rig.append(batch_of(1, last + 1, b"lost"))
    with patch.object(SegmentIO, "perform", side_effect=OSError(errno.EIO, "bad disk")):
        rig.sync()
    assert wake.call_count == 2
    assert isinstance(rig.store.failure, PoisonedLogError)


def test_a_batch_can_be_read_at_once_and_counts_as_stored_only_when_the_disk_says_so(rig):
    batch = batch_of(1, 1, b"one", b"two")
    assert rig.append(batch) == 1
    assert rig.store.read(GROUP, Index(1)) is batch
    assert rig.store.completions() == []
    assert rig.store.queued_bytes > 0
    assert rig.sync() == [1]
    assert rig.store.completions() == [], "a completion is told once"
    assert rig.store.queued_bytes == 0


def test_requests_complete_in_the_order_of_their_numbers(rig):
    numbers = [rig.append(batch_of(1, index, b"x")) for index in range(1, 600)]
    assert numbers == list(range(1, 600))
    assert rig.sync() == numbers


def test_a_restart_finds_the_same_bytes_term_vote_and_metadata(rig):
    batches = [batch_of(1, 1, b"a" * 30), batch_of(2, 2, b"b", b"c"), batch_of(2, 4, b"d" * 9_000)]
    for batch in batches:
        rig.append(batch, term=batch.meta.term)
    rig.sync()
    rig.reopen()
    assert rig.metas() == [(1, 1, 1), (2, 2, 2), (2, 4, 1)]
    assert rig.recovered[GROUP].hard_state == HardState(Term(2), NodeId(1))
    for batch in batches:
        found = rig.store.read(GROUP, batch.meta.base_index)
        assert (found.meta, found.header, bytes(found.body)) == (
            batch.meta,
            batch.header,
            bytes(batch.body),
        )


def test_one_request_stores_the_parts_of_several_groups(rig):
    writes = [
        GroupWrite(
            GroupId(g), None, (batch_of(1, 1, b"%d" % g, group=g),), HardState(Term(1)), TOKEN
        )
        for g in range(5)
    ]
    rig.store.append(writes)
    syncs = rig.disk.syncs
    assert rig.sync() == [1]
    assert rig.disk.syncs == syncs + 1, "one sync for all groups"
    rig.reopen()
    for g in range(5):
        assert bytes(rig.store.read(GroupId(g), Index(1)).body).endswith(b"%d" % g)


# --- cuts -----------------------------------------------------------------------------


def test_a_cut_of_batches_that_are_still_on_their_way_to_the_disk(rig):
    rig.append(batch_of(1, 1, b"kept"))
    rig.append(batch_of(1, 2, b"lost"), batch_of(1, 3, b"lost too"))
    rig.append(batch_of(2, 2, b"new"), cut=2, term=2)
    assert rig.body(2).endswith(b"new")
    with pytest.raises(KeyError):
        rig.body(3)
    assert rig.sync() == [1, 2, 3]
    assert rig.body(2).endswith(b"new")
    rig.reopen()
    assert rig.metas() == [(1, 1, 1), (2, 2, 1)]
    assert rig.body(2).endswith(b"new")


def test_a_cut_while_the_disk_holds_half_of_it(rig):
    rig.append(batch_of(1, 1, b"kept"), batch_of(1, 2, b"old"))
    rig.sync()
    rig.append(batch_of(1, 3, b"old in flight"))
    rig.append(cut=2, term=2)
    rig.append(batch_of(2, 2, b"new"), batch_of(2, 3, b"newer"))
    rig.sync()
    assert [rig.body(base)[-5:] for base in (1, 2, 3)] == [b"\0kept", b"\0\0new", b"newer"]
    rig.reopen()
    assert rig.metas() == [(1, 1, 1), (2, 2, 1), (2, 3, 1)]


def test_a_cut_in_the_middle_of_a_long_log_leaves_what_is_before_it(rig):
    for base in range(1, 200):
        rig.append(batch_of(1, base, b"%d" % base))
    rig.append(cut=150)
    rig.sync()
    assert max(rig.store._cache._groups[GROUP].by_base) == 149
    rig.append(batch_of(2, 150, b"new"))
    rig.sync()
    assert rig.body(149).endswith(b"149")
    assert rig.body(150).endswith(b"new")


# --- memory ---------------------------------------------------------------------------


def test_durable_batches_leave_memory_oldest_first_and_are_read_from_the_disk(rig, monkeypatch):
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", 8 * (1_000 + SLOT_BYTES))
    for base in range(1, 21):
        rig.append(batch_of(1, base, b"%03d" % base * 300))
    assert all(in_memory(rig.store, base) for base in range(1, 21)), "not durable: not forgotten"
    rig.sync()
    kept = [base for base in range(1, 21) if in_memory(rig.store, base)]
    assert kept == list(range(13, 21)), "eight batches of less than 1,000 bytes fit, nine do not"
    for base in range(1, 21):
        assert rig.body(base).endswith(b"%03d" % base * 300)


@pytest.mark.long(1, core=True)
def test_the_memory_of_many_small_batches_is_counted_with_what_surrounds_them(rig, monkeypatch):
    """A one-byte put is a batch of 100 bytes and half a KiB of Python objects."""
    budget = 200 * (SLOT_BYTES + 69)
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", budget)
    others = batches_alive()
    for base in range(1, 2_001):
        rig.append(batch_of(1, base, b"x"))
        if base % 100 == 0:
            rig.sync()
    assert sum(in_memory(rig.store, base) for base in range(1, 2_001)) <= 200
    assert batches_alive() - others < 320


def test_cut_batches_leave_memory_too(rig, monkeypatch):
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", 3_000)
    others = batches_alive()
    for term in range(1, 400):
        rig.append(batch_of(term, 1, b"x" * 500), cut=1 if term > 1 else None)
        rig.sync()
    assert batches_alive() - others < 10
    assert len(rig.store._cache._cached) < 10


# --- failures -------------------------------------------------------------------------


def fail_sync(operation: str, path: str) -> None:
    if operation == "datasync":
        raise OSError(errno.EIO, os.strerror(errno.EIO), path)


def test_a_failed_fsync_names_its_file_and_only_earlier_writes_complete(rig):
    rig.append(batch_of(1, 1, b"a"))
    assert rig.driver.pump()
    rig.disk.before = fail_sync
    rig.append(batch_of(1, 2, b"b"))
    rig.append(batch_of(1, 3, b"c"))
    assert rig.sync() == [1]
    assert isinstance(rig.store.failure, PoisonedLogError)
    assert "00000001.wal" in str(rig.store.failure)
    with pytest.raises(PoisonedLogError):
        rig.append(batch_of(1, 4, b"refused"))


def test_a_failure_of_the_logs_own_records_is_a_failure(rig):
    rig.sync()
    rig.reopen()
    rig.disk.before = fail_sync  # the OPEN record of this start is not written yet
    assert rig.sync() == []
    assert isinstance(rig.store.failure, PoisonedLogError)


def test_damage_on_the_disk_is_found_when_a_batch_is_read(rig, monkeypatch):
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", 0)
    rig.append(batch_of(1, 1, b"precious"))
    rig.sync()
    segment = f"{DIRECTORY}/00000001.wal"
    rig.disk.flip(segment, rig.disk.read(segment).index(b"precious"))
    with pytest.raises(CorruptLogError, match=r"00000001\.wal, byte"):
        rig.body(1)


def test_what_waits_when_the_log_is_closed_is_told_as_a_failure(rig):
    rig.append(batch_of(1, 1, b"a"))
    rig.driver.close = lambda: None  # the thread takes nothing any more
    rig.store.log.abort()
    assert rig.store.completions() == []
    assert isinstance(rig.store.failure, ClosedLogError)


# --- a full disk ----------------------------------------------------------------------


def test_a_full_disk_is_not_a_failure_and_everything_queued_is_stored_when_space_returns(rig):
    rig.append(batch_of(1, 1, b"a" * 5_000))
    rig.sync()
    full(rig)
    for base in range(2, 6):
        rig.append(batch_of(1, base, b"b" * 9_000))
    rig.sync()
    assert rig.store.space.disk_full
    assert rig.store.failure is None
    assert rig.body(1).endswith(b"a" * 5_000), "reads go on"
    assert rig.body(5).endswith(b"b" * 9_000)
    rig.disk.capacity = None
    rig.store.log.retry()
    assert rig.sync()
    assert not rig.store.space.disk_full
    rig.reopen()
    assert [base for _, base, _ in rig.metas()] == [1, 2, 3, 4, 5]


def test_a_disk_stays_full_until_something_was_stored_and_not_just_tried(rig):
    """A retry takes milliseconds to fail: a write taken in meanwhile would wait without an end."""
    rig.append(batch_of(1, 1, b"a" * 5_000))
    rig.sync()
    full(rig)
    rig.append(batch_of(1, 2, b"b" * 60_000))
    rig.sync()
    assert rig.store.space.disk_full
    rig.store.log.retry()
    assert rig.store.space.disk_full, "tried, but nothing is stored yet"
    rig.sync()
    rig.disk.capacity = None
    rig.store.log.retry()
    assert rig.store.space.disk_full
    assert rig.sync() == [2]
    assert not rig.store.space.disk_full


def test_a_disk_that_was_full_for_the_logs_own_work_only_is_not_full_for_ever(rig):
    """Nothing of ours waits, so no completion will come: the log's own word counts."""
    rig.append(batch_of(1, 1, b"a"))
    rig.sync()
    rig.store.log._committer.state = type(rig.store.log._committer.state).FULL
    assert rig.store.space.disk_full
    rig.store.log.retry()
    assert not rig.store.space.disk_full


# --- what pins segments, and moves ----------------------------------------------------

QUIET = GroupId(7)
FIRST = range(1, 4)


def quiet_and_busy(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Group 7 says three things; then group 0 fills several segments. Nothing stays in memory."""
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", 0)
    batches = tuple(batch_of(1, base, b"quiet %d" % base, group=QUIET) for base in FIRST)
    rig.store.append([GroupWrite(QUIET, None, batches, HardState(Term(1)), TOKEN)])
    keep_busy(rig, 1)


def keep_busy(rig: Rig, first: int) -> None:
    for base in range(first, first + 30):
        rig.append(batch_of(1, base, b"x" * 9_000))
    rig.sync()


def move(rig: Rig, *bases: int) -> None:
    rig.store.append_again(QUIET, [Index(base) for base in bases])


def quiet_bodies(rig: Rig) -> list[bytes]:
    return [bytes(rig.store.read(QUIET, Index(base)).body)[-1:] for base in FIRST]


def test_a_group_pins_the_segments_behind_its_oldest_batch_until_that_moves(rig, monkeypatch):
    assert rig.store.pinned_segments(QUIET) == 0
    quiet_and_busy(rig, monkeypatch)
    head = rig.store.log.head_number
    assert head > 4
    assert rig.store.pinned_segments(QUIET) == head - 1
    move(rig, 1, 2)
    assert rig.store.copying
    rig.sync()
    assert not rig.store.copying
    assert rig.store.pinned_segments(QUIET) == head - 1, "one batch is still there"
    move(rig, 3)
    rig.sync()
    assert rig.store.pinned_segments(QUIET) == 0
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]
    rig.reopen()
    assert rig.store.pinned_segments(QUIET) == 0
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]


def test_a_batch_is_readable_while_the_log_gives_back_where_it_lay(rig, monkeypatch):
    """The log's own thread may be done with the old segment before the main thread knows."""
    quiet_and_busy(rig, monkeypatch)
    rig.store.release(GROUP, Index(30), Term(1))
    rig.sync()
    assert rig.store.log.stats().segments > 4
    move(rig, 1, 2, 3)
    rig.driver.drain()
    assert rig.store.log.stats().segments == 1
    assert rig.store.copying, "not told yet"
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]
    assert rig.store.completions() == [], "a copy has no number"
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]
    assert all(slot.batch is None for slot in rig.store._cache._groups[QUIET].by_base.values())


def test_what_is_in_the_head_or_not_durable_is_not_copied(rig, monkeypatch):
    quiet_and_busy(rig, monkeypatch)
    move(rig, 1, 2, 3)
    rig.sync()
    copied = rig.store.log.stats().bytes_copied
    assert copied > 0
    fresh = batch_of(1, 4, b"fresh", group=QUIET)
    rig.store.append([GroupWrite(QUIET, None, (fresh,), None, TOKEN)])
    move(rig, 1, 2, 3, 4, 5)
    assert not rig.store.copying
    rig.sync()
    assert rig.store.log.stats().bytes_copied == copied


def test_a_cut_and_a_release_overtake_a_copy(rig, monkeypatch):
    quiet_and_busy(rig, monkeypatch)
    move(rig, 1, 2, 3)
    rig.store.append([GroupWrite(QUIET, Index(3), (), None, TOKEN)])
    rig.store.release(QUIET, Index(1), Term(1))
    rig.sync()
    assert rig.store.pinned_segments(QUIET) == 0
    keep_busy(rig, 31)
    pinned = rig.store.pinned_segments(QUIET)
    assert pinned > 0, "batch 2 lives"
    new = batch_of(2, 3, b"new", group=QUIET)
    rig.store.append(
        [GroupWrite(QUIET, Index(2), (batch_of(2, 2, b"n", group=QUIET), new), None, TOKEN)]
    )
    rig.sync()
    assert rig.store.pinned_segments(QUIET) == 0
    rig.reopen()
    assert [meta.term for meta in rig.recovered[QUIET].batches] == [2, 2]


def test_a_copy_keeps_what_was_in_memory_there(rig):
    batches = tuple(batch_of(1, base, b"quiet %d" % base, group=QUIET) for base in FIRST)
    rig.store.append([GroupWrite(QUIET, None, batches, None, TOKEN)])
    keep_busy(rig, 1)
    move(rig, 1, 2, 3)
    rig.sync()
    assert rig.store.read(QUIET, Index(2)) is batches[1]
    assert rig.store.pinned_segments(QUIET) == 0


def test_a_batch_that_moves_is_not_forgotten_half_way(rig, monkeypatch):
    batches = tuple(batch_of(1, base, b"quiet %d" % base, group=QUIET) for base in FIRST)
    rig.store.append([GroupWrite(QUIET, None, batches, None, TOKEN)])
    keep_busy(rig, 1)
    rig.store.release(GROUP, Index(30), Term(1))
    move(rig, 1, 2, 3)
    monkeypatch.setattr(node.storage.cache, "CACHE_BYTES_MAX", 0)
    assert rig.store.completions() == []
    rig.driver.drain()
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]
    rig.store.completions()
    assert all(slot.batch is None for slot in rig.store._cache._groups[QUIET].by_base.values())
    assert quiet_bodies(rig) == [b"1", b"2", b"3"]


def test_damage_is_found_by_moving(rig, monkeypatch):
    quiet_and_busy(rig, monkeypatch)
    segment = f"{DIRECTORY}/00000001.wal"
    rig.disk.flip(segment, rig.disk.read(segment).index(b"quiet 2"))
    with pytest.raises(CorruptLogError, match=r"00000001\.wal, byte"):
        move(rig, 1, 2, 3)
    assert not rig.store.copying


def test_a_batch_that_is_read_back_still_says_which_members_it_has() -> None:
    members = Membership((NodeId(1), NodeId(4)), outgoing=(NodeId(1), NodeId(2)))
    built = batch_builder(GroupId(0))(Term(3), Index(7), members)
    assert batch_of_record(Record(built.header, built.body)) == built
    plain = batch_builder(GroupId(0))(Term(3), Index(7), None)
    assert batch_of_record(Record(plain.header, plain.body)).membership is None
