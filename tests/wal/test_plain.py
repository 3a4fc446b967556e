"""`open_wal`: appends, replays and trims, also under faults, threads and signals."""

import gc
import json
import subprocess
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from itertools import count
from random import Random
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from dashboard.cli.repair.wal import stat
from tests.support.suites import first_by_default
from tests.wal.gate import Gate
from tests.wal.support import SMALL, cut_after, cut_power
from wal import (
    ClosedLogError,
    CorruptLogError,
    DiskFullError,
    IdentityMismatchError,
    LockedError,
    OsFilesystem,
    PoisonedLogError,
    ReleasedError,
    Wal,
    open_wal,
    recover,
)
from wal.cwal.convert import from_cwal, to_cwal
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.memory_disk import MemoryDisk
from wal.faults.power_cut import PowerCut
from wal.policy import policy_of_text
from wal.tools.repair import repair

DRIVERS = ["driver=thread", "driver=inline", "driver=pipeline"]
FIRST_SEGMENT = "/log/00000001.wal"


def opened(fs, policy=""):
    return open_wal("/log", policy_of_text(policy, SMALL), fs=fs)


def content(fs):
    recover(fs, "/log")  # the tools use the full index
    with opened(fs) as log:
        return list(log.replay())


def faulty():
    return FaultFilesystem(MemoryDisk(), FaultBoard())


@pytest.mark.parametrize(
    "policy",
    first_by_default([*DRIVERS, "naive", "buffered", "gather_us=100", "io=direct"], core=True),
)
def test_a_log_matches_a_list_across_trims_and_restarts(policy, monkeypatch):
    monkeypatch.setattr("wal.sparse._SPAN_BITS", 13)
    fs, rng, model, trimmed = MemoryDisk(), Random(policy), [], 0
    for _ in range(5):
        with opened(fs, policy) as log:
            for _ in range(40):
                assert (log.first_index, log.last_index) == (trimmed + 1, len(model))
                start = rng.randint(trimmed, len(model))
                assert list(log.replay(start + 1)) == model[start:]
                records = [rng.randbytes(rng.choice([0, 9, 5000])) for _ in range(rng.randrange(4))]
                model += zip(log.append_many(records), records, strict=True)
                if rng.random() < 0.3:
                    index = min(len(model), max(0, trimmed + rng.randint(-2, 12)))
                    log.trim(index)
                    trimmed = max(trimmed, index)
        assert content(fs) == model[trimmed:]
    assert not fs.exists(FIRST_SEGMENT)


def test_indexes_continue_after_everything_was_trimmed(fs):
    for index in (1, 2, 3):
        with opened(fs) as log:
            log.trim(log.last_index)
            assert list(log.replay()) == []
            assert log.append(bytes(50_000)) == index
            log.trim(index)
            with pytest.raises(ReleasedError, match=f"first_index is {index + 1}"):
                log.replay(index)


@pytest.mark.long(1, core=True)
def test_a_power_cut_at_any_operation_keeps_or_drops_only_the_call_in_flight():
    for operation in count(1):
        fs = MemoryDisk()
        log, after = opened(fs, "driver=inline"), []
        cut_after(fs, operation)
        with suppress(PowerCut):
            for step in range(12):
                records = [bytes([step]) * 7000] * 3
                before, after = after, [*after, *enumerate(records, 3 * step + 1)]
                log.append_many(records)
                before, after = after, after[2:]
                log.trim(2 * step + 2)
            break
        log.raw.abort()
        cut_power(fs, Random(operation))
        assert content(fs) in (before, after), operation
    assert operation > 50


def test_appends_during_a_sync_share_the_next_one_and_time_out_on_a_frozen_clock(monkeypatch):
    monkeypatch.setattr("time.monotonic_ns", lambda: 0)
    fs = Gate()
    with opened(fs, "gather_us=100") as log:
        log.append(b"first")
        syncs = log.stats().syncs
        fs.close_gate()
        try:
            log.submit([b"second"])
            fs.await_one()
            for _ in range(3):
                with pytest.raises(TimeoutError, match="may still be stored"):
                    log.append(b"late", timeout_s=0.001)
            last = log.submit([b"last"])
            assert list(log.replay()) == [(1, b"first")]
        finally:
            fs.open_gate()
        assert last.wait() == range(6, 7)
        assert log.stats().syncs == syncs + 2


