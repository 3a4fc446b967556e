"""A disk in memory with a write-back cache: a power cut loses everything that was not synced.

The simulator and the tests run logs on it; `wal.faults.power_loss` does the same with real files. The disk
has two states of everything: the one that readers see, and the durable one. `File.datasync` makes a file's
content durable, and `sync_dir` the names of a directory. `kill` ends the process that used the disk; both
states stay. `power_cut` deletes what is not durable: all of it, or the part that the rules of
`wal.faults.power_cut` do not keep.

A failed sync drops the data that it covered, as Linux does: readers still see it, but no later sync writes
it.

`before` is called before every change, with the name of the method and the path. It may raise an OSError (the
operation fails) or `PowerCut` (the process ends there).
"""

import errno
import os
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from wal.errors import LockedError
from wal.faults.draws import Stream
from wal.faults.power_cut import SECTOR_BYTES, sectors_of, surviving_content, surviving_names
from wal.filesystem import Buffer, FileMode, Space
from wal.policy import Capability

_BLOCK: Final = 4096
"""Block size of a direct file."""
_UNBOUNDED: Final = 1 << 40
_ALL: Final[frozenset[Capability]] = frozenset(
    {"fallocate", "o_direct", "o_dsync", "fadvise", "sync_file_range"}
)


class Inode:
    """One file: its visible content, its durable content, and the ranges in which they may differ."""

    __slots__ = ("content", "dirty", "durable")

    def __init__(self, content: bytes = b"") -> None:
        """Begin with durable content."""
        self.content = bytearray(content)
        self.durable = bytearray(content)
        self.dirty: list[tuple[int, int]] = []
        """The byte ranges (start, end) that have changed since the last sync."""

    def write(self, offset: int, block: Buffer) -> None:
        """Write `block` to the visible content, and mark it as dirty. A gap before `offset` is filled with zeros."""
        size = len(self.content)
        if offset > size:
            self.content.extend(bytes(offset - size))
        end = offset + len(block)
        self.content[offset:end] = block
        self.dirty.append((min(offset, size), end))

    def truncate(self, length: int) -> None:
        """Truncate or extend the file."""
        size = len(self.content)
        if length < size:
            del self.content[length:]
        else:
            self.content.extend(bytes(length - size))
        # The bytes between the old and the new length have changed.
        self.dirty.append((min(length, size), max(length, size)))

    def sync(self) -> None:
        """Make the dirty ranges and the file's length durable.

        Data that a failed sync has dropped is not in `dirty`, so it stays visible without becoming durable.
        """
        dirty = self.dirty
        self.dirty = []
        for start, end in dirty:
            self._store(start, end)
        if len(self.durable) != len(self.content):
            self._resize(len(self.content))

    def sync_range(self, start: int, end: int) -> None:
        """Make the bytes from `start` to `end` durable, and no others."""
        self._store(start, end)
        remaining = []
        for low, high in self.dirty:
            remaining.append((low, min(high, start)))  # the part before the synced range
            remaining.append((max(low, end), high))  # the part after it
        self.dirty = [(low, high) for low, high in remaining if low < high]

    def is_settled(self, offset: int) -> bool:
        """Tell whether a byte is durable, and no newer write to it is pending."""
        if offset >= min(len(self.content), len(self.durable)):
            return False
        if self.content[offset] != self.durable[offset]:
            return False
        return not any(start <= offset < end for start, end in self.dirty)

    def lose(self, draws: Stream | None) -> None:
        """Apply a power cut: replace the visible content with the durable content.

        With the random stream `draws`, a random part of the unsynced sectors becomes durable first.
        """
        if draws is not None and self.dirty:
            sectors = sectors_of(self.dirty)
            remains = surviving_content(sectors, len(self.durable), len(self.content), draws)
            self._resize(remains.size)
            for sector in remains.sectors:
                self._store(sector * SECTOR_BYTES, min((sector + 1) * SECTOR_BYTES, remains.size))
        self.content = bytearray(self.durable)
        self.dirty.clear()

    def _store(self, start: int, end: int) -> None:
        """Copy a range of the visible content to the durable content. Any part beyond the file's end is ignored."""
        end = min(end, len(self.content))
        if start < end:
            if start > len(self.durable):
                self._resize(start)
            self.durable[start:end] = self.content[start:end]

    def _resize(self, size: int) -> None:
        """Cut the durable content to `size`, or extend it with zeros."""
        del self.durable[size:]
        self.durable.extend(bytes(size - len(self.durable)))


