"""While a backup reads a cluster's files, nodes and the archiver postpone the deletion of records.

The hold is a shared `flock` on the cluster's data directory. So it needs no free space, also binds a node
that starts meanwhile, and ends with the process of the backup, however that ends.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def hold_files(cluster_dir: Path, mode: int = fcntl.LOCK_SH) -> Iterator[None]:
    """Keep all records in the files that are not trimmed or replaced by now. Raises OSError."""
    descriptor = os.open(cluster_dir, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, mode)
        yield
    finally:
        os.close(descriptor)


def is_held(cluster_dir: Path) -> bool:
    """Tell whether a deletion must be tried again later. Call it after choosing what to delete."""
    try:
        with hold_files(cluster_dir, fcntl.LOCK_EX | fcntl.LOCK_NB):
            return False
    except OSError as error:
        return isinstance(error, BlockingIOError)
