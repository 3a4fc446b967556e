"""Looks at, copies and removes directories that a foreign program has made. No symbolic link is followed."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from node.disk.records import NO_INODE, Inode, inode_of

_FS_IOC_GETVERSION: Final = 0x8008_7601
_CHUNK_BYTES: Final = 1 << 20


def status_at(path: Path | str) -> os.stat_result | None:
    """Return the status of a name, or None if it does not exist."""
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None


def inode_at(path: Path | str) -> Inode:
    """Return the inode of a name, or `NO_INODE`."""
    status = status_at(path)
    return NO_INODE if status is None else inode_of(status)


def generation(descriptor: int) -> int:
    """Return the number that changes when an inode is used again; 0 if the file system has none."""
    try:
        return int.from_bytes(fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(8)), "little")
    except OSError:
        return 0


@contextlib.contextmanager
def permitted(path: Path, access: int) -> Iterator[None]:
    """Give the owner a kind of access (`os.R_OK`, ...) for a while, if the program has taken it away."""
    if os.access(path, access):
        yield
        return
    mode = stat.S_IMODE(path.lstat().st_mode)
    path.chmod(mode | access << 6)
    try:
        yield
    finally:
        path.chmod(mode)


def walk(top: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield `top` and all below it, each directory before its content."""
    waiting = [top]
    while waiting:
        path = waiting.pop()
        if (status := status_at(path)) is not None:
            yield path, status
            if stat.S_ISDIR(status.st_mode):
                waiting += sorted(path.iterdir(), reverse=True)


def remove(top: Path) -> None:
    """Remove a name and all below it, whatever the permissions."""
    found = []
    for path, status in walk(top):
        is_directory = stat.S_ISDIR(status.st_mode)
        if is_directory:
            path.chmod(0o700)
        found.append(path.rmdir if is_directory else path.unlink)
    for removal in reversed(found):
        removal()


def copy(top: Path, destination: Path, copies: dict[Inode, Path]) -> None:
    """Copy a directory with its links, holes, permissions and times. `copies` gains the copy of each inode."""
    made = []
    for path, status in walk(top):
        new = destination / path.relative_to(top)
        if inode_of(status) in copies:
            os.link(copies[inode_of(status)], new, follow_symlinks=False)
            continue
        copies[inode_of(status)] = new
        if stat.S_ISLNK(status.st_mode):
            new.symlink_to(os.readlink(path))
            continue
        if stat.S_ISDIR(status.st_mode):
            new.mkdir()
        elif stat.S_ISREG(status.st_mode):
            with permitted(path, os.R_OK):
                _copy_file(path, new, status.st_size)
        else:
            os.mknod(new, status.st_mode, status.st_rdev)
        made.append((new, status))
    for new, status in reversed(made):
        os.utime(new, ns=(status.st_atime_ns, status.st_mtime_ns))
        new.chmod(stat.S_IMODE(status.st_mode))


def _copy_file(path: Path, new: Path, size: int) -> None:
    with path.open("rb", buffering=0) as source, new.open("xb") as target:
        at = 0
        while at < size:
            try:
                at = source.seek(at, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:  # only a hole is left
                    raise
                break
            end = min(source.seek(at, os.SEEK_HOLE), at + _CHUNK_BYTES)
            target.seek(at)
            target.write(os.pread(source.fileno(), end - at, at))
            at = end
        target.truncate(size)
