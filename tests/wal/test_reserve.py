"""A full disk still takes small records: the log keeps zeros for them, which no other program can use."""

from contextlib import closing
from dataclasses import replace

import pytest

from tests.wal.support import DIRECTORY, IDENTITY, SMALL, batch, fill_segments, open_log, spans
from wal import Log, OpenOptions, SyncPolicy
from wal.driver import InlineDriver
from wal.faults.memory_disk import MemoryDisk
from wal.filesystem import Space
from wal.frame import hard_state_record
from wal.pool import SEGMENT_BYTES_MIN
from wal.reserve import Reserve
from wal.segment import spare_name


def fill(fs: MemoryDisk) -> None:
    """Let another program take every free byte."""
    fs.capacity = fs.used()


def use_up(fs: MemoryDisk, log: Log, index: int) -> int:
    """Fill the disk, and write until the log notices it; return the next index."""
    fill(fs)
    while not log.disk_full:
        assert log.append([batch(index)]).durable
        index += 1
    return index


@pytest.mark.parametrize("before", range(1, 18, 2))
def test_terms_are_stored_on_a_full_disk_also_after_a_crash(fs: MemoryDisk, before: int) -> None:
    """Wherever the head stands in its segment."""
    log, _ = open_log(fs)
    use_up(fs, log, fill_segments(log, 1, before))
    for life in range(3):
        for term in range(1, 11):
            assert log.append([hard_state_record(0, 10 * life + term, 1, b"")]).durable
        fs.kill()
        fill(fs)
        log, found = open_log(fs)
        assert found.groups[0].term == 10 * life + 10


def test_the_reserve_takes_as_many_records_as_the_policy_says(fs: MemoryDisk) -> None:
    policy = SyncPolicy(fill_step_bytes=4096, reserve_bytes=1 << 20)
    log, _ = open_log(fs, policy=policy)
    log.append([batch(1)])
    fill(fs)
    index = 2
    while log.append([batch(index, size=1000)]).durable:
        index += 1
    assert log.stats().bytes_written > policy.reserve_bytes - 8192


def test_a_record_that_would_use_up_the_reserve_waits_for_space(fs: MemoryDisk) -> None:
    log, _ = open_log(fs)
    index = use_up(fs, log, 1)
    waiting = log.append([batch(index, size=10_000)])
    assert not waiting.durable
    assert log.prepared_bytes > SMALL.reserve // 2
    log.retry()
    assert not waiting.durable
    fs.capacity = None
    log.retry()
    assert waiting.durable
    assert not log.disk_full
    log.abort()
    assert spans(open_log(fs)[1])[-1] == (1, index, index)


def test_the_disk_is_full_until_the_reserve_is_whole_again(fs: MemoryDisk) -> None:
    """Nothing else asks for space, as the owner refuses writes meanwhile."""
    log, _ = open_log(fs)
    use_up(fs, log, 1)
    log.retry()
    assert log.disk_full
    fs.capacity = None
    log.retry()
    assert not log.disk_full
    assert log.prepared_bytes >= SMALL.reserve


