"""A wrong argument raises a clear error at the call, and the log stays usable."""

import ctypes
import math
import struct
from array import array

import pytest

from tests.wal.gate import Gate
from tests.wal.support import SMALL
from wal import (
    Kind,
    Log,
    LogIdentity,
    OpenOptions,
    Record,
    RecordHeader,
    RecordTooLargeError,
    SyncPolicy,
    batch_record,
    hard_state_record,
    open_wal,
    recover,
)
from wal.arguments import as_timeout
from wal.bounds import checked_records
from wal.compression import Codec, compress, decompress
from wal.cwal.format import CwalStop
from wal.cwal.reader import read_file
from wal.cwal.writer import AsyncCwalWriter, CwalOptions, CwalWriter
from wal.faults.faults import DiskFault, FaultBoard
from wal.faults.filesystem import FaultFilesystem
from wal.faults.memory_disk import MemoryDisk
from wal.frame import SharedRecord, batch_of_bytes, record_of, truncate_record

OWNER = LogIdentity(bytes(16), 1)
BUFFERS = [
    array("d", [1, 2, 3]),
    memoryview(array("d", [1, 2, 3])),
    memoryview(b"abcdef").cast("B", (2, 3)),
    memoryview(b"abcdef")[::2],
    bytearray(b"abc"),
]


@pytest.mark.parametrize("buffer", BUFFERS, ids=range(len(BUFFERS)))
def test_any_buffer_is_stored_as_its_bytes(buffer):
    fs, plain = MemoryDisk(), bytes(buffer)
    assert batch_record(0, 1, 1, [buffer]) == batch_record(0, 1, 1, [plain])
    assert record_of(RecordHeader(Kind.BATCH), buffer) == record_of(RecordHeader(Kind.BATCH), plain)
    with open_wal("/log", SMALL, fs=fs) as log:
        log.append(buffer)
        log.append_many([buffer])
        assert list(log.replay()) == [(1, plain), (2, plain)]
    for kind in (CwalWriter, AsyncCwalWriter):
        writer = kind(fs, ["/file"])
        writer.append(buffer)
        writer.close()
    assert [entry.data for entry in read_file(fs, "/file", CwalStop())] == [plain, plain]


def test_compressed_floats_are_restored():
    floats = memoryview(array("d", [1] * 1000))
    assert decompress(Codec.LZ4, compress(Codec.LZ4, floats), 8000) == bytes(floats)


def test_a_buffer_that_changes_while_it_is_queued_is_stored_as_it_was():
    fs, record = Gate(), batch_record(0, 1, 1, [b"before"])
    body = bytearray(record.body)
    fs.close_gate()
    log, _ = Log.open(fs, "/log", OWNER, OpenOptions(SMALL))
    fs.await_one()
    handle = log.append([Record(record.header, memoryview(body).toreadonly())])
    body[-1] = 0
    fs.open_gate()
    handle.wait()
    log.seal_and_close()
    assert recover(fs, "/log").groups[0].last_index == 1


def test_a_shared_record_is_stored_without_a_copy():
    fs, record = MemoryDisk(), batch_record(0, 1, 1, [b"a", b"b"])
    shared = SharedRecord(record.header, memoryview(bytearray(record.body)))
    assert checked_records([shared])[0].body is shared.body
    log, _ = Log.open(fs, "/log", OWNER, OpenOptions(SMALL))
    log.append([shared]).wait()
    log.seal_and_close()
    assert recover(fs, "/log").groups[0].last_index == 2


def test_an_entry_of_four_gib_is_too_large():
    class FourGib(bytes):
        def __len__(self):
            return 1 << 32

    with pytest.raises(RecordTooLargeError, match="4 GiB"):
        batch_of_bytes(0, 1, 1, [FourGib()])


def test_a_header_that_does_not_pack_fails_also_if_no_field_is_to_blame():
    class WrongOnce:
        values = iter((-1, 0))

        def __index__(self):
            return next(self.values)

    with pytest.raises(struct.error):
        RecordHeader(Kind.BATCH, term=WrongOnce()).pack()


