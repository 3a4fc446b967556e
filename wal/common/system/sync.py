"""Makes files and directories durable. Every sync of the product is one of these calls.

On macOS, fsync(2) only hands the data to the drive, which may keep it in its cache and reorder it. The fcntl
F_FULLFSYNC also flushes that cache. It takes milliseconds, but an acknowledged write must survive a power cut.
"""

import errno
import fcntl
import os
import sys
from typing import Final

_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


def fsync_is_durable() -> bool:
    """Tell whether plain fsync(2) and O_DSYNC flush the cache of the drive."""
    return not hasattr(fcntl, "F_FULLFSYNC")


def sync(descriptor: int) -> None:
    """Make the content and the metadata of an open file or directory durable. Raises OSError."""
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            # Fall back to fsync only if the file system lacks F_FULLFSYNC, as some network file systems do.
            # After an I/O error, a second sync could report success although the data is lost.
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(descriptor)


def datasync(descriptor: int) -> None:
    """Make the content and the length of a file durable. On Linux this saves writing its times."""
    if sys.platform == "linux" and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def sync_path(path: str | os.PathLike[str]) -> None:
    """Make a file, or the names in a directory, durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)
