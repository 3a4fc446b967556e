"""Zeros ahead of the head are for small writes. Large ones get reserved blocks."""

import os

import psutil
import pytest

from wal import Log, LogIdentity, OsFilesystem
from wal.frame import batch_record

TOTAL = 24 << 20


@pytest.mark.parametrize(("size", "least", "most"), [(1 << 20, 1.0, 1.4), (256 << 10, 1.9, 2.4)])
@pytest.mark.linux
@pytest.mark.long(1)
def test_a_new_log_writes_large_records_once_and_keeps_its_reserve(tmp_path, size, least, most):
    place = OsFilesystem(), str(tmp_path), LogIdentity(bytes(16), 1)
    before = psutil.Process().io_counters().write_chars
    log, _ = Log.open(*place)
    for index in range(1, TOTAL // size + 1):
        log.append([batch_record(0, 1, index, [os.urandom(size)])]).wait()
    log.flush().wait()
    log.abort()
    assert least < (psutil.Process().io_counters().write_chars - before) / TOTAL < most
    assert (
        sum(file.stat().st_blocks for file in tmp_path.iterdir()) * 512 >= TOTAL + log.reserve_bytes
    )
    log, recovered = Log.open(*place)
    log.abort()
    assert (len(recovered.groups[0].batches), recovered.torn) == (TOTAL // size, None)