WRONG_FOR_LOG = {
    "result of batch_record, not bytes": lambda log: log.append([b"x"]),
    "a list of results": lambda log: log.append(batch_record(0, 1, 4, [b"x"])),
    "must not be empty": lambda log: log.append([]),
    "invalid header": lambda log: log.append([Record(bytes(64))]),
    "kind 5": lambda log: log.append([record_of(RecordHeader(Kind.CHECKPOINT))]),
    "no vote": lambda log: log.append([record_of(RecordHeader(Kind.HARD_STATE))]),
    "expected 4": lambda log: log.append([batch_record(0, 1, 1, [b"x"])]),
    "index 2 is inside a batch": lambda log: log.release(0, 2, 1),
    "index 5 is inside a batch": lambda log: log.append(
        [batch_record(0, 1, 4, [b"x", b"y"]), truncate_record(0, 5)]
    ),
    "overwrites": lambda log: log.append_again([batch_record(0, 1, 1, [b"x"])]),
    "index must be between": lambda log: log.release(0, -1, 1),
    "a BatchRef": lambda log: log.read(0, 1),
    "a SyncPolicy": lambda log: log.change_policy("buffered"),
    "on_complete": lambda log: log.flush("context").wait(),
}
WRONG_FOR_WAL = {
    "encode": lambda log: log.append("text"),
    "bytes, not int": lambda log: log.append(3),
    "a list of bytes": lambda log: log.append_many(b"abc"),
    "not NoneType": lambda log: log.append_many([b"a", None]),
    "timeout_s": lambda log: log.append(b"a", timeout_s=float("nan")),
    "index 2 is past the end": lambda log: log.trim(2),
    "not bool": lambda log: log.trim(True),
    "start must be": lambda log: log.replay(-1),
}
WRONG_AT_START = {
    "directory must not be empty": lambda fs: open_wal("", fs=fs),
    "unknown log policy": lambda fs: open_wal("/log", "fast", fs=fs),
    "recovery": lambda fs: open_wal("/log", recovery="stict", fs=fs),
    "a file system": lambda _: Log.open(MemoryDisk, "/log", OWNER),
    "a LogIdentity": lambda fs: Log.open(fs, "/log", None),
    "identity must be a LogIdentity": lambda fs: recover(fs, "/log", bytes(16)),
    "on_progress must be a function": lambda fs: recover(fs, "/log", on_progress=True),
    "a RecordHeader": lambda _: record_of(Kind.BATCH, b"x"),
    "OpenOptions, not SyncPolicy": lambda fs: Log.open(fs, "/log", OWNER, SMALL),
    "result of clock": lambda fs: Log.open(fs, "/log", OWNER, OpenOptions(clock=float)),
    "cluster_id": lambda _: LogIdentity("sixteen letters!", 1),
    "node": lambda _: LogIdentity(bytes(16), -1),
    "segment_bytes": lambda _: SyncPolicy(segment_bytes="64M"),
    "term must be an integer": lambda _: batch_record(0, 1.0, 1, [b"x"]),
    "vote": lambda _: hard_state_record(0, 1, None),
    "a list of paths": lambda fs: CwalWriter(fs, "file"),
    "behind_damage": lambda _: CwalOptions(behind_damage="refuses"),
    "kind": lambda _: DiskFault("ful", 1),
    "delay_ms": lambda _: DiskFault("slow", 1, delay_ms="5"),
    "quota": lambda _: DiskFault("full", 1, quota="1MiB"),
    "for_ms": lambda _: DiskFault("full", "5s"),
    "a DiskFault": lambda _: FaultBoard().set("full"),
    "a FaultBoard": lambda fs: FaultFilesystem(fs, None),
}


@pytest.mark.parametrize("text", WRONG_FOR_LOG)
def test_a_log_stays_usable_after_a_wrong_argument(fs, text):
    log, _ = Log.open(fs, "/log", OWNER, OpenOptions(SMALL))
    try:
        log.append([batch_record(0, 1, 1, [b"a", b"b", b"c"])]).wait()
        with pytest.raises((TypeError, ValueError), match=text):
            WRONG_FOR_LOG[text](log)
        log.append([batch_record(0, 1, log.next_index(0), [b"d"])]).wait()
    finally:
        log.seal_and_close()
    assert recover(fs, "/log").groups[0].last_index == 4


@pytest.mark.parametrize("text", WRONG_FOR_WAL)
def test_a_wrong_argument_changes_no_records(text):
    with open_wal("/log", SMALL, fs=MemoryDisk()) as log:
        log.append(b"a")
        with pytest.raises((TypeError, ValueError), match=text):
            WRONG_FOR_WAL[text](log)
        log.append(b"b")
        assert list(log.replay()) == [(1, b"a"), (2, b"b")]


@pytest.mark.parametrize("text", WRONG_AT_START)
def test_a_wrong_setting_creates_no_file(fs, text):
    with pytest.raises((TypeError, ValueError), match=text):
        WRONG_AT_START[text](fs)
    assert (fs.names, fs.directories) == ({}, {"/"})


class Sixty:
    """An integer of another library, such as NumPy."""

    def __index__(self):
        return 60


def test_unusual_arguments_that_releases_accepted_still_work():
    fs, entries = MemoryDisk(), (ctypes.c_char_p * 1)(b"a")
    assert as_timeout(Sixty()) == 60
    assert DiskFault("lie", 1e4, on="").kind == "lie"
    assert batch_record(0, 1, 1, entries) == batch_record(0, 1, 1, [b"a"])
    for options in ({"known_end": -1}, {"known_end": 0.0}, {"recovery": None}):
        assert Log.open(fs, "/log", OWNER, OpenOptions(SMALL, **options))[0].seal_and_close()
    for every in (math.inf, 1e3, 2.0):
        writer = CwalWriter(fs, ["/file"], CwalOptions(sync_every=every))
        writer.append_all([b"a"] * 3)
        writer.close()
    assert len(list(read_file(fs, "/file", CwalStop()))) == 9
