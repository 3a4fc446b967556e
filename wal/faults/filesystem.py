"""A file system that adds the faults and the emulated disk of a `FaultBoard` to another file system.

Real nodes use it. Without a fault it only checks one flag per operation. If
an fsync fails, Linux drops the data that it covered (fsyncgate): a later sync reports success but does not
write it. In power-loss mode (`wal.faults.power_loss`) this is simulated. Otherwise the data stays in the
kernel's cache, and the node may still read it after a restart.

The board is `armed` while it has a fault, a sync delay, an observer or an emulated disk. Its methods `before` and
`after` apply the faults around an operation: they may wait, raise OSError, or kill the process. The *host* is the
real machine, whose disk does the actual work.
"""

import errno
import os
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

import msgspec

from wal.arguments import wrong_type
from wal.faults.emulated_disk import EmulatedDisk
from wal.faults.faults import FaultBoard
from wal.faults.power_loss import WriteBackFile
from wal.faults.space import Demand
from wal.filesystem import (
    Buffer,
    File,
    FileMode,
    Filesystem,
    Lock,
    ReadFile,
    Space,
    TunableFilesystem,
    TunedFile,
)
from wal.policy import Capability


class FaultFile:
    """A `wal.filesystem.TunedFile` that adds faults to another file."""

    __slots__ = ("_board", "_direct", "_dsync", "_inner", "_path")

    def __init__(
        self, inner: File, path: str, board: FaultBoard, mode: FileMode | None = None
    ) -> None:
        """Wrap `inner`, which is open for writing. With `dsync`, a write is a sync too."""
        self._dsync = mode is not None and mode.dsync
        """Whether the file was opened with O_DSYNC, so that each write is also a sync."""
        self._direct = mode is not None and mode.direct
        """Whether the file was opened with O_DIRECT, so that writes bypass the page cache."""
        self._inner = inner
        self._path = path
        self._board = board

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Write the buffers at `offset`, with the faults of a write, and in `dsync` mode also those of a sync.

        If a fault leaves space for only a part, that part is stored, and then ENOSPC is raised.
        """
        if not self._board.armed:
            self._inner.pwritev(buffers, offset)
            return
        board = self._board
        path = self._path
        board.before("write", path)
        if self._dsync:
            board.before("sync", path)
        size = sum(map(len, buffers))
        stored = self._room(offset, size)
        if stored == size:
            self._write(partial(self._inner.pwritev, buffers, offset), offset, size)
            board.after("write", path)
            if self._dsync:
                board.after("sync", path)
            return
        if stored:
            whole = buffers[0] if len(buffers) == 1 else b"".join(buffers)
            self._inner.pwritev([memoryview(whole)[:stored]], offset)
        raise _no_space(path)

    def zero_fill(self, offset: int, length: int) -> None:
        """Write zeros, with the faults of a write. If only a part has space, store that part and raise ENOSPC."""
        if not self._board.armed:
            self._inner.zero_fill(offset, length)
            return
        self._board.before("write", self._path)
        stored = self._room(offset, length)
        if stored:
            self._write(partial(self._inner.zero_fill, offset, stored), offset, stored)
        if stored < length:
            raise _no_space(self._path)
        self._board.after("write", self._path)

    def allocate(self, offset: int, length: int) -> None:
        """Reserve space for a range, with the faults of a write. Raise ENOSPC unless the whole range fits."""
        if not self._board.armed:
            self._inner.allocate(offset, length)
            return
        self._board.before("write", self._path)
        demand = self._demand(offset, length)._replace(is_allocation=True)
        if self._board.take(self._path, demand) < length:
            raise _no_space(self._path)
        self._inner.allocate(offset, length)
        self._board.after("write", self._path)

    def datasync(self) -> None:
        """Make the file's content durable, with the faults of a sync."""
        if self._board.armed:
            self._sync(self._inner.datasync)
            return
        self._inner.datasync()
        if self._board.armed:  # a fault was set during the sync
            self._board.after("sync", self._path)

    def sync(self) -> None:
        """Make the file's content and metadata durable, with the faults of a sync."""
        if self._board.armed:
            self._sync(self._inner.sync)
            return
        self._inner.sync()
        if self._board.armed:  # a fault was set during the sync
            self._board.after("sync", self._path)

    def truncate(self, length: int) -> None:
        """Set the file's length, with the faults of a truncation. An emulated full disk gets the freed bytes back."""
        if not self._board.armed:
            self._inner.truncate(length)
            return
        self._board.before("truncate", self._path)
        self._board.freed(max(0, self._inner.size() - length))
        self._inner.truncate(length)
        self._board.after("truncate", self._path)

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        return self._inner.pread(length, offset)

    def size(self) -> int:
        """See `ReadFile.size`."""
        return self._inner.size()

    def drop_cache(self, offset: int, length: int) -> None:
        """See `TunedFile.drop_cache`."""
        if isinstance(self._inner, TunedFile):
            self._inner.drop_cache(offset, length)

    def start_writeback(self, offset: int, length: int) -> None:
        """Start writing dirty pages without waiting, on the emulated disk and, if the inner file can, on the host's."""
        if self._board.armed:
            self._board.emulated.write_back(self._path)
        if isinstance(self._inner, TunedFile):
            self._inner.start_writeback(offset, length)

    def close(self) -> None:
        """Close the file."""
        self._inner.close()

    def _write(self, write: Callable[[], None], offset: int, size: int) -> None:
        """Call `write`, which does the real write, and wait as long as the emulated disk would take.

        A buffered write usually does not wait. A direct write waits until its pages are written. With `dsync`, the
        write is also a sync, so `_store` calls it and waits as for a sync.
        """
        emulated = self._board.emulated
        asked_ns = emulated.clock()
        if not self._dsync:
            write()
        emulated.write(asked_ns, self._path, offset, size)
        if self._dsync:
            self._store(asked_ns, write)
        elif self._direct:
            emulated.write_through(asked_ns, self._path)

    def _sync(self, sync: Callable[[], None]) -> None:
        """Call `sync`, which does the real sync, with the faults and the duration of the emulated disk.

        A "lie" fault skips the sync, and the caller sees a success.
        """
        self._before_sync()
        if self._board.skips_sync(self._path):
            return
        self._store(self._board.emulated.clock(), sync)
        self._board.after("sync", self._path)

    def _store(self, asked_ns: int, store: Callable[[], None]) -> None:
        """Call `store`, which does the real sync, and wait until the emulated sync that began at `asked_ns` ends.

        In power-loss mode (a `WriteBackFile`), `store` runs at the end, so that a power cut during the wait loses
        the data. Otherwise it runs first, so that its own duration overlaps with the emulated one.
        """
        emulated = self._board.emulated
        # These are the file's dirty pages, which the emulated disk must write before the sync ends.
        works = emulated.unwritten(asked_ns, self._path)
        if isinstance(self._inner, WriteBackFile):
            emulated.sync(asked_ns, works, store)
        else:
            store()
            emulated.sync(asked_ns, works)

    def _before_sync(self) -> None:
        """Apply the faults before a sync. In power-loss mode, a failed sync drops its data, as on Linux."""
        try:
            self._board.before("sync", self._path)
        except OSError:
            if isinstance(self._inner, WriteBackFile):
                self._inner.drop_unsynced()
            raise

    def _room(self, offset: int, size: int) -> int:
        """Charge a write to the free space that the faults leave. Return how many of its `size` bytes may be stored."""
        if not self._board.has_faults:
            return size
        return self._board.take(self._path, self._demand(offset, size))

    def _demand(self, offset: int, size: int) -> Demand:
        """Describe the disk space that a write needs. Only its part beyond the end of the file needs new space.

        This assumes that the file is not sparse: a `File` cannot report its holes, and a log makes none.
        """
        length = self._inner.size()
        span = range(offset, offset + size)
        beyond_end = (range(max(offset, length), span.stop),)
        return Demand(beyond_end, span=span, growth=max(0, span.stop - length))


