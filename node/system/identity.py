"""Tells a file from its copies, whatever happens to its mode, owner and content."""

import ctypes
import os
import struct
from pathlib import Path
from typing import Final

from wal.common.system import libc

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""Linux's `struct statx`: the mask of valid fields, and the birth time in seconds and nanoseconds."""


def file_identity(path: Path) -> tuple[int, int] | None:
    """Return the inode number and the birth time in ns; None if the system keeps no birth time. Raises OSError.

    Neither suffices alone: Linux reuses inode numbers at once, and macOS lets a copy set its birth time.
    """
    status = path.stat()
    born_s = getattr(status, "st_birthtime", 0)  # Linux has it only in `statx`
    if born_s > 0:
        return status.st_ino, int(born_s * 1e9)
    found = ctypes.create_string_buffer(_STATX.size)
    try:
        libc.call("statx", _AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found)
    except OSError:
        return None
    # The mask says whether the file system has filled in the birth time.
    mask, seconds, ns = _STATX.unpack(found.raw)
    return (status.st_ino, seconds * 10**9 + ns) if mask & _STATX_BTIME and seconds else None