def test_a_replay_skips_what_is_trimmed_meanwhile_and_fails_after_close():
    with open_wal("/log", "segment_bytes=256KiB,fill_step_bytes=64KiB", fs=MemoryDisk()) as log:
        for _ in range(20):
            log.append(bytes(40_000))
        reading = log.replay()
        next(reading)
        log.trim(17)
        for _ in range(20):
            log.append(b"x" * 40_000)
        assert list(reading) == [(index, bytes(40_000)) for index in (18, 19, 20)]
        reading = log.replay()
        next(reading)
    for call in (
        reading.__next__,
        log.replay,
        log.flush,
        lambda: log.append(b""),
        lambda: log.trim(1),
    ):
        with pytest.raises(ClosedLogError):
            call()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("driver", DRIVERS)
def test_threads_append_replay_and_trim_until_the_log_is_closed(tmp_path, driver):
    written, taken = {}, {}

    def write(rng):
        with suppress(ClosedLogError):
            while True:
                record = rng.randbytes(2000)
                written[log.append(record)] = record

    def read():
        with suppress(ClosedLogError):
            while True:
                assert all(written.get(index, each) == each for index, each in log.replay())
                log.flush()

    policy = policy_of_text(f"{driver},queue_bytes_max=5000", SMALL)
    with ThreadPoolExecutor(5) as pool, open_wal(tmp_path, policy) as log:
        workers = [pool.submit(read), *(pool.submit(write, Random(n)) for n in range(4))]
        while len(taken) < 500 and not any(each.done() for each in workers):
            taken.update(log.replay())
            log.trim(max(0, len(taken) - 3))
    for worker in workers:
        worker.result()
    with open_wal(tmp_path) as log:
        assert taken | dict(log.replay()) == written


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [1000, 40_000])
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_full_disk_refuses_appends_until_a_trim_frees_space(driver, size):
    fs, last = MemoryDisk(), 0
    fs.capacity = 300_000
    with opened(fs, driver) as log:
        with suppress(DiskFullError):
            while True:
                last = log.append(bytes(size))
        with pytest.raises(DiskFullError, match="stored nothing"):
            log.append(bytes(size))
    with opened(fs, driver) as log:
        with suppress(DiskFullError):
            for _ in range(300):
                log.trim(1)  # must not use up the reserve
        log.trim(last - 1)
        log.append(b"again")
    assert content(fs) == [(last, bytes(size)), (last + 1, b"again")]


def test_a_record_larger_than_a_segment_leaves_space_for_a_trim(fs):
    def fill_disk(operation, path):
        if operation == "rename":  # the record's own segment begins
            fs.capacity = fs.used()

    with opened(fs, "driver=inline") as log:
        log.append(b"keeps the first segment")
        fs.before = fill_disk
        log.trim(log.append(bytes(100_000)))
        assert fs.capacity is not None
    assert content(fs) == []


@pytest.mark.long(1, core=True)
def test_a_partly_written_record_is_reported_and_stored_when_space_returns():
    fs = faulty()
    with opened(fs, "naive") as log:
        fs.board.set(DiskFault("full", 600_000))
        with pytest.raises(DiskFullError, match="may still be stored"):
            log.append(b"queued")
        with pytest.raises(DiskFullError, match="stored nothing"):
            log.append(b"refused")
        fs.board.heal()
        log.append(b"next")
    assert content(fs) == [(1, b"queued"), (2, b"next")]


def test_after_a_failed_sync_the_log_must_be_opened_again():
    fs = faulty()
    with opened(fs) as log:
        log.append(b"kept")
        fs.board.set(DiskFault("fail", 600_000, times=1))
        for call in (lambda: log.append(b"unknown"), lambda: log.trim(1)):
            with pytest.raises(PoisonedLogError):
                call()
        assert list(log.replay()) == [(1, b"kept")]
    log = opened(fs, "buffered")
    log.append(b"not synced")
    fs.board.set(DiskFault("fail", 600_000, times=1))
    with pytest.raises(PoisonedLogError):
        log.close()
    assert content(fs)[0] == (1, b"kept")


def test_damage_is_reported_and_a_repair_keeps_the_records_behind_a_trimmed_one(fs):
    with opened(fs) as log:
        for record in (b"first", b"second", b"third"):
            log.append(record)
        log.trim(2)
        fs.flip(FIRST_SEGMENT, fs.read(FIRST_SEGMENT).index(b"second"))
        with pytest.raises(CorruptLogError, match="record 3 cannot be read"):
            list(log.replay())
    repair(fs, "/log")
    with opened(fs) as log:
        log.append(b"new")
    assert content(fs) == [(3, b"third"), (4, b"new")]