def test_spare_files_are_given_up_when_only_the_reserve_of_the_disk_is_free(
    fs: MemoryDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, _ = open_log(fs, policy=replace(SMALL, spare_segments_max=4))
    following = fill_segments(log, 1, 40)
    log.release(0, following - 1, 1)
    assert log.stats().spares == 4
    monkeypatch.setattr(fs, "space", lambda path: Space(1 << 30, 1 << 30))
    log.look_at_disk()
    log.retry()
    assert log.stats().spares == 1
    assert log.prepared_bytes >= SMALL.reserve


def test_space_that_runs_out_while_the_writer_plans_changes_nothing_in_that_plan(fs, monkeypatch):
    """Another thread looks at the disk. A second spare of one name would be missing at its turn."""
    policy = SyncPolicy(fill_step_bytes=4096)
    log, _ = open_log(fs, policy=policy)
    log.append([batch(1)])
    log.abort()
    with closing(fs.open(f"{DIRECTORY}/{spare_name(0)}", create=True)) as spare:
        spare.zero_fill(0, policy.reserve)
    log, _ = open_log(fs, policy=policy)
    is_short = Reserve.is_short

    def then_the_disk_is_full(reserve, queued_bytes):
        short = is_short(reserve, queued_bytes)
        if short:
            monkeypatch.setattr(fs, "space", lambda _: Space(0, 0))
            log.look_at_disk()
        return short

    monkeypatch.setattr(Reserve, "is_short", then_the_disk_is_full)
    for index in range(2, 100):
        assert log.append([batch(index, size=100_000)]).durable
    assert log.stats().segments > 3


def test_the_writer_begins_with_the_segment_size_that_the_free_space_allows(monkeypatch):
    """Otherwise its first job takes megabytes of a disk that is nearly full."""
    fs, sizes = MemoryDisk(), []
    monkeypatch.setattr(fs, "space", lambda _: Space(0, 0))

    def make_driver(runner, on_complete):
        sizes.append(runner.committer.pool.segment_bytes)
        return InlineDriver(runner, on_complete)

    Log.open(fs, DIRECTORY, IDENTITY, OpenOptions(make_driver=make_driver))
    assert sizes == [SEGMENT_BYTES_MIN]


@pytest.mark.parametrize("before", range(30, 39))
@pytest.mark.parametrize("sizes", [[40_000], [100_000], [500] * 200], ids=["large", "huge", "many"])
def test_a_release_overtakes_records_that_wait_for_its_space(before: int, sizes: list[int]) -> None:
    fs = MemoryDisk()
    log, _ = open_log(fs)
    first = fill_segments(log, 1, before)
    fill(fs)
    waiting = [log.append([batch(index, size=size)]) for index, size in enumerate(sizes, first)]
    assert not waiting[-1].durable
    log.release(0, first - 1, 1)
    for _ in range(3):
        log.look_at_disk()
        log.retry()
    assert waiting[-1].durable
    fs.kill()
    assert spans(open_log(fs)[1]) == [(1, i, i) for i in range(first, first + len(sizes))]


def test_a_release_does_not_overtake_the_entries_that_it_releases(fs: MemoryDisk) -> None:
    log, _ = open_log(fs)
    index = use_up(fs, log, 1)
    log.append([batch(index, size=40_000)])
    release = log.release(0, index, 1)
    log.retry()
    assert not release.durable
    fs.capacity = None
    log.retry()
    assert release.durable


@pytest.mark.parametrize("mib", [7, 20], ids=["current segment", "spare"])
def test_a_log_without_entries_keeps_only_its_reserve_on_a_full_disk(mib: int) -> None:
    fs = MemoryDisk()
    log, _ = open_log(fs, policy=SyncPolicy(segment_bytes=16 << 20))
    for index in range(1, mib + 1):
        log.append([batch(index, size=1 << 20)])
    log.release(0, mib - 1, 1)
    fill(fs)
    log.look_at_disk()
    log.release(0, mib, 1)
    log.retry()
    assert log.reserve_bytes <= log.prepared_bytes < fs.used() <= 2 * log.reserve_bytes
    fs.kill()
    assert open_log(fs)[1].groups[0].released_index == mib


@pytest.mark.parametrize("size", [15_000, 31_000, 100_000])
def test_a_large_record_does_not_leave_an_idle_log_without_its_reserve(size: int) -> None:
    log, _ = open_log(MemoryDisk())
    for index in range(1, 10):
        log.append([batch(index, size=size)])
        assert log.prepared_bytes >= SMALL.reserve // 2


@pytest.mark.parametrize(
    "sizes",
    [[100_000], [1] * 1_000, [SMALL.segment_bytes - 5_000, SMALL.reserve - 400]],
    ids=["its own segment", "many in one write", "as large as the spare"],
)
def test_batches_that_begin_a_segment_leave_space_for_deletes_and_a_release(fs, sizes):
    log, _ = open_log(fs)
    log.append([batch(1)])
    fs.before = lambda operation, _: operation == "rename" and fill(fs)
    log.append([batch(index, size=size) for index, size in enumerate(sizes, 2)])
    assert log.disk_full
    assert log.prepared_bytes > SMALL.reserve // 4
    release = log.release(0, 1, 1)
    log.retry()
    assert release.durable


def test_a_spare_that_got_no_space_is_no_reserve_after_a_restart(fs):
    fs.capacity = SMALL.segment_bytes
    log, _ = open_log(fs)
    while not log.disk_full:
        log.append([batch(log.next_index(0), size=1_000)])
    assert fs.read(f"{DIRECTORY}/{spare_name(0)}") == b""
    fs.kill()
    assert open_log(fs)[0].disk_full


def test_batches_leave_space_for_a_release_in_a_small_reserve(fs):
    log, _ = open_log(fs)
    index = use_up(fs, log, 1)
    # The first batch is small enough to be admitted, and the second shares its write.
    log.append([batch(index, size=100), batch(index + 1, size=log.prepared_bytes - 340)])
    release = log.release(0, 1, 1)
    log.retry()
    assert release.durable
