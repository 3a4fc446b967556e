"""A disk that is too slow for zeros gets reserved blocks instead."""

import errno
import os
from contextlib import closing

import pytest

from wal import OsFilesystem
from wal.operations import ZeroFill
from wal.segment_io import SegmentIO


class SlowDisk(OsFilesystem):
    has_slow_zeros = True


def fill(path, monkeypatch, length, refusal):
    def allocate(*_):
        raise OSError(refusal, os.strerror(refusal))

    path.write_bytes(b"old frames")
    with closing(SlowDisk().open(str(path))) as file:
        if refusal:
            monkeypatch.setattr(type(file), "allocate", allocate)
    with closing(SegmentIO(SlowDisk(), str(path.parent))) as io:
        io.perform(ZeroFill(path.name, 3, length))
    return path.read_bytes()


@pytest.mark.parametrize(("length", "refusal"), [(7, 0), (5000, 0), (5000, errno.EOPNOTSUPP)])
def test_old_bytes_and_new_blocks_read_as_zeros(tmp_path, monkeypatch, length, refusal):
    assert fill(tmp_path / "spare", monkeypatch, length, refusal) == b"old" + bytes(length)


def test_a_full_disk_is_reported(tmp_path, monkeypatch):
    with pytest.raises(OSError, match="No space"):
        fill(tmp_path / "spare", monkeypatch, 5000, errno.ENOSPC)
