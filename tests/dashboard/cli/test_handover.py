"""Which records count as taken by the reader of stdout."""

import contextlib
import fcntl
import io
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dashboard.cli.streams.handover import hand_over

pytestmark = pytest.mark.linux

RECORDS = [b"a\n", b"b" * 100_000 + b"\n", b"c\n"]


@pytest.mark.parametrize(
    ("size", "taken"), [(0, 0), (1, 0), (2, 1), (100_002, 1), (100_003, 2), (100_005, 3)]
)
def test_a_record_is_taken_when_its_last_byte_is_read(size, taken):
    def read_and_leave():
        with open(source, "rb", buffering=0) as pipe:
            data = b""
            while len(data) < size and (piece := pipe.read(size - len(data))):
                data += piece
            return data

    source, target = os.pipe()
    capacity = fcntl.fcntl(target, fcntl.F_GETPIPE_SZ)
    with (
        ThreadPoolExecutor(1) as pool,
        io.TextIOWrapper(io.FileIO(target, "w")) as stream,
        contextlib.redirect_stdout(stream),
    ):
        read = pool.submit(read_and_leave)
        assert hand_over(RECORDS) == taken
        assert fcntl.fcntl(target, fcntl.F_GETPIPE_SZ) == capacity
    assert read.result() == b"".join(RECORDS)[:size]


def test_a_file_is_synced_before_its_records_count(tmp_path, monkeypatch):
    path, synced = tmp_path / "out", []
    monkeypatch.setattr(
        "dashboard.cli.streams.handover.sync", lambda _: synced.append(path.read_bytes())
    )
    with path.open("w") as stream, contextlib.redirect_stdout(stream):
        assert hand_over(RECORDS) == 3
    assert synced == [b"".join(RECORDS)]
