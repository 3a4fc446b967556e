"""Each optimisation is one field of the policy: what it does to the disk, and what it promises."""

import errno
import random
import time
from pathlib import Path

import pytest

from tests.wal.rig import Rig, policy
from tests.wal.stepped import step_log
from tests.wal.support import (
    DIRECTORY,
    IDENTITY,
    POLICIES,
    SMALL,
    Refusal,
    batch,
    cut_power,
    open_log,
    spans,
    uids,
)
from wal import Log, OpenOptions, OsFilesystem, SegmentIO, SyncPolicy, recover
from wal.committer import JOBS_MAX
from wal.faults.memory_disk import MemoryDisk, MemoryFile
from wal.operations import DropCache, StartWriteback, Sync, Write
from wal.policy import needs, policy_of_text, with_fallbacks
from wal.preallocation import DROP_STEP_BYTES

MS = 1_000_000
Advice = tuple[str, int, int]
"""What a file was advised: the method, the offset and the length."""


@pytest.fixture
def advice(monkeypatch: pytest.MonkeyPatch) -> list[Advice]:
    """What the files of disks in memory are told about the page cache."""
    told: list[Advice] = []

    def listen(name: str) -> None:
        original = getattr(MemoryFile, name)

        def advise(file: MemoryFile, offset: int, length: int) -> None:
            told.append((name, offset, length))
            original(file, offset, length)

        monkeypatch.setattr(MemoryFile, name, advise)

    listen("drop_cache")
    listen("start_writeback")
    return told


# ---- what is written and synced --------------------------------------------------------------


def test_the_naive_log_writes_and_syncs_every_record_however_many_wait() -> None:
    rig = Rig("naive")
    rig.append(20)
    assert rig.pump() == 20
    assert rig.calls() == ["pwritev", "sync"] * 20


def test_natural_batching_writes_and_syncs_once_what_waits() -> None:
    rig = Rig("natural")
    rig.append(20)
    assert rig.pump() == 1
    assert rig.calls() == ["pwritev", "datasync"]


def test_a_group_by_count_is_written_when_it_is_full_and_holds_no_more() -> None:
    rig = Rig("gather_us=10000,gather_records=10")
    handles = rig.append(9)
    assert rig.pump() == 0
    handles += rig.append(16)
    assert rig.pump() == 2
    assert rig.calls() == ["pwritev", "datasync"] * 2
    assert [handle.durable for handle in handles] == [True] * 20 + [False] * 5


def test_a_group_by_bytes_is_written_when_it_is_large_enough() -> None:
    rig = Rig("gather_us=10000,gather_bytes=4096")
    handles = rig.append(20)
    size = handles[0].size
    assert size * 20 < 4096
    assert rig.pump() == 0
    handles += rig.append(2)
    assert rig.pump() == 1
    assert sum(handle.durable for handle in handles) == 4096 // size
    assert rig.calls() == ["pwritev", "datasync"]


def test_a_group_by_time_is_written_when_it_has_waited_long_enough() -> None:
    rig = Rig("gather_us=3000")
    rig.now_ns = 7 * MS
    (first,) = rig.append()
    assert rig.pump() == 0
    assert rig.committer.wake_at_ns == 10 * MS
    rig.now_ns = 10 * MS - 1
    (second,) = rig.append()
    assert rig.pump() == 0
    rig.now_ns += 1
    assert rig.pump() == 1
    assert first.durable
    assert second.durable
    assert rig.committer.wake_at_ns is None
    rig.append()
    assert rig.pump() == 0
    assert rig.committer.wake_at_ns == 13 * MS, "the next group has a time of its own"


def test_a_flush_ends_the_gathering_and_so_does_a_clean_stop() -> None:
    rig = Rig("gather_us=1000000,gather_records=100")
    (waiting,) = rig.append()
    assert rig.pump() == 0
    flushed = rig.log.flush(context="f")
    assert rig.pump() == 1
    assert rig.calls() == ["pwritev", "datasync"]
    assert waiting.durable
    assert flushed.durable
    rig.append()
    assert rig.pump() == 0, "a flush is for what was there before it"
    assert rig.log.seal_and_close()
    assert len(rig.reopened()) == 2


def test_a_flush_of_a_log_with_nothing_to_do_completes() -> None:
    rig = Rig("natural")
    handles = [rig.log.flush(context="f"), rig.log.flush(context="f")]
    assert rig.pump() == 1
    assert all(handle.durable for handle in handles)
    assert rig.log.stats().frames == 1, "a flush is no record"


