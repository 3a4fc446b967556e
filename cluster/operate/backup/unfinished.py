"""Files and directories that get their names only when they are complete."""

from __future__ import annotations

import contextlib
import glob
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import psutil

from wal import OsFilesystem
from wal.common.system.files import DESCRIPTORS, open_unnamed
from wal.common.system.sync import sync


def temporary_name(path: Path) -> Path:
    """Return `.NAME.PID.tmp` beside a path. Remove what killed processes have left under such names."""
    for left in path.parent.glob(f".{glob.escape(path.name)}.*.tmp"):
        pid = left.name.removeprefix(f".{path.name}.").removesuffix(".tmp")
        with contextlib.suppress(ValueError, OverflowError, OSError):  # it is somebody else's
            if not psutil.pid_exists(int(pid)):
                (shutil.rmtree if left.is_dir() else os.unlink)(left)
    return path.with_name(f".{path.name}.{os.getpid()}.tmp")


@contextlib.contextmanager
def new_file(path: Path) -> Iterator[tuple[BinaryIO, Path]]:
    """Yield a private file, and a path for reading it back. It becomes `path` if the block succeeds.

    With `O_TMPFILE` it has no name until then, so even SIGKILL leaves nothing. Raises OSError.
    """
    temporary, unnamed = temporary_name(path), open_unnamed(path.parent)
    try:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        with open(os.open(temporary, flags, 0o600) if unnamed is None else unnamed, "wb") as file:
            readable = temporary if unnamed is None else DESCRIPTORS / str(unnamed)
            yield file, readable
            file.flush()
            sync(file.fileno())
            if unnamed is None:
                temporary.rename(path)
            else:  # only with a directory descriptor does Python follow the link in /proc
                os.link(readable, path, src_dir_fd=unnamed, follow_symlinks=True)
        OsFilesystem().sync_dir(str(path.parent))
    finally:
        temporary.unlink(missing_ok=True)