class _ColdFile:
    """A `ReadFile` that is not in the cache of the emulated disk."""

    def __init__(self, inner: ReadFile, path: str, emulated: EmulatedDisk) -> None:
        self._inner = inner
        self._path = path
        self._emulated = emulated

    def pread(self, length: int, offset: int) -> bytes:
        """Read, and wait as long as the emulated disk would take.

        Trailing zeros take no time. They stand for the reserved blocks after a log's end, which no disk reads.
        """
        asked_ns = self._emulated.clock()
        found = self._inner.pread(length, offset)
        is_blank = found == bytes(len(found))  # much faster than `rstrip` on only zeros
        size = 0 if is_blank else len(found.rstrip(b"\0"))
        self._emulated.read(asked_ns, self._path, offset, size)
        return found

    def size(self) -> int:
        return self._inner.size()

    def close(self) -> None:
        self._inner.close()


class FaultFilesystem:
    """A file system that adds faults to another one."""

    def __init__(self, inner: TunableFilesystem, board: FaultBoard) -> None:
        """Wrap `inner`. `board` holds the faults."""
        if not hasattr(board, "armed"):
            raise wrong_type("board", "a FaultBoard", board)
        self.board = board
        self.has_slow_unlink: bool = getattr(inner, "has_slow_unlink", False)
        """Whether a log should delete its files on another thread. The wrapped file system decides."""
        self._inner = inner

    @property
    def has_slow_zeros(self) -> bool:
        """Whether the log should avoid zero-filling. On an emulated disk it takes time, and speeds up no sync."""
        return self.board.armed and self.board.emulated.disk.is_limited

    def open(self, path: str, *, create: bool = False) -> File:
        """Open a file for writing, wrapped so that faults apply to it. Its creation can fail by a fault too."""
        if create and self.board.armed:
            self.board.before("create", path)
            if self.board.refuses_files(path):
                raise _no_space(path)
            file = self._inner.open(path, create=True)
            self.board.after("create", path)
        else:
            file = self._inner.open(path, create=create)
        return FaultFile(file, path, self.board)

    def open_tuned(self, path: str, mode: FileMode) -> TunedFile:
        """See `TunableFilesystem.open_tuned`."""
        return FaultFile(self._inner.open_tuned(path, mode), path, self.board, mode)

    def open_read(self, path: str) -> ReadFile:
        """Open a file for reading. No fault affects reads, but they take emulated time until the node has started."""
        file = self._inner.open_read(path)
        emulated = self.board.emulated
        return _ColdFile(file, path, emulated) if emulated.is_on and emulated.is_cold else file

    def capabilities(self, directory: str) -> frozenset[Capability]:
        """See `TunableFilesystem.capabilities`."""
        return self._inner.capabilities(directory)

    def exists(self, path: str) -> bool:
        """See `Filesystem.exists`."""
        return self._inner.exists(path)

    def listdir(self, path: str) -> list[str]:
        """See `Filesystem.listdir`."""
        return self._inner.listdir(path)

    def rename(self, source: str, target: str) -> None:
        """Rename a file, with the faults of a rename. An emulated full disk gets the space of a replaced file back."""
        replaced_bytes = 0
        if self.board.armed:
            self.board.before("rename", target)
            replaced_bytes = 0 if source == target else self._space_of(target)
        self._inner.rename(source, target)
        if self.board.armed:
            self.board.freed(replaced_bytes)
            self.board.after("rename", target)

    def unlink(self, path: str) -> None:
        """Remove a file, with the faults of an unlink. An emulated full disk gets the file's space back."""
        if not self.board.armed:
            self._inner.unlink(path)
            return
        self.board.before("unlink", path)
        size = self._space_of(path)
        self._inner.unlink(path)
        self.board.freed(size)
        self.board.after("unlink", path)

    def mkdirs(self, path: str) -> None:
        """See `Filesystem.mkdirs`."""
        self._inner.mkdirs(path)

    def sync_dir(self, path: str) -> None:
        """Make a directory's names durable, with the faults of a directory sync and the time of the emulated disk."""
        if self.board.armed:
            self.board.before("dir-sync", path)
        if (emulated := self.board.emulated).is_on:
            emulated.sync_names(emulated.clock(), partial(self._inner.sync_dir, path))
        else:
            self._inner.sync_dir(path)
        if self.board.armed:
            self.board.after("dir-sync", path)

    def space(self, path: str) -> Space:
        """See `Filesystem.space`. It ignores faults: a node that saw them coming would never get ENOSPC."""
        return self._inner.space(path)

    def lock(self, path: str) -> Lock:
        """See `Filesystem.lock`."""
        return self._inner.lock(path)

    def _space_of(self, path: str) -> int:
        """Return the bytes that removing `path` frees on an emulated full disk.

        That is the file's size. It is 0 if the file cannot be read, or if no "full" fault is active.
        """
        # `tightest` returns None unless a "full" fault is active.
        if self.board.tightest():
            with suppress(OSError), closing(self._inner.open_read(path)) as file:
                return file.size()
        return 0


class Flip(msgspec.Struct, frozen=True):
    """A bit that was flipped in a file."""

    path: str
    offset: int
    bit: int
    before: int
    after: int


def flip_bit(fs: Filesystem, path: str, offset: int, bit: int) -> Flip:
    """Flip one bit of a file durably, and describe the change. The same call again repairs it.

    `fs` must be the real disk and not a write-back cache above it, because the aim is to damage durable data.
    Raises ValueError if `offset` is beyond the end of the file.
    """
    with closing(fs.open(path)) as file:
        found = file.pread(1, offset)
        if not found:
            raise ValueError(f"{path}: ends before byte {offset}")
        after = found[0] ^ (1 << bit)
        file.pwritev([bytes([after])], offset)
        file.datasync()
    return Flip(path, offset, bit, found[0], after)


def _no_space(path: str) -> OSError:
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
