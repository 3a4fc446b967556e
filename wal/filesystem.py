"""The disk operations that a log needs. No other file of the core of `wal` calls `os`.

`Filesystem` and `File` are protocols; the simulator and the fault tests bring their own. A log
relies on exactly this: bytes are durable after `File.datasync` returned (or, in a file opened with
`FileMode.dsync`, after `pwritev` did); a created, renamed or removed name is durable after `sync_dir`
of its directory returned; nothing else is.

A `TunableFilesystem` can also bypass the page cache, sync with every write, and take advice about the
cache. Which of these work depends on the directory, so a log asks for its `capabilities` first.
"""

import contextlib
import errno
import fcntl
import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from mmap import mmap
from typing import Final, NamedTuple, Protocol, runtime_checkable

import msgspec

from wal.common.system import files
from wal.common.system.sync import datasync, sync, sync_path
from wal.errors import LockedError
from wal.policy import Capability
from wal.zeros import ZEROS_WRITTEN

Buffer = bytes | bytearray | memoryview

RESERVE_BYTES_MAX: Final = 64 << 20
"""Space that clients' writes leave free; on a small disk, a tenth of it. Nodes that share the disk need
it to free space: 1 MiB of log each until a returned node's first snapshot, the snapshots, votes, and 8
MiB that may be under way."""
_ZEROS: Final = bytes(1 << 20)
_PROBE: Final = "PROBE.tmp"
_PROBE_BYTES: Final = 4096