def test_a_group_needs_a_clock() -> None:
    with pytest.raises(ValueError, match="needs OpenOptions"):
        open_log(MemoryDisk(), policy=policy("gather_us=1000,driver=thread"))


# ---- buffered --------------------------------------------------------------------------------


def test_a_buffered_log_completes_what_is_written_and_says_that_it_is_not_durable() -> None:
    rig = Rig("buffered")
    handles = rig.append(5)
    rig.pump()
    assert rig.calls() == ["pwritev"]
    assert all(handle.complete and not handle.durable for handle in handles)
    stats = rig.log.stats()
    assert stats.durable < stats.head
    flushed = rig.log.flush(context="f")
    rig.pump()
    assert flushed.durable
    assert rig.calls() == ["datasync"]
    assert rig.log.stats().durable == rig.log.stats().head


def test_a_buffered_log_syncs_a_segment_before_the_next_one_begins() -> None:
    rig = Rig("buffered,prepare=append")
    while rig.committer.head.number == 1:
        rig.append(size=8000)
        rig.pump()
    calls = rig.calls()
    assert calls[-4:] == ["datasync", "create", "sync_dir", "pwritev"]
    assert "datasync" not in calls[:-4]
    assert rig.log.stats().durable >> 32 == 1


def test_a_buffered_log_syncs_before_it_gives_a_segment_back() -> None:
    """A RELEASE that a power cut takes back must not have cost the segment that it names."""
    rig = Rig("buffered")
    while rig.committer.head.number < 3:
        rig.append(size=8000)
        rig.pump()
    rig.calls()
    rig.log.release(0, rig.next_index - 1, 1)
    rig.pump()
    calls = rig.calls()
    assert calls[:2] == ["pwritev", "datasync"]
    assert "rename" in calls[2:]
    assert rig.log.stats().segments == 1


def test_a_clean_stop_of_a_buffered_log_is_durable() -> None:
    rig = Rig("buffered")
    rig.append(3)
    assert rig.log.seal_and_close()
    rig.fs.before = lambda operation, path: None
    cut_power(rig.fs, random.Random(1))
    found = recover(rig.fs, DIRECTORY)
    assert found.sealed
    assert len(spans(found)) == 3


def test_a_buffered_log_asks_for_the_writing_of_what_is_dirty(advice: list[Advice]) -> None:
    rig = Rig("buffered,writeback_bytes=8192,prepare=append")
    before = rig.committer.head.offset
    for _ in range(6):
        rig.append(size=4000)
        rig.pump()
    assert [kind for kind, _, _ in advice] == ["start_writeback"] * 3
    covered = advice[-1][1] + advice[-1][2]
    assert covered == rig.committer.head.offset
    assert advice[0][1] <= before


# ---- how the file is written -----------------------------------------------------------------


def test_o_dsync_makes_a_write_durable_without_a_second_call() -> None:
    rig = Rig("sync=o_dsync")
    handles = rig.append(3)
    job = rig.committer.next_job()
    assert job is not None
    assert rig.driver.runner.perform(job) is None
    rig.driver.runner.finish(job, None)
    assert [type(operation) for operation in job.operations] == [Write]
    assert job.syncs == 1
    assert all(handle.durable for handle in handles)


def test_direct_writes_cover_whole_blocks_and_keep_what_stood_there() -> None:
    """`MemoryFile` refuses any other; what a reader finds is what a cached log would hold."""
    direct, cached = Rig("io=direct,prepare=append"), Rig("prepare=append")
    for size in (1, 100, 3000, 3900, 5, 9000, 4096 - 200, 70):
        for rig in (direct, cached):
            rig.append(size=size)
            rig.pump()
    for name in cached.fs.listdir(DIRECTORY):
        content = cached.fs.read(f"{DIRECTORY}/{name}")
        block = direct.fs.read(f"{DIRECTORY}/{name}")
        assert block[: len(content)] == content
        assert not any(block[len(content) :])
        assert len(block) % 4096 == 0 or name == "LOCK"


def test_a_direct_log_goes_on_behind_a_tail_that_fills_no_block() -> None:
    rig = Rig("io=direct")
    rig.append(3)
    rig.pump()
    rig.fs.kill()
    again = Rig("io=direct", rig.fs)
    assert again.committer.head.offset % 4096
    again.append(2)
    again.pump()
    assert [last for _, _, last in again.reopened()] == [1, 2, 3, 4, 5]


