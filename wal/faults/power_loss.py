"""Power-loss mode: unsynced data stays in the memory of this process, and is lost with it.

Theory of operation
-------------------
The kernel's page cache outlives a killed process, so that SIGKILL proves nothing about a log. Here
every change goes to a journal in memory first, and reads see it through the journal:

    pwritev, zero_fill, truncate, allocate   an entry in the journal of the file
    datasync, sync                           the file's entries are written below, in order, and synced
    create, rename, unlink                   an entry in the journal of the directory
    sync_dir                                 its entries are done below, in order, and synced

So a plain SIGKILL loses what a power cut would: all writes since the file's last sync, all changes of
names since the directory's. A new file has no name below yet; its content, once synced, waits for
it. A rename moves the name only: content that is synced meanwhile reaches the file under its old
one. `tear` is the other kind of cut: a drawn part of all that reaches the disk.

"Below" is the real file system under the journal.

**A power cut should hit a busy disk.** Most of the time everything is synced, and a cut then proves nothing.
So the caller that cuts the power sets the callback `on_moment`. It is called after each write, and at the start of
each sync, while the data is still only in the journal. No thread holds the lock while the disk syncs.

A file opened with `FileMode.dsync` is synced after each write, whole; `FileMode.direct` goes through
the journal like everything else, and below through the page cache. Blocks that are reserved are
zeros here. More than `JOURNAL_BYTES_MAX` are written below early, unsynced, names first: a disk may
do that at any time. `LOCK` and directories are the file system's own.
"""

import errno
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final, Literal, override

import msgspec

from wal.faults.draws import Stream
from wal.faults.journal import Entry, EntryState, Inode, tear_file
from wal.faults.power_cut import surviving_names
from wal.filesystem import Buffer, File, FileMode, Lock, Space, TunableFilesystem
from wal.policy import Capability

JOURNAL_BYTES_MAX: Final = 256 << 20
"""For all files together. The log's own queue may hold as much."""


class _Step(msgspec.Struct, frozen=True):
    """One change of names."""

    kind: Literal["create", "rename", "unlink"]
    path: str
    source: str = ""
    inode: Inode | None = None


Moment = Literal["mid-write", "mid-sync"]


class Unsynced(msgspec.Struct, frozen=True):
    """What a power cut would lose now."""

    size: int
    """Bytes in memory. Zeros that were written ahead take none."""
    writes: int
    names: int


class Torn(msgspec.Struct, frozen=True):
    """How much of the unsynced data a torn power cut stored."""

    sectors_kept: int
    sectors: int
    names_kept: int
    names: int

    @override
    def __str__(self) -> str:
        """Return it as readable text."""
        return (
            f"{self.sectors_kept} of {self.sectors} unsynced sectors and {self.names_kept} of"
            f" {self.names} changes of names reached the disk"
        )


class WriteBackFile:
    """A `wal.filesystem.TunedFile` over a journal."""

    __slots__ = ("_dsync", "_fs", "_inode")

    def __init__(self, fs: WriteBackFilesystem, inode: Inode, mode: FileMode) -> None:
        """Wrap `inode`, which holds the file's journal. Callers get one from `WriteBackFilesystem.open`."""
        self._fs = fs
        self._inode = inode
        self._dsync = mode.dsync

    def pwritev(self, buffers: Sequence[Buffer], offset: int) -> None:
        """Record a write in the file's journal. In `dsync` mode, sync the file at once."""
        data = b"".join(buffers)
        self._fs.add(self._inode, Entry(offset, len(data), data))
        if self._dsync:
            self.datasync()

    def zero_fill(self, offset: int, length: int) -> None:
        """Record a write of zeros in the file's journal. In `dsync` mode, sync the file at once."""
        self._fs.add(self._inode, Entry(offset, length))
        if self._dsync:
            self.datasync()

    def allocate(self, offset: int, length: int) -> None:
        """Extend the file so that it includes a range, by recording a write of zeros after its present end.

        Only setting the length would leave a hole, which reserves no space on the real disk.
        """
        size = self.size()
        if offset + length > size:
            self._fs.add(self._inode, Entry(size, offset + length - size))

    def truncate(self, length: int) -> None:
        """See `File.truncate`."""
        self._fs.add(self._inode, Entry(length, 0, cut=True))

    def datasync(self) -> None:
        """See `File.datasync`."""
        self._fs.flush(self._inode)

    def sync(self) -> None:
        """See `File.sync`."""
        self._fs.flush(self._inode)

    def drop_unsynced(self) -> None:
        """Mark unsynced data as clean without writing it, as Linux does after a failed fsync."""
        self._fs.lose(self._inode)

    def pread(self, length: int, offset: int) -> bytes:
        """See `ReadFile.pread`."""
        return self._fs.read(self._inode, length, offset)

    def size(self) -> int:
        """See `ReadFile.size`."""
        return self._inode.size

    def drop_cache(self, offset: int, length: int) -> None:
        """Do nothing: see `TunedFile.drop_cache`."""

    def start_writeback(self, offset: int, length: int) -> None:
        """Do nothing: see `TunedFile.start_writeback`."""

    def close(self) -> None:
        """Close the file. Unsynced data stays in the journal."""
        self._fs.closed(self._inode)