class MemoryFile:
    """A `wal.filesystem.TunedFile` over an inode. It ends with its process."""

    def __init__(self, disk: MemoryDisk, path: str, mode: FileMode) -> None:
        """Open the existing file at `path` on `disk`. Callers get one from `MemoryDisk.open`."""
        self.inode = disk.find(path)
        self.path = path
        self._disk = disk
        self._mode = mode
        # A file is open while it is in this set, which `MemoryDisk.kill` empties.
        disk.handles.add(self)

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Write the buffers at `offset`. A direct file needs whole blocks, and a `dsync` file syncs the range."""
        block = b"".join(buffers)
        if self._mode.direct:
            assert offset % _BLOCK == len(block) % _BLOCK == 0, f"{offset}, {len(block)}: no blocks"
        self._write("pwritev", offset, block)
        if self._mode.dsync:
            self._sync("datasync", offset, offset + len(block))

    def zero_fill(self, offset: int, length: int) -> None:
        """See `File.zero_fill`."""
        self._write("zero_fill", offset, bytes(length))

    def allocate(self, offset: int, length: int) -> None:
        """See `File.allocate`."""
        size = len(self.inode.content)
        # Append zeros up to the end of the range. If the file already includes the range, the write is empty.
        self._write("allocate", size, bytes(max(0, offset + length - size)))

    def truncate(self, length: int) -> None:
        """See `File.truncate`."""
        self._begin("truncate")
        self.inode.truncate(length)
        self._disk.end("truncate", self.path)

    def datasync(self) -> None:
        """See `File.datasync`."""
        self._sync("datasync")

    def sync(self) -> None:
        """See `File.sync`."""
        self._sync("sync")

    def drop_cache(self, offset: int, length: int) -> None:
        """Check that the range has no unsynced data, which a log must never drop. The content stays as it is."""
        end = offset + length
        dirty = [(low, high) for low, high in self.inode.dirty if low < end and high > offset]
        assert not dirty, "what is dropped is durable"

    def start_writeback(self, offset: int, length: int) -> None:
        """Do nothing: see `TunedFile.start_writeback`."""

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        self._check_open()
        return bytes(memoryview(self.inode.content)[offset : offset + length])

    def size(self) -> int:
        """See `ReadFile.size`."""
        self._check_open()
        return len(self.inode.content)

    def close(self) -> None:
        """Close the file. This makes nothing durable."""
        self._disk.handles.discard(self)  # a killed process has lost its open files already

    def _write(self, operation: str, offset: int, block: bytes) -> None:
        """Write a block between the disk's hooks `begin` and `end`, which are told `operation` and may raise."""
        self._begin(operation)
        self._disk.store(self, offset, block)
        self._disk.end(operation, self.path)

    def _sync(self, operation: str, start: int = 0, end: int | None = None) -> None:
        """Make the file durable, or only the range from `start` to `end`. `operation` is the name for the disk's hooks.

        If the hook `begin` fails the sync, all unsynced data is marked as clean and is never stored, as on Linux.
        """
        try:
            self._begin(operation)
        except OSError:
            self.inode.dirty.clear()
            raise
        self._disk.flush(self.inode, start, end)
        self._disk.end(operation, self.path)

    def _begin(self, operation: str) -> None:
        self._check_open()
        self._disk.begin(operation, self.path)

    def _check_open(self) -> None:
        assert self in self._disk.handles, f"{self.path}: used after its end or its process's"


class MemoryLock:
    """A held lock. It ends with its process."""

    __slots__ = ("_disk", "_path")

    def __init__(self, disk: MemoryDisk, path: str) -> None:
        """Use `MemoryDisk.lock`."""
        self._disk = disk
        self._path = path

    def release(self) -> None:
        """See `Lock.release`."""
        self._disk.locked.remove(self._path)