def test_a_recycled_segment_is_overwritten_in_blocks_too() -> None:
    rig = Rig("io=direct")
    for _ in range(40):
        rig.append(size=8000)
        rig.pump()
        rig.log.release(0, max(0, rig.next_index - 4), 1)
        rig.pump()
    assert rig.log.stats().segments_recycled >= 2
    assert rig.reopened()[-1] == (1, 40, 40)


def test_fallocate_reserves_in_steps() -> None:
    rig = Rig("prepare=fallocate")
    assert len(rig.fs.read(f"{DIRECTORY}/00000001.wal")) == SMALL.fill_step_bytes
    rig.append(size=20_000)
    rig.pump()
    assert rig.calls() == ["allocate", "pwritev", "datasync"]
    assert len(rig.fs.read(f"{DIRECTORY}/00000001.wal")) == 2 * SMALL.fill_step_bytes


def test_what_is_durable_leaves_the_page_cache_and_the_tail_block_stays(
    advice: list[Advice],
) -> None:
    big = SyncPolicy(segment_bytes=4 << 20, fill_step_bytes=1 << 20, page_cache="drop")
    fs = MemoryDisk()
    log, _ = open_log(fs, policy=big)
    for index in range(1, 80):
        log.append([batch(index, size=100_000)])
    dropped = [(start, start + length) for kind, start, length in advice if kind == "drop_cache"]
    assert len(dropped) >= 5
    ends = [end for _, end in dropped]
    assert all(start in (0, *ends) for start, _ in dropped), "nothing is left out"
    assert all(end % 4096 == 0 or end > 3 << 20 for end in ends), "but at a segment's end"
    log.abort()


def test_what_waits_for_a_sync_stays_in_the_page_cache(fs: MemoryDisk) -> None:
    text = "driver=pipeline,page_cache=drop,prepare=append"
    big = policy_of_text(text, SyncPolicy(segment_bytes=8 << 20))
    log, _ = step_log(fs, big, draw_uid=uids())
    jobs = []
    for index in range(1, 4):
        log.append([batch(index, size=DROP_STEP_BYTES)], context="c")
        jobs.append(log._committer.next_job())
    dropped = [
        each for job in jobs if job for each in job.operations if isinstance(each, DropCache)
    ]
    assert dropped == []
    assert jobs[0] is not None
    log._committer.done(jobs[0])
    log.append([batch(4)], context="c")
    job = log._committer.next_job()
    assert job is not None
    (drop,) = [each for each in job.operations if isinstance(each, DropCache)]
    assert drop.length == (log._committer.head.durable & 0xFFFF_FFFF) & ~4095


# ---- several jobs under way ------------------------------------------------------------------


def test_jobs_under_way_complete_up_to_the_one_that_was_synced() -> None:
    rig = Rig("driver=pipeline")
    handles, jobs = [], []
    for _ in range(3):
        handles += rig.append()
        job = rig.committer.next_job()
        assert job is not None
        jobs.append(job)
    completed = rig.committer.done(jobs[1])
    assert completed == handles[:2]
    assert rig.committer.head.durable == jobs[1].end
    assert [handle.durable for handle in handles] == [True, True, False]
    assert rig.committer.done(jobs[2]) == handles[2:]


def test_a_segment_begins_only_when_nothing_is_under_way() -> None:
    rig = Rig("driver=pipeline,reserve_bytes=0")
    jobs = []
    for _ in range(20):
        rig.append(size=15_000)
        if (job := rig.committer.next_job()) is None:
            break
        jobs.append(job)
    assert rig.committer.head.number == 1
    assert len(jobs) == 4, "four of 15,104 bytes find room in 64 KiB"
    rig.committer.done(jobs[-1])
    assert rig.committer.next_job() is not None
    assert rig.committer.head.number == 2


def test_so_many_jobs_are_under_way_and_no_more() -> None:
    rig = Rig("driver=pipeline")
    for _ in range(JOBS_MAX):
        rig.append()
        assert rig.committer.next_job() is not None
    rig.append()
    assert rig.committer.next_job() is None


def test_a_flush_between_buffered_jobs_is_known_to_be_durable() -> None:
    """The marker is a job that syncs nothing; the flush before it did."""
    rig = Rig("driver=pipeline,commit=buffered")
    (first,) = rig.append()
    flushed = rig.log.flush(context="f")
    one = rig.committer.next_job()
    (second,) = rig.append()
    two = rig.committer.next_job()
    assert one is not None
    assert two is not None
    assert not any(isinstance(operation, Sync) for operation in two.operations)
    rig.committer.done(two)
    assert first.durable
    assert flushed.durable
    assert second.complete
    assert not second.durable