class WriteBackFilesystem:
    """A `wal.filesystem.TunableFilesystem` that loses unsynced changes with the process. Any thread."""

    def __init__(self, below: TunableFilesystem) -> None:
        """Keep unsynced data in memory, and write the rest to `below`."""
        self._below = below
        self.has_slow_unlink: bool = getattr(below, "has_slow_unlink", False)
        """Whether a log should delete its files on another thread. The real file system decides."""
        self._lock = threading.RLock()
        self._inodes: dict[str, Inode] = {}
        """Files that are open, have a journal, or were renamed, by their visible name."""
        self._gone: set[str] = set()
        """Names that exist below, but are not visible."""
        self._steps: dict[str, list[_Step]] = {}
        """Changes of names by directory."""
        self._weight = 0
        """The bytes of unsynced data that all journals hold in memory."""
        self.on_moment: Callable[[Moment], None] = lambda _: None
        """Called under the lock after a write and before a sync, while a power cut would lose something. To cut the
        power at that moment, the callback ends the process."""

    # ---- Filesystem ------------------------------------------------------------------------

    def open(self, path: str, *, create: bool = False) -> WriteBackFile:
        """Open a file. With `create`, make a new one, which exists only in memory until its directory is synced."""
        with self._lock:
            if create:
                if self.exists(path):
                    raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
                inode = Inode(path, None)
                self._inodes[path] = inode
                self._note(_Step("create", path, inode=inode))
            return self._handle(path, FileMode())

    def open_read(self, path: str) -> WriteBackFile:
        """See `Filesystem.open_read`."""
        with self._lock:
            return self._handle(path, FileMode())

    def open_tuned(self, path: str, mode: FileMode) -> WriteBackFile:
        """See `TunableFilesystem.open_tuned`, and the module's text."""
        with self._lock:
            return self._handle(path, mode)

    def capabilities(self, directory: str) -> frozenset[Capability]:
        """See `TunableFilesystem.capabilities`."""
        return self._below.capabilities(directory)

    def exists(self, path: str) -> bool:
        """See `Filesystem.exists`."""
        with self._lock:
            return path in self._inodes or (path not in self._gone and self._below.exists(path))

    def listdir(self, path: str) -> list[str]:
        """Return the names that a reader sees: those on the real disk, with the unsynced changes of names applied."""
        with self._lock:
            stored = self._below.listdir(path)
            names = {name for name in stored if f"{path}/{name}" not in self._gone}
            names |= {_name(file) for file in self._inodes if _directory(file) == path}
            return sorted(names)

    def rename(self, source: str, target: str) -> None:
        """Rename a file within one directory. The real file keeps its old name until the directory is synced."""
        assert _directory(source) == _directory(target), "one directory, one journal"
        with self._lock:
            inode = self._find(source)
            replaced = self._inodes.get(target)
            del self._inodes[source]
            self._inodes[target] = inode
            inode.path = target
            # Keep tracking the file until its new name is synced, and hide the old name, which the real disk still has.
            inode.pending = True
            self._gone.add(source)
            self._note(_Step("rename", target, source))
            if replaced is not None:
                self._forget(replaced)

    def unlink(self, path: str) -> None:
        """Hide a file from readers. The real file is removed when the directory is synced."""
        with self._lock:
            inode = self._find(path)
            del self._inodes[path]
            self._gone.add(path)
            self._note(_Step("unlink", path))
            self._forget(inode)

    def mkdirs(self, path: str) -> None:
        """See `Filesystem.mkdirs`."""
        self._below.mkdirs(path)

    def sync_dir(self, path: str) -> None:
        """Perform a directory's journaled creations, renames and removals on the real disk, and make them durable."""
        with self._lock:
            if self._steps.get(path):
                self.on_moment("mid-sync")
            created = self._name_below(path)
        # Each new file has just received the content that was synced before it had a real name. Make that durable,
        # and release the handle that `_name_below` took to keep the file open.
        for inode, file in created:
            file.datasync()
            self.closed(inode)
        self._below.sync_dir(path)

    def space(self, path: str) -> Space:
        """See `Filesystem.space`."""
        return self._below.space(path)

    def lock(self, path: str) -> Lock:
        """See `Filesystem.lock`."""
        return self._below.lock(path)

    # ---- for the files ---------------------------------------------------------------------

    def add(self, inode: Inode, entry: Entry) -> None:
        """Append a write or a truncation to a file's journal, and update the file's visible size.

        After a write of data, `on_moment` may cut the power. If the journals then hold more than
        `JOURNAL_BYTES_MAX`, they are written to the real disk early.
        """
        if not entry.length and not entry.cut:
            return  # an empty write does not even extend the file
        with self._lock:
            inode.journal.append(entry)
            end = entry.offset + entry.length
            inode.size = entry.offset if entry.cut else max(inode.size, end)
            # The weight is the bytes held in memory. Zeros and truncations have none.
            self._weight += entry.weight
            if entry.weight:
                self.on_moment("mid-write")
            if self._weight > JOURNAL_BYTES_MAX:
                self._spill()

    def _spill(self) -> None:
        """Free memory if the journals exceed `JOURNAL_BYTES_MAX`: write their data to the real files, without a sync.

        A new file has no real file yet, so its directory is synced first.
        """
        # Count the bytes again, because the running total may include files that were removed since.
        self._weight = self.unsynced.size
        if self._weight <= JOURNAL_BYTES_MAX:
            return
        for inode in list(self._inodes.values()):
            if inode.below is None:
                self.sync_dir(_directory(inode.path))
            inode.flush()
        self._weight = 0

    def flush(self, inode: Inode) -> None:
        """Write a file's journal to the real file, and sync that file. The lock is not held during the sync.

        If there is unsynced data, `on_moment` may cut the power first. A new file has no real file yet, so its data
        stays in the journal until its directory is synced.
        """
        with self._lock:
            if any(inode.dirty()):
                self.on_moment("mid-sync")
            inode.flush()
            self._weight = self.unsynced.size
            below = inode.below
        if below is not None:
            below.datasync()

    def lose(self, inode: Inode) -> None:
        """Drop a file's unsynced data, as Linux does after a failed fsync: readers see it, but it is never written."""
        with self._lock:
            for entry in inode.dirty():
                entry.state = EntryState.LOST

    def read(self, inode: Inode, length: int, offset: int) -> bytes:
        """Return what a reader sees."""
        with self._lock:
            return inode.read(length, offset)

    def closed(self, inode: Inode) -> None:
        """Count one open handle of a file less, and release the file if nothing else needs it."""
        with self._lock:
            inode.handles -= 1
            self._forget(inode)

    # ---- the end ---------------------------------------------------------------------------

    def write_back(self) -> None:
        """Store everything that is unsynced, as a page cache eventually does if the power stays on."""
        with self._lock:
            for directory in list(self._steps):
                self.sync_dir(directory)
            for inode in list(self._inodes.values()):
                self.flush(inode)

    def power_off(self) -> AbstractContextManager[object]:
        """Stop all changes and new syncs of other threads, while the process ends."""
        return self._lock

    @property
    def unsynced_bytes(self) -> int:
        """`unsynced.size` after the last write or sync. Does not wait for a write below."""
        return self._weight

    @property
    def unsynced(self) -> Unsynced:
        """What a power cut would lose now."""
        with self._lock:
            dirty = [entry for inode in self._inodes.values() for entry in inode.dirty()]
            names = sum(map(len, self._steps.values()))
            return Unsynced(sum(entry.weight for entry in dirty), len(dirty), names)

    def tear(self, seed: int) -> Torn:
        """Write a random part of the unsynced data to the disk, as a power cut during a write does.

        `wal.faults.power_cut` has the rules. The process must end directly after this call.
        """
        with self._lock:
            names = 0
            names_kept = 0
            for directory, steps in sorted(self._steps.items()):
                kept = surviving_names(steps, Stream(seed, "names", _name(directory)))
                names += len(steps)
                names_kept += len(kept)
                for step in kept:
                    self._replay(step)
            sectors = 0
            sectors_kept = 0
            for inode in sorted(self._inodes.values(), key=lambda inode: inode.path):
                unsynced, written = tear_file(inode, Stream(seed, "content", _name(inode.path)))
                sectors += unsynced
                sectors_kept += written
            return Torn(sectors_kept, sectors, names_kept, names)

    # ---- names -----------------------------------------------------------------------------

    def _handle(self, path: str, mode: FileMode) -> WriteBackFile:
        """Return a new open handle for the file at `path`, and count it, so that the file is kept until `closed`."""
        inode = self._find(path)
        inode.handles += 1
        return WriteBackFile(self, inode, mode)

    def _find(self, path: str) -> Inode:
        """Return the inode of the file that a reader sees at `path`. Raises FileNotFoundError.

        If the file is not tracked yet, this opens the real file and begins to track it.
        """
        inode = self._inodes.get(path)
        if inode is None:
            if path in self._gone:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            inode = Inode(path, self._below.open(path))
            self._inodes[path] = inode
        return inode

    def _forget(self, inode: Inode) -> None:
        """Stop tracking a file, and close its real file, unless it is still needed.

        A file is needed while it has an open handle. One that readers can still find is also needed while it has
        journal entries, or an unsynced change of its name.
        """
        if inode.handles:
            return
        is_visible = self._inodes.get(inode.path) is inode  # else it was removed or replaced
        if is_visible:
            if inode.journal or inode.pending:
                return
            del self._inodes[inode.path]
        if inode.below is not None:
            inode.below.close()
            inode.below = None

    def _note(self, step: _Step) -> None:
        """Add a change of names to the journal of its directory."""
        self._steps.setdefault(_directory(step.path), []).append(step)

    def _name_below(self, directory: str) -> list[tuple[Inode, File]]:
        """Perform a directory's journaled creations, renames and removals on the real disk, in order.

        Returns the inode and the real file of each file that was created. The caller must sync each of these files,
        and then call `closed` for it.
        """
        steps = self._steps.get(directory, [])
        created: list[tuple[Inode, File]] = []
        while steps:
            self._replay(steps[0])  # if this fails, the step stays for the next sync
            inode = steps.pop(0).inode
            # Only the step of a creation has an inode.
            if inode is not None and inode.below is not None:
                inode.handles += 1  # so that it stays open
                created.append((inode, inode.below))
        # The real directory matches what readers see, so none of its names is hidden or pending any more.
        self._gone = {path for path in self._gone if _directory(path) != directory}
        for path, inode in list(self._inodes.items()):
            if _directory(path) == directory:
                inode.pending = False
                self._forget(inode)
        return created

    def _replay(self, step: _Step) -> None:
        """Perform one journaled creation, rename or removal on the real disk.

        A new file also gets the content that was synced while it existed only in memory (the SAFE entries).
        """
        below = self._below
        if step.kind == "unlink":
            below.unlink(step.path)
        elif step.kind == "rename":
            below.rename(step.source, step.path)
        else:
            assert step.inode is not None
            step.inode.below = below.open(step.path, create=True)
            step.inode.flush(EntryState.SAFE)


def _directory(path: str) -> str:
    return path.rpartition("/")[0]


def _name(path: str) -> str:
    return path.rpartition("/")[2]