def test_the_tools_keep_a_trim_inside_an_append(tmp_path):
    fs, file, copy = OsFilesystem(), tmp_path / "file", tmp_path / "copy"
    with open_wal(tmp_path / "log", SMALL) as log:
        log.trim(log.append_many([b"a", b"b", b"c"])[0])
    to_cwal(fs, tmp_path / "log", file)
    from_cwal(fs, [file], copy)
    document = json.loads(CliRunner().invoke(stat, ["--json", str(copy)]).stdout)
    assert document["records"] == {"first": 2, "last": 3}


def test_the_directory_of_a_node_is_refused_and_unchanged(node):
    before = {path: path.is_file() and path.read_bytes() for path in node.rglob("*")}
    for place in (node, node / "wal"):
        with pytest.raises(IdentityMismatchError, match="a directory of its own"):
            open_wal(place)
    assert before == {path: path.is_file() and path.read_bytes() for path in node.rglob("*")}


@pytest.mark.long(1, core=True)
def test_opening_and_replaying_keep_nothing_per_record(tmp_path):
    with open_wal(tmp_path, "buffered,driver=inline") as log:
        for _ in range(5_000):
            log.append(bytes(300))
    tracemalloc.start()
    try:
        with open_wal(tmp_path) as log:
            tracemalloc.reset_peak()
            assert sum(1 for _ in log.replay()) == 5_000
            assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


FORKING_WRITER = """
import os, sys, wal
log = wal.open_wal(sys.argv[1])
ready, tell = os.pipe()
if not os.fork():
    try:
        log.append(b"child")
    except wal.ClosedLogError as error:
        log.close()
        print(error, flush=True)
    os.close(1), os.close(tell), sys.stdin.read(), os._exit(0)
os.close(tell), os.read(ready, 1)
while True:
    os.write(1, b"%d\\n" % log.append(b"parent"))
"""


@pytest.mark.process
@pytest.mark.long(1, core=True)
def test_a_killed_writer_loses_nothing_and_its_forked_child_keeps_no_lock(tmp_path):
    command, pipe = [sys.executable, "-c", FORKING_WRITER, tmp_path / "log"], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe) as writer:
        try:
            assert b"parent process" in writer.stdout.readline()
            lines = [writer.stdout.readline() for _ in range(50)]
            with pytest.raises(LockedError, match=str(writer.pid)):
                open_wal(tmp_path / "log")
        finally:
            writer.kill()
        writer.wait()
        with open_wal(tmp_path / "log") as log:
            assert log.last_index - len([*lines, *writer.stdout]) in (0, 1)
            assert {record for _, record in log.replay()} == {b"parent"}
        writer.communicate()


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("driver", DRIVERS)
def test_ctrl_c_at_any_call_of_an_append_or_trim_loses_nothing(driver, request):
    gc.disable()  # a finalizer would swallow the interrupt
    request.addfinalizer(gc.enable)
    for moment in count():
        fs, calls, stored = MemoryDisk(), count(), {}

        def interrupt(frame, event, _, calls=calls, moment=moment):
            if event in ("call", "c_return") and next(calls) == moment:
                raise KeyboardInterrupt

        with opened(fs, driver) as log:
            stored[log.append_many([b"old", b"before"])[1]] = b"before"
            with suppress(KeyboardInterrupt):
                sys.setprofile(interrupt)
                log.append(b"interrupted")
                log.trim(1)
                sys.setprofile(None)
                break
            with suppress(*[PoisonedLogError] * (driver == "driver=inline")):
                stored[log.append(b"after", timeout_s=60)] = b"after"
        assert stored.items() <= dict(content(fs)).items(), moment
    assert moment > 20


@pytest.mark.parametrize(
    "call",
    first_by_default([Wal.flush, Wal.close, lambda log: log.submit([b"behind a hole"])], core=True),
)
def test_the_next_call_reports_submitted_records_that_were_dropped(fs, call):
    with opened(fs, "driver=inline") as log:
        log.append_many([b"old", b"kept"])
        fs.capacity = fs.used()
        log.submit([bytes(100_000)])
        log.trim(1)
        fs.capacity = None
        with pytest.raises(DiskFullError, match="an earlier submit"):
            call(log)
    assert content(fs) == [(2, b"kept")]