class Space(NamedTuple):
    """The `free` bytes of a disk, and how many of them are its `reserve`."""

    free: int
    reserve: int

    @classmethod
    def of(cls, free: int, total: int) -> Space:
        """Return the space of a disk of `total` bytes."""
        return cls(free, min(RESERVE_BYTES_MAX, total // 10))

    @property
    def room(self) -> int:
        """Bytes for clients' writes: everything except the reserve."""
        return max(0, self.free - self.reserve)

    def room_beside(self, working_bytes: int) -> int:
        """Return the bytes for clients' writes if the owner needs `working_bytes` temporarily in order to free space.

        Half of the reserve covers that need. Only what exceeds this half reduces the `room`.
        """
        return max(0, min(self.room, self.spare - working_bytes))

    @property
    def spare(self) -> int:
        """Bytes for the log that a returning node lacks: everything except half of the reserve."""
        return max(0, self.free - self.reserve // 2)


class ReadFile(Protocol):
    """An open file for reading. Positions and lengths in bytes. Calls may raise OSError."""

    def pread(self, length: int, offset: int) -> bytes:
        """Read up to `length` bytes. Only at the end of the file are there fewer."""

    def size(self) -> int:
        """Return the file's length."""

    def close(self) -> None:
        """Close the file. This makes nothing durable."""


class File(ReadFile, Protocol):
    """An open file."""

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Write all buffers, one after another, from `offset` on. Short writes are continued."""

    def zero_fill(self, offset: int, length: int) -> None:
        """Write zeros."""

    def allocate(self, offset: int, length: int) -> None:
        """Extend the file without writing, and reserve the blocks if the system can (posix_fallocate)."""

    def datasync(self) -> None:
        """Make the content durable (fdatasync)."""

    def sync(self) -> None:
        """Make content and metadata durable (fsync)."""

    def truncate(self, length: int) -> None:
        """Truncate or extend the file."""


class Lock(Protocol):
    """A held lock."""

    def release(self) -> None:
        """Release the lock."""


class ReadFilesystem(Protocol):
    """What is needed to read a log. Paths are absolute or relative strings. Calls may raise OSError."""

    def open_read(self, path: str) -> ReadFile:
        """Open for reading only."""

    def exists(self, path: str) -> bool:
        """Tell whether a file or directory exists at `path`."""

    def listdir(self, path: str) -> list[str]:
        """Return the names in a directory, sorted."""


class Filesystem(ReadFilesystem, Protocol):
    """A directory tree."""

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and writing. `create` makes a new, empty file, which must not exist."""

    def rename(self, source: str, target: str) -> None:
        """Rename a file, and replace `target`. Durable after `sync_dir`."""

    def unlink(self, path: str) -> None:
        """Remove a file. Durable after `sync_dir`."""

    def mkdirs(self, path: str) -> None:
        """Create a directory and its parents, and make each durable in its own parent."""

    def sync_dir(self, path: str) -> None:
        """Make the names of a directory durable."""

    def space(self, path: str) -> Space:
        """Return the free space of the disk under a directory."""

    def lock(self, path: str) -> Lock:
        """Take the exclusive lock file at `path`. Raises `LockedError` if another process holds it."""


@runtime_checkable
class TunedFile(File, Protocol):
    """A file that accepts advice about the page cache. Where advice has no effect, it is ignored."""

    def drop_cache(self, offset: int, length: int) -> None:
        """Drop the clean pages of this range from the page cache."""

    def start_writeback(self, offset: int, length: int) -> None:
        """Start to write the dirty pages of this range. Returns at once, and makes nothing durable."""


class FileMode(msgspec.Struct, frozen=True):
    """How a file is written."""

    direct: bool = False
    """Past the page cache: whole blocks of 4 KiB, at aligned offsets, from aligned memory."""
    dsync: bool = False
    """Every write is durable when it returns."""


@runtime_checkable
class TunableFilesystem(Filesystem, Protocol):
    """A file system with more abilities."""

    def capabilities(self, directory: str) -> frozenset[Capability]:
        """Return what works in a directory. This tries everything there, and leaves nothing behind."""

    def open_tuned(self, path: str, mode: FileMode) -> TunedFile:
        """Open an existing file for writing, in a mode that works according to `capabilities`."""


@dataclass(slots=True)
class Calls:
    """Counts of system calls on files that were opened for writing."""

    writes: int = 0
    syncs: int = 0
    others: int = 0
    """Opening, allocating, truncating, renaming, advising, and calls on directories."""

    @property
    def total(self) -> int:
        """All of them."""
        return self.writes + self.syncs + self.others


class _OsFile:
    """A `File` over a descriptor."""

    __slots__ = ("_calls", "_fd")

    def __init__(self, descriptor: int, calls: Calls) -> None:
        self._fd = descriptor
        self._calls = calls

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Write all buffers, one after another, from `offset` on. If the system writes only a part, continue."""
        if len(buffers) > files.IOV_MAX:
            # One call takes at most IOV_MAX buffers. When there are more, they are small, so joining them
            # costs less than a second system call.
            buffers = [b"".join(buffers)]
        wanted = sum(map(len, buffers))
        written = os.pwritev(self._fd, buffers, offset)
        self._calls.writes += 1
        if written < wanted:
            self._write_rest(buffers, written, offset)

    def _write_rest(self, buffers: Sequence[Buffer], written: int, offset: int) -> None:
        """Finish a short write, which has stored only the first `written` bytes of `buffers` at `offset`."""
        view = memoryview(buffers[0] if len(buffers) == 1 else b"".join(buffers))
        while written < len(view):
            count = os.pwrite(self._fd, view[written:], offset + written)
            self._calls.writes += 1
            if count == 0:
                raise OSError(errno.EIO, "a write made no progress")
            written += count

    def pread(self, length: int, offset: int) -> bytes:
        """Read `length` bytes at `offset`. After a short read, continue until all are read or the file ends."""
        part = os.pread(self._fd, length, offset)
        if len(part) == length:
            return part
        parts = [part]
        done = len(part)
        # An empty part means the end of the file.
        while part and done < length:
            part = os.pread(self._fd, length - done, offset + done)
            parts.append(part)
            done += len(part)
        return b"".join(parts)

    def zero_fill(self, offset: int, length: int) -> None:
        """Write `length` zeros at `offset`, one MiB at a time. Count them, so that metrics can tell them from data."""
        while length > 0:
            step = min(length, len(_ZEROS))
            with ZEROS_WRITTEN.writing(step):
                self.pwritev([memoryview(_ZEROS)[:step]], offset)
            offset += step
            length -= step

    def allocate(self, offset: int, length: int) -> None:
        files.allocate(self._fd, offset, length)
        self._calls.others += 1

    def datasync(self) -> None:
        datasync(self._fd)
        self._calls.syncs += 1

    def sync(self) -> None:
        sync(self._fd)
        self._calls.syncs += 1

    def truncate(self, length: int) -> None:
        os.ftruncate(self._fd, length)
        self._calls.others += 1

    def drop_cache(self, offset: int, length: int) -> None:
        files.drop_cache(self._fd, offset, length)
        self._calls.others += 1

    def start_writeback(self, offset: int, length: int) -> None:
        with contextlib.suppress(OSError):  # only advice: the next sync reports a failed write
            files.start_writeback(self._fd, offset, length)
        self._calls.others += 1

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def close(self) -> None:
        os.close(self._fd)


class _OsLock:
    """A `flock` held through an open descriptor. The kernel releases it when the process ends."""

    __slots__ = ("_fd", "_pid")

    def __init__(self, descriptor: int) -> None:
        self._fd = descriptor
        self._pid = os.getpid()

    def release(self) -> None:
        """Release the lock. In a forked child, only close the inherited descriptor.

        Parent and child share one lock. If the child unlocked, the parent would lose it. If the parent only
        closed its descriptor, the child's copy would keep the directory locked.
        """
        if os.getpid() == self._pid:
            fcntl.flock(self._fd, fcntl.LOCK_UN)
        os.close(self._fd)


class OsFilesystem:
    """The real file system. `calls` counts the calls on all its files."""

    has_slow_unlink = True
    """Whether a log deletes its files on another thread."""

    def __init__(self) -> None:
        """Count from 0."""
        self.calls = Calls()

    def open(self, path: str, *, create: bool = False) -> File:
        """Open a file for reading and writing. With `create`, make a new file, which must not exist yet."""
        flags = os.O_RDWR | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        return self._open_for_writing(path, flags)

    def open_read(self, path: str) -> ReadFile:
        """See `Filesystem.open_read`."""
        return _OsFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC), Calls())

    def open_tuned(self, path: str, mode: FileMode) -> TunedFile:
        """See `TunableFilesystem.open_tuned`."""
        return self._open_for_writing(path, os.O_RDWR | os.O_CLOEXEC | _flags_of(mode))

    def capabilities(self, directory: str) -> frozenset[Capability]:
        """Return the optional I/O features that work in `directory`. Each is tried on a temporary file there."""
        found: set[Capability] = set()
        path = f"{directory}/{_PROBE}"
        try:
            os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600))
            trials: dict[Capability, Callable[[], None]] = {
                "o_direct": lambda: _try_to_write(path, FileMode(direct=True)),
                "o_dsync": lambda: _try_to_write(path, FileMode(dsync=True)),
                "fallocate": lambda: _try_on_file(
                    path, lambda fd: files.reserve_blocks(fd, 0, 8192)
                ),
                "fadvise": lambda: _try_on_file(path, lambda fd: files.drop_cache(fd, 0, 0)),
                "sync_file_range": lambda: _try_on_file(
                    path, lambda fd: files.start_writeback(fd, 0, 0)
                ),
            }
            for capability, trial in trials.items():
                with contextlib.suppress(OSError):  # then it does not work here
                    trial()
                    found.add(capability)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
        return frozenset(found)

    def _open_for_writing(self, path: str, flags: int) -> _OsFile:
        self.calls.others += 1
        return _OsFile(os.open(path, flags, 0o600), self.calls)

    def exists(self, path: str) -> bool:
        """See `Filesystem.exists`."""
        return os.path.exists(path)

    def listdir(self, path: str) -> list[str]:
        """See `Filesystem.listdir`."""
        return sorted(os.listdir(path))

    def rename(self, source: str, target: str) -> None:
        """See `Filesystem.rename`."""
        os.rename(source, target)
        self.calls.others += 1

    def unlink(self, path: str) -> None:
        """See `Filesystem.unlink`."""
        os.unlink(path)
        self.calls.others += 1

    def mkdirs(self, path: str) -> None:
        """Create a directory and its missing parents. Sync the parent of each, so that the new name is durable."""
        path = os.path.abspath(path)
        if os.path.isdir(path):
            return
        parent = os.path.dirname(path)
        self.mkdirs(parent)
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)
        self.sync_dir(parent)

    def sync_dir(self, path: str) -> None:
        """See `Filesystem.sync_dir`."""
        sync_path(path)
        self.calls.others += 3  # open, fsync and close

    def space(self, path: str) -> Space:
        """Return the free bytes of the disk that holds `path`, and how many of them clients' writes must leave free."""
        disk = os.statvfs(path)
        if not disk.f_blocks:  # this file system reports no size, so treat it as unlimited
            return Space(sys.maxsize, 0)
        return Space.of(disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize)

    def lock(self, path: str) -> Lock:
        """Take an exclusive lock on the file at `path`, or raise LockedError if it is locked already.

        The owner writes its pid into the file, so that the error can name the process.
        """
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            owner = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
            os.close(descriptor)
            advice = " (this one); close the log" if owner == str(os.getpid()) else "; stop it"
            raise LockedError(
                f"{os.path.dirname(path)}: in use by process {owner}{advice} first, or use"
                " another directory"
            ) from None
        except OSError:
            os.close(descriptor)
            raise
        with contextlib.suppress(OSError):  # a full disk must not prevent the start of a node
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
        return _OsLock(descriptor)


def _flags_of(mode: FileMode) -> int:
    """Return the flags of `open` for a mode. OSError if the system does not have them."""
    flags = 0
    if mode.direct:
        flags |= files.direct_flag()
    if mode.dsync:
        flags |= files.dsync_flag()
    return flags


def _try_on_file(path: str, trial: Callable[[int], object], flags: int = 0) -> None:
    """Open a file with additional `flags`, and call `trial` with its descriptor. Raises OSError if either fails."""
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC | flags)
    try:
        trial(descriptor)
    finally:
        os.close(descriptor)


def _try_to_write(path: str, mode: FileMode) -> None:
    """Write one aligned block in a mode. Raises OSError if the file system does not support the mode."""
    # An anonymous mapping begins at a page boundary, as O_DIRECT requires.
    with mmap(-1, _PROBE_BYTES) as block:
        _try_on_file(path, lambda fd: os.pwritev(fd, [block], 0), _flags_of(mode))
