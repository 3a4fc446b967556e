"""While a backup reads a cluster's files, nodes and the archiver postpone the deletion of records.

The hold is a shared `flock` on the cluster's data directory. So it needs no free space, also binds a node
that starts meanwhile, and ends with the process of the backup, however that ends.
"""

import errno
import fcntl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from node.system import forks

WAIT_S: Final = 10.0
"""`is_held` locks the directory for microseconds, unless its process is paused just then."""
_RETRY_S: Final = 0.01


@contextmanager
def hold_files(cluster_dir: Path) -> Iterator[None]:
    """Stop the nodes and the archiver from deleting records until the block ends. Raises OSError."""
    deadline = time.monotonic() + WAIT_S
    with forks.opened(cluster_dir) as descriptor:
        while not _try_lock(descriptor, fcntl.LOCK_SH):
            if time.monotonic() > deadline:
                text = "another process keeps the directory locked; if a node is paused, resume it"
                raise TimeoutError(errno.ETIMEDOUT, text)
            time.sleep(_RETRY_S)
        yield


def is_held(cluster_dir: Path) -> bool:
    """Tell whether a backup holds the files, so that a deletion must wait.

    Choose what to delete first, and then call this. A backup that begins after the call does not need those records,
    because they were obsolete before it began.
    """
    try:
        with forks.opened(cluster_dir) as descriptor:
            # An exclusive lock fails while a backup has its shared one. Closing the descriptor releases ours.
            return not _try_lock(descriptor, fcntl.LOCK_EX)
    except OSError:
        return False


def _try_lock(descriptor: int, mode: int) -> bool:
    """Try to take a `flock` in the given mode without waiting. Return whether that succeeded."""
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