class Change(NamedTuple):
    """A change of names: a creation, a rename or a removal."""

    path: str
    source: str
    """The old path of a renamed file; else empty."""
    inode: Inode | None
    """The file that `path` names afterwards; None after a removal."""


class MemoryDisk:
    """A `wal.filesystem.TunableFilesystem` in memory. Directories are durable as soon as they exist."""

    def __init__(self) -> None:
        """Start empty, with unlimited space."""
        self.capacity: int | None = None
        """Bytes that fit on the disk; None: no limit."""
        self.can = _ALL
        """The optional I/O features that this disk claims to support, such as O_DIRECT."""
        self.before: Callable[[str, str], None] = _nothing
        """Called with the operation's name and the path before every change. It may raise to inject a fault."""
        self.changes = 0
        """How many changes were started, including those that failed."""
        self.syncs = 0
        """How many times a file was synced."""
        self.handles: set[MemoryFile] = set()
        """Open files."""
        self.locked: set[str] = set()
        """The paths of the locks that are held."""
        self.directories: set[str] = {"/"}
        self.names: dict[str, Inode] = {}
        """Files by path, as a reader sees them."""
        self.durable_names: dict[str, Inode] = {}
        """Files by path, as a power cut would leave them."""
        self.pending: list[Change] = []
        """Changes of names that are not synced, in order."""

    # ---- the end of a process or of the power ----------------------------------------------

    def kill(self) -> None:
        """Simulate a killed process: drop its open files, its locks and the hook `before`. Unsynced data stays."""
        self.handles.clear()
        self.locked.clear()
        self.before = _nothing

    def power_cut(self, draws: Stream | None) -> None:
        """Simulate a power cut: kill the process, and discard the file names and the content that are not durable.

        With the random stream `draws`, a random part of them survives. With None, nothing of them does.
        """
        self.kill()
        if draws is not None:
            for change in surviving_names(self.pending, draws):
                _change(self.durable_names, change)
        self.pending.clear()
        self.names = dict(self.durable_names)
        # Sort the files, so that the same seed gives each file the same random draws.
        for path in sorted(self.names):
            self.names[path].lose(draws)

    def at_rest(self) -> MemoryDisk:
        """Return a new disk with only the durable files and their durable content, as a power cut would leave them."""
        copy = MemoryDisk()
        for path, inode in self.durable_names.items():
            copy.put(path, bytes(inode.durable))
        return copy

    # ---- for files and for disks with more faults ------------------------------------------

    def begin(self, operation: str, path: str) -> None:
        """Called before each change. If this raises, the change does not happen."""
        self.changes += 1
        self.before(operation, path)

    def end(self, operation: str, path: str) -> None:
        """Called after each change."""

    def store(self, file: MemoryFile, offset: int, block: bytes) -> None:
        """Write a block to a file. If it exceeds the disk's `capacity`, write the part that fits and raise ENOSPC."""
        growth = offset + len(block) - len(file.inode.content)
        if self.capacity is not None and growth > 0:
            missing = self.used() + growth - self.capacity
            if missing > 0:
                file.inode.write(offset, block[: max(0, len(block) - missing)])
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), file.path)
        if block:
            file.inode.write(offset, block)

    def flush(self, inode: Inode, start: int = 0, end: int | None = None) -> None:
        """Make a file durable, or only a range of it."""
        self.syncs += 1
        if end is None:
            inode.sync()
        else:
            inode.sync_range(start, end)

    def flush_names(self, directory: str) -> None:
        """Make the pending creations, renames and removals in one directory durable. Those of others stay pending."""
        pending = self.pending
        self.pending = []
        for change in pending:
            if change.path.rpartition("/")[0] == directory:
                _change(self.durable_names, change)
            else:
                self.pending.append(change)

    def find(self, path: str) -> Inode:
        """Return the file that a reader sees at `path`. Raises FileNotFoundError."""
        inode = self.names.get(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return inode

    # ---- Filesystem ------------------------------------------------------------------------

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        """Open a file. With `create`, make a new one, whose name becomes durable when its directory is synced."""
        if create:
            self.begin("create", path)
            if path in self.names:
                raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
            self._record(Change(path, "", Inode()))
            self.end("create", path)
        return MemoryFile(self, path, FileMode())

    def open_read(self, path: str) -> MemoryFile:
        """See `Filesystem.open_read`."""
        return MemoryFile(self, path, FileMode())

    def open_tuned(self, path: str, mode: FileMode) -> MemoryFile:
        """Open an existing file in a direct or `dsync` mode, which must be among the disk's capabilities (`can`)."""
        assert not mode.direct or "o_direct" in self.can
        assert not mode.dsync or "o_dsync" in self.can
        return MemoryFile(self, path, mode)

    def capabilities(self, directory: str) -> frozenset[Capability]:
        """See `TunableFilesystem.capabilities`."""
        return self.can

    def exists(self, path: str) -> bool:
        """See `Filesystem.exists`."""
        return path in self.names or path in self.directories

    def listdir(self, path: str) -> list[str]:
        """See `Filesystem.listdir`."""
        # Cut the directory and its slash off each path.
        start = len(path) + 1
        return sorted(name[start:] for name in self.names if name.rpartition("/")[0] == path)

    def rename(self, source: str, target: str) -> None:
        """Rename a file. Readers see the change at once, and it becomes durable when the directory is synced."""
        self.begin("rename", target)
        self._record(Change(target, source, self.find(source)))
        self.end("rename", target)

    def unlink(self, path: str) -> None:
        """Remove a file. Readers see the change at once, and it becomes durable when the directory is synced."""
        self.begin("unlink", path)
        self.find(path)  # raises FileNotFoundError
        self._record(Change(path, "", None))
        self.end("unlink", path)

    def mkdirs(self, path: str) -> None:
        """See `Filesystem.mkdirs`."""
        self.directories.add(path)

    def sync_dir(self, path: str) -> None:
        """Make the pending creations, renames and removals in a directory durable."""
        self.begin("sync_dir", f"{path}/")
        self.flush_names(path)
        self.end("sync_dir", f"{path}/")

    def space(self, path: str) -> Space:
        """See `Filesystem.space`."""
        capacity = _UNBOUNDED if self.capacity is None else self.capacity
        return Space.of(max(0, capacity - self.used()), capacity)

    def lock(self, path: str) -> MemoryLock:
        """Take the lock named `path`, until a release or a kill. Raises LockedError if it is already held."""
        if path in self.locked:
            raise LockedError(f"{path}: in use by another process")
        self.locked.add(path)
        return MemoryLock(self, path)

    # ---- changes that the user of the disk does not see ------------------------------------

    def used(self) -> int:
        """Return the bytes of all files, also of removed ones that are still open."""
        handles = self.handles.copy()  # another thread may open or close a file
        inodes = {*self.names.values(), *(handle.inode for handle in handles)}
        return sum(len(inode.content) for inode in inodes)

    def read(self, path: str) -> bytes:
        """Return the content of a file."""
        return bytes(self.find(path).content)

    def put(self, path: str, content: bytes) -> None:
        """Give a file this durable content, and create it if necessary."""
        inode = self.names.setdefault(path, Inode())
        self.durable_names[path] = inode
        inode.content = bytearray(content)
        inode.durable = bytearray(content)
        inode.dirty.clear()

    def flip(self, path: str, offset: int, mask: int = 0x40) -> None:
        """Damage one byte in the cache and on the disk. The same call again repairs it."""
        inode = self.find(path)
        inode.content[offset] ^= mask
        if offset < len(inode.durable):
            inode.durable[offset] ^= mask

    def vanish(self, path: str) -> None:
        """Remove a file durably."""
        del self.names[path]
        del self.durable_names[path]

    def _record(self, change: Change) -> None:
        """Show a change of names to readers. It becomes durable with the next sync of its directory."""
        _change(self.names, change)
        self.pending.append(change)


def _change(names: dict[str, Inode], change: Change) -> None:
    """Apply a creation, a rename or a removal to `names`, which maps paths to files."""
    path, source, inode = change
    if source:
        names.pop(source, None)
    if inode is None:
        names.pop(path, None)
    else:
        names[path] = inode


def _nothing(operation: str, path: str) -> None:
    """Do nothing before a change."""