# ---- capabilities ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "capability"),
    [
        ("io=direct", "o_direct"),
        ("sync=o_dsync", "o_dsync"),
        ("page_cache=drop", "fadvise"),
        ("buffered,writeback_bytes=65536", "sync_file_range"),
        ("prepare=fallocate", "fallocate"),
    ],
)
def test_what_a_file_system_cannot_do_is_named_and_not_faked(text: str, capability: str) -> None:
    wanted = policy(text)
    assert needs(wanted) == (capability,)
    fs = MemoryDisk()
    log, _ = open_log(fs, policy=wanted)
    assert log.stats().missing == ()
    log.abort()
    fs.can -= {capability}
    log, _ = open_log(fs, policy=wanted)
    (missing,) = log.stats().missing
    assert missing.capability == capability
    assert str(missing).startswith(f"{capability} is not available here: ")
    log.append([batch(1)]).wait(0)
    log.abort()
    kept, _ = with_fallbacks(wanted, fs.can)
    assert needs(kept) == ()
    assert spans(recover(fs, DIRECTORY)) == [(1, 1, 1)]


def test_the_default_policy_asks_a_file_system_for_nothing() -> None:
    assert needs(SyncPolicy()) == ()


def test_the_real_file_system_says_what_it_can_do_and_leaves_nothing_behind(tmp_path: Path) -> None:
    found = OsFilesystem().capabilities(str(tmp_path))
    assert list(tmp_path.iterdir()) == []
    assert {"o_dsync", "fallocate", "fadvise"} <= found, "every Linux file system of ours"


def test_a_directory_that_cannot_be_tried_says_so(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        OsFilesystem().capabilities(str(tmp_path / "absent"))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", POLICIES)
def test_every_policy_holds_a_log_on_the_real_file_system(name: str, tmp_path: Path) -> None:
    """Whatever of it works there: what does not is named, and the log is whole all the same."""
    wanted, fs = policy(POLICIES[name]), OsFilesystem()
    options = OpenOptions(wanted, clock=time.monotonic_ns)
    log, _ = Log.open(fs, str(tmp_path / "wal"), IDENTITY, options)
    asked = {missing.capability for missing in log.stats().missing}
    assert asked == set(needs(wanted)) - fs.capabilities(str(tmp_path))
    for index in range(1, 60):
        log.append([batch(index, size=3000)])
        if index % 20 == 0:
            log.flush().wait(20)
            log.release(0, index - 5, 1)
    assert log.seal_and_close()
    log, found = Log.open(fs, str(tmp_path / "wal"), IDENTITY, options)
    assert found.sealed
    assert spans(found)[-1] == (1, 59, 59)
    log.append([batch(60)])
    log.flush().wait(20)
    log.abort()
    assert spans(recover(fs, str(tmp_path / "wal")))[-1] == (1, 60, 60)


def test_calls_are_counted_where_they_are_made(tmp_path: Path) -> None:
    fs = OsFilesystem()
    log, _ = open_log(fs, tmp_path / "wal", policy=policy("naive"))
    writes, syncs = fs.calls.writes, fs.calls.syncs
    for index in range(1, 11):
        log.append([batch(index)])
    assert (fs.calls.writes - writes, fs.calls.syncs - syncs) == (10, 10)
    log.abort()


# ---- full disks ------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["o_dsync", "direct", "pipeline", "buffered"])
def test_a_full_disk_keeps_the_job_under_every_policy(name: str) -> None:
    rig = Rig(f"{POLICIES[name]},prepare=append")
    rig.fs.before = refusal = Refusal("pwritev", errno.ENOSPC)
    handles = rig.append(2)
    rig.pump()
    assert rig.log.disk_full
    refusal.lifted = True
    rig.log.retry()
    rig.pump()
    assert all(handle.complete for handle in handles)
    assert len(rig.reopened()) == 2


def test_advice_is_an_operation_that_needs_a_file_that_takes_it(advice: list[Advice]) -> None:
    fs = MemoryDisk()
    fs.mkdirs(DIRECTORY)
    fs.put(f"{DIRECTORY}/a", b"x" * 8192)
    io = SegmentIO(fs, DIRECTORY)
    io.perform(DropCache("a", 0, 4096))
    io.perform(StartWriteback("a", 0, 4096))
    assert advice == [("drop_cache", 0, 4096), ("start_writeback", 0, 4096)]
    io.close()
