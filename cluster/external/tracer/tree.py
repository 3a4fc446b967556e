"""Looks at, copies and removes directories that a foreign program has made. No symbolic link is followed."""

import contextlib
import errno
import fcntl
import os
import stat
import sys
from collections.abc import Callable, Iterator, Mapping
from itertools import zip_longest
from pathlib import Path
from typing import Final

from cluster.external.tracer.records import NO_INODE, Inode, Metadata, inode_of

_FS_IOC_GETVERSION: Final = 0x8008_7601
BLOCK_BYTES: Final = 1 << 16
"""Files are read in such steps."""
_ZEROS: Final = bytes(BLOCK_BYTES)

CopyFile = Callable[[Path, os.stat_result, Path], None]
"""Gives a new path the content of a regular file, whose path and status come first."""


class CopyError(OSError):
    """A copy would differ from its original in a way that a program can see. `strerror` says how."""


def status_at(path: Path | str) -> os.stat_result | None:
    """Return the status of a name, or None if it does not exist."""
    try:
        return os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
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
    if os.access(path, access) or path.is_symlink():
        yield
        return
    mode = stat.S_IMODE(path.lstat().st_mode)
    path.chmod(mode | access << 6)
    try:
        yield
    finally:
        path.chmod(mode)


def walk(
    top: Path, opened: contextlib.ExitStack | None = None
) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield `top` and all below it, each directory before its content.

    A directory that the program has closed to its owner is open until the walk ends, or until `opened` does.
    """
    waiting = [top]
    with contextlib.ExitStack() as own:
        while waiting:
            path = waiting.pop()
            if (status := status_at(path)) is not None:
                yield path, status
                if stat.S_ISDIR(status.st_mode):
                    if not os.access(path, os.R_OK | os.X_OK):
                        _open_directory(path, stat.S_IMODE(status.st_mode), opened or own)
                    waiting += sorted(path.iterdir(), reverse=True)


def _open_directory(path: Path, mode: int, opened: contextlib.ExitStack) -> None:
    path.chmod(mode | stat.S_IRUSR | stat.S_IXUSR)
    descriptor = os.open(path, os.O_RDONLY)  # an undo may rename it meanwhile
    opened.callback(os.close, descriptor)
    opened.callback(os.fchmod, descriptor, mode)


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


def metadata_of(path: Path, status: os.stat_result) -> Metadata:
    """Return what a name has besides its content. Raises OSError."""
    attributes: dict[str, bytes] = {}
    if sys.platform == "linux" and (names := _attribute_names(path)):
        with permitted(path, os.R_OK):
            attributes = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
    times = status.st_atime_ns, status.st_mtime_ns
    return Metadata(status.st_mode, (status.st_uid, status.st_gid), times, attributes)


def _attribute_names(path: Path) -> list[str]:
    try:
        if sys.platform == "linux":
            return os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
    return []


def set_metadata(path: Path, wanted: Metadata) -> None:
    """Give a name an owner, extended attributes, permissions and times. Raises `CopyError`."""
    try:
        if ((status := path.lstat()).st_uid, status.st_gid) != wanted.owner:
            os.chown(path, *wanted.owner, follow_symlinks=False)
        found = metadata_of(path, status).attributes
        if sys.platform == "linux" and found != wanted.attributes:
            for name in found.keys() - wanted.attributes.keys():  # an inherited ACL
                os.removexattr(path, name, follow_symlinks=False)
            # "user." comes before "system.", because an ACL can take away the right to write.
            for name, value in sorted(wanted.attributes.items(), reverse=True):
                if found.get(name) != value:
                    os.setxattr(path, name, value, follow_symlinks=False)
        if not stat.S_ISLNK(wanted.mode) and path.lstat().st_mode != wanted.mode:
            path.chmod(stat.S_IMODE(wanted.mode))
        os.utime(path, ns=wanted.times_ns, follow_symlinks=False)
    except OSError as error:
        reason = f"the owner or the attributes of {path.name} cannot be set: {error.strerror}"
        raise CopyError(error.errno, reason) from None


def copy_file(path: Path, status: os.stat_result, new: Path) -> None:
    """Copy the content of a regular file, with its holes."""
    with permitted(path, os.R_OK), path.open("rb", 0) as source, new.open("xb") as target:
        for at, block in blocks(source.fileno(), 0, status.st_size):
            target.seek(at)
            target.write(block)
        target.truncate(status.st_size)


def copy(destinations: Mapping[Path, Path], copy_file: CopyFile = copy_file) -> dict[Inode, Inode]:
    """Copy directories with their links, holes and `Metadata`. Return the original of each new inode.

    Raises `CopyError` if a true copy is not possible, and OSError.
    """
    copies, originals, made = dict[Inode, Path](), dict[Inode, Inode](), []
    for top, destination in destinations.items():
        new = destination
        try:
            for path, status in walk(top):
                new, inode = destination / path.relative_to(top), inode_of(status)
                if inode in copies:
                    os.link(copies[inode], new, follow_symlinks=False)
                    continue
                made.append((new, metadata_of(path, status)))
                _copy_content(path, new, status, copy_file)
                copies[inode], originals[inode_at(new)] = new, inode
        except PermissionError as error:
            reason = f"{new.name} cannot be copied: {error.strerror}"
            raise CopyError(error.errno, reason) from None
    for new, metadata in reversed(made):
        set_metadata(new, metadata)
    return originals


def _copy_content(path: Path, new: Path, status: os.stat_result, copy_file: CopyFile) -> None:
    if stat.S_ISLNK(status.st_mode):
        new.symlink_to(os.readlink(path))
    elif stat.S_ISDIR(status.st_mode):
        new.mkdir()
    elif not stat.S_ISREG(status.st_mode):
        os.mknod(new, status.st_mode, status.st_rdev)
    else:
        copy_file(path, status, new)


def content(path: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the `blocks` of a whole file, and then its size with no bytes."""
    with permitted(path, os.R_OK):
        file = path.open("rb", 0)
    with file:
        yield from blocks(file.fileno(), 0, size := os.fstat(file.fileno()).st_size)
    yield size, b""


def have_equal_contents(one: Path, other: Path) -> bool:
    """Compare two regular files. Raises OSError."""
    return all(ours == theirs for ours, theirs in zip_longest(content(one), content(other)))


def blocks(descriptor: int, start: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the bytes of each block in a range that has more than zeros. Holes are not read.

    Blocks begin at multiples of `BLOCK_BYTES`, so equal contents give equal blocks, wherever their holes are.
    """
    while start < end:
        try:
            data = os.lseek(descriptor, start, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:  # only a hole is left
                raise
            return
        start = max(start, data - data % BLOCK_BYTES)
        stop = start - start % BLOCK_BYTES + BLOCK_BYTES
        block = os.pread(descriptor, max(0, min(stop, end) - start), start)
        if not _ZEROS.startswith(block):
            yield start, block
        start = stop


def read_trimmed(descriptor: int, start: int, end: int) -> bytes:
    """Return a range of a file without the zeros at its end. A preallocated range costs almost nothing."""
    if end - start <= BLOCK_BYTES:
        return os.pread(descriptor, max(0, end - start), start).rstrip(b"\0")
    parts = []
    for at, block in blocks(descriptor, start, end):
        parts += [bytes(at - start), block]
        start = at + len(block)
    return b"".join([*parts[:-1], parts[-1].rstrip(b"\0")]) if parts else b""
