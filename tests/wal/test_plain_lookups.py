"""`Wal.read` out of order: what it reads from the disk, and what its index takes."""

import tracemalloc
from random import Random

import pytest

from wal import OsFilesystem, ReleasedError, open_wal
from wal.frame import Kind, frame_size
from wal.segment import position_at
from wal.sparse import SparseGroupLog

POLICY = "buffered,driver=inline"


class Counting(OsFilesystem):
    bytes_read = 0

    def open_read(self, path):
        return CountedFile(super().open_read(path), self)


class CountedFile:
    def __init__(self, file, fs):
        self.file, self.fs, self.size, self.close = file, fs, file.size, file.close

    def pread(self, length, offset):
        self.fs.bytes_read += len(piece := self.file.pread(length, offset))
        return piece


@pytest.mark.parametrize(
    ("size", "per_append", "appends"), [(0, 1, 900), (200, 10, 700), (9_000, 1, 300)]
)
def test_a_lookup_reads_little_more_than_its_append(tmp_path, size, per_append, appends):
    fs, rng, model = Counting(), Random(size), {}

    def check(log):
        for index in rng.sample(sorted(model), 100):
            fs.bytes_read = 0
            assert log.read(index) == model[index]
            assert fs.bytes_read <= 4_096 + frame_size((size + 4) * per_append)

    with open_wal(tmp_path, POLICY, fs=fs) as log:
        for _ in range(appends):
            records = [rng.randbytes(size) for _ in range(per_append)]
            model.update(zip(log.append_many(records), records, strict=True))
        check(log)
        log.trim(trimmed := len(model) * 3 // 4)
        model = {index: record for index, record in model.items() if index > trimmed} | {
            log.append(b"x"): b"x" for _ in range(50)
        }
        check(log)
    with open_wal(tmp_path, POLICY, fs=fs) as log:
        check(log)
        with pytest.raises(ReleasedError):
            log.read(trimmed)


@pytest.mark.parametrize("body_bytes", [150, 928, 20_000])
def test_the_index_takes_less_than_a_hundredth_of_the_log(body_bytes):
    group, log_bytes = SparseGroupLog(), 4 << 20
    tracemalloc.start()
    try:
        for index, offset in enumerate(range(0, log_bytes, frame_size(body_bytes)), 1):
            group.take((Kind.BATCH, 0, 1, 1, index, body_bytes), b"", position_at(1, offset))
        assert tracemalloc.get_traced_memory()[0] < log_bytes / 100
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("step", [1, -1])
def test_a_loop_over_the_records_of_an_append_does_not_read_it_for_each(tmp_path, step):
    fs, records = Counting(), [b"%100d" % number for number in range(1_000)]
    with open_wal(tmp_path, POLICY, fs=fs) as log:
        indexes = [*log.append_many(records[:500]), *log.append_many(records[500:])]
        fs.bytes_read = 0
        assert [log.read(index) for index in indexes[::step]] == records[::step]
        assert fs.bytes_read < 3 * sum(map(len, records))
        log.trim(indexes[-1])
        with pytest.raises(ReleasedError):
            log.read(indexes[::step][-1])