@pytest.mark.parametrize("is_awaited", [False, True])
def test_close_reports_a_failed_submit_unless_its_wait_did(is_awaited):
    fs = faulty()
    with opened(fs) as log:
        log.flush()
        fs.board.set(DiskFault("fail", 600_000))
        pending = log.submit([b"unknown"])
        with pytest.raises(PoisonedLogError):
            pending.wait() if is_awaited else log.close()


def test_polling_a_submit_finds_new_space_and_makes_its_records_visible(fs):
    with opened(fs, "driver=inline") as log:
        fs.capacity = fs.used()
        pending = log.submit([bytes(100_000)])
        assert not pending.done
        fs.capacity = None
        assert pending.done
        assert log.last_index == 1


def test_a_queue_reads_a_large_append_only_once(fs, monkeypatch):
    with opened(fs, "driver=inline") as log:
        log.append_many(b"%d" % index for index in range(1, 51))
        monkeypatch.setattr(fs, "open_read", Mock(wraps=fs.open_read))
        for index in range(1, 51):
            assert next(log.replay()) == (index, b"%d" % index)
            log.trim(index)
        assert fs.open_read.call_count == 1


def test_a_replay_continues_when_a_tight_disk_shortens_its_trimmed_segment(fs):
    policy = "segment_bytes=256KiB,fill_step_bytes=64KiB,reserve_bytes=8KiB,driver=inline"
    with opened(fs, policy) as log:
        for _ in range(8):
            log.append(bytes(40_000))
        reading = log.replay()
        next(reading), next(reading)
        fs.capacity = fs.used()
        log.trim(7)
        assert [index for index, _ in reading] == [8]


def test_ctrl_c_behind_a_queued_trim_does_not_look_like_damage():
    def interrupt(frame, event, _):
        if event == "return" and frame.f_code.co_name == "insist":
            raise KeyboardInterrupt

    with opened(MemoryDisk()) as log:
        log.append(b"trimmed")
        sys.setprofile(interrupt)
        with pytest.raises(KeyboardInterrupt):
            log.trim(1)
        log.append(b"kept")
        assert list(log.replay()) == [(2, b"kept")]


def test_a_second_open_in_one_process_advises_to_close_the_first(tmp_path):
    with open_wal(tmp_path, SMALL), pytest.raises(LockedError, match=r"\(this one\); close"):
        open_wal(tmp_path)


def test_small_segments_need_no_other_setting():
    with open_wal("/log", "segment_bytes=64KiB", fs=MemoryDisk()) as log:
        assert log.raw.policy.fill_step_bytes == 64 << 10


def test_read_and_len_follow_appends_and_trims_and_an_empty_log_is_true():
    with opened(MemoryDisk()) as log:
        assert (len(log), bool(log)) == (0, True)
        log.append_many([b"a", b"", b"c"])
        log.trim(1)
        assert (len(log), log.read(3), log.read(2)) == (2, b"c", b"")
        assert [log.read_next(), log.read_next(3)] == [(2, b""), (3, b"c")]
        for read in (log.read, log.read_next):
            with pytest.raises(ReleasedError, match="record 1 was trimmed"):
                read(1)
        for index, problem in ((0, "numbered from 1"), (4, "past the end"), (-1, "between 0")):
            with pytest.raises(ValueError, match=problem):
                log.read(index)
        with pytest.raises(TimeoutError, match="no record arrived"):
            log.read_next(4, timeout_s=0.001)


def test_read_next_waits_for_an_append_or_for_close():
    def waiting(start):
        reads = [pool.submit(log.read_next, start, timeout_s=60) for _ in range(2)]
        while len(log._records.waiters) < 2:
            assert not wait(reads, 0.001).done
        return reads

    with ThreadPoolExecutor(2) as pool, opened(MemoryDisk()) as log:
        reads = waiting(None)
        log.append(b"job")
        assert [read.result() for read in reads] == [(1, b"job")] * 2
        reads = waiting(2)
    assert all(isinstance(read.exception(), ClosedLogError) for read in reads)


def test_a_read_of_a_record_that_is_trimmed_meanwhile_never_returns_the_next_one(tmp_path):
    with open_wal(tmp_path) as log:
        log.append_many([b"one", b"two"])
        read = log._records._reader.read

        def trim_after_reading(index):
            record = read(index)
            log.trim(1)
            return record

        log._records._reader.read = trim_after_reading
        with pytest.raises(ReleasedError):
            log.read(1)
