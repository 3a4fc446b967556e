"""The blocks of a file, and its pages in the cache. Offsets and lengths are in bytes."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import struct
import sys
from pathlib import Path
from typing import Final

from wal.common.system import libc
from wal.common.system.sync import fsync_is_durable

IOV_MAX: Final = max(16, os.sysconf("SC_IOV_MAX"))
"""Buffers in one write: 1,024 on Linux and macOS. POSIX promises 16."""
DESCRIPTORS: Final = Path("/proc/self/fd")
"""Has a link to each file of `open_unnamed`, named by its descriptor."""
_SYNC_FILE_RANGE_WRITE: Final = 2
_PUNCH_HOLE_KEEP_SIZE: Final = 3
_F_PUNCHHOLE: Final = 99
"""macOS. Its argument is `fpunchhole_t`: two unused 32-bit fields, the offset and the length."""


def _lacks(name: str) -> OSError:
    return OSError(errno.ENOSYS, f"this system does not support {name}")


def direct_flag() -> int:
    """Return the flag of `open` for writes past the page cache. OSError if there is none."""
    flag: int | None = getattr(os, "O_DIRECT", None)
    if flag is None:
        raise _lacks("O_DIRECT")
    return flag


def dsync_flag() -> int:
    """Return the flag of `open` that makes every write durable. OSError if there is none."""
    if not fsync_is_durable():
        raise _lacks("O_DSYNC that flushes the drive")
    return os.O_DSYNC


def reserve_blocks(descriptor: int, offset: int, length: int) -> None:
    """Reserve blocks without writing them. OSError if this system cannot."""
    if sys.platform != "darwin" and hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, offset, length)
    else:
        raise _lacks("posix_fallocate")


def allocate(descriptor: int, offset: int, length: int) -> None:
    """Extend a file so that it includes a range, and reserve the blocks if this system can."""
    if hasattr(os, "posix_fallocate"):
        reserve_blocks(descriptor, offset, length)
    elif os.fstat(descriptor).st_size < offset + length:
        os.ftruncate(descriptor, offset + length)


def punch_hole(descriptor: int, offset: int, length: int) -> None:
    """Free the disk blocks of a range that holds only zeros, and keep the file's length.

    Errors are ignored: the range then reads the same, and only keeps its space.
    """
    with contextlib.suppress(OSError):
        if sys.platform == "darwin":
            fcntl.fcntl(descriptor, _F_PUNCHHOLE, struct.pack("IIqq", 0, 0, offset, length))
        else:
            span = ctypes.c_int64(offset), ctypes.c_int64(length)
            libc.call("fallocate", descriptor, _PUNCH_HOLE_KEEP_SIZE, *span)


def drop_cache(descriptor: int, offset: int, length: int) -> None:
    """Drop the clean pages of a range (length 0: to the end). OSError if this system cannot."""
    if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, length, os.POSIX_FADV_DONTNEED)
    else:
        raise _lacks("posix_fadvise")


def start_writeback(descriptor: int, offset: int, length: int) -> None:
    """Start to write the dirty pages of a range. OSError if this system cannot."""
    span = ctypes.c_int64(offset), ctypes.c_int64(length)
    libc.call("sync_file_range", descriptor, *span, _SYNC_FILE_RANGE_WRITE)


def cached_bytes(path: str | os.PathLike[str]) -> int:
    """Return how much of a file is in the page cache (mincore). Raises OSError."""
    if not (size := os.stat(path).st_size):
        return 0
    page_count = -(-size // mmap.PAGESIZE)  # rounded up
    pages = (ctypes.c_ubyte * page_count)()  # mincore sets the lowest bit for each cached page
    with (
        open(path, "rb") as file,
        # ctypes gives the address only of a writable buffer, so the mapping is copy-on-write.
        mmap.mmap(file.fileno(), size, access=mmap.ACCESS_COPY) as mapped,
    ):
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        libc.call("mincore", address, ctypes.c_size_t(size), pages)
    return sum(page & 1 for page in pages) * mmap.PAGESIZE


def open_unnamed(directory: Path) -> int | None:
    """Create a private file without a name, for writing. None if this system or file system cannot."""
    flag = getattr(os, "O_TMPFILE", None)
    # Such a file can be reached by a path only through its link in /proc, so that must exist too.
    if flag is not None and DESCRIPTORS.is_dir():
        with contextlib.suppress(OSError):
            return os.open(directory, flag | os.O_WRONLY, 0o600)
    return None
