"""Performs the operations of a committer on a file system, one at a time.

Some policies need special files (O_DIRECT, O_DSYNC, advice to the page cache). Only a `TunableFilesystem` has
them; for all others `wal.policy.with_fallbacks` has replaced such policies.

A segment is one file of the log. A spare file is not part of the log: it waits to be reused or deleted. The deleter
(`wal.deleter`) deletes files on a thread of its own, because that can take seconds.
"""

import errno
from contextlib import closing
from sys import is_finalizing
from typing import Final

from wal.blocks import BlockFile
from wal.deleter import Deleter
from wal.errors import is_no_space
from wal.filesystem import File, FileMode, Filesystem, TunableFilesystem, TunedFile
from wal.operations import (
    Allocate,
    Create,
    DropCache,
    Operation,
    Rename,
    StartWriteback,
    Sync,
    SyncDir,
    Truncate,
    Unlink,
    Write,
    ZeroFill,
)
from wal.policy import SyncPolicy
from wal.segment import segment_number, spare_name
from wal.zero_fill_cost import ZeroCost

_PLAIN: Final = FileMode()


class SegmentIO:
    """Performs single operations in one directory, and keeps the current segment open.

    For one thread. Only a `Sync` of the open file may run on another one at the same time.
    """

    __slots__ = (
        "_directory",
        "_file",
        "_fs",
        "_full_sync",
        "_mode",
        "_name",
        "_needs_zeros",
        "_tunable",
        "deleter",
        "zeros",
    )

    def __init__(self, fs: Filesystem, directory: str, policy: SyncPolicy | None = None) -> None:
        """Work in `directory`, which exists, with the given `policy` (see `wal.policy.with_fallbacks`)."""
        self.zeros = ZeroCost()
        """Measures how much the zeros that prepare a file delay its syncs. The caller reports the time of each sync to
        it. If the disk is too slow, blocks are only reserved for a while."""
        self.deleter: Deleter | None = None
        """With one, an `Unlink` only turns a segment into a spare file, and does not wait for the deletion."""
        self._fs = fs
        self._directory = directory
        self._file: File | None = None
        self._name = ""
        """The name of the open `_file`; empty if none is open."""
        self._mode = _PLAIN
        self._full_sync = False
        """Whether to sync with fsync instead of fdatasync."""
        self._needs_zeros = policy is not None and policy.prepare == "zero_fill"
        """Whether the policy demands written zeros, however slow the disk is."""
        self._tunable = fs if isinstance(fs, TunableFilesystem) else None
        """`fs`, if it can open files with O_DIRECT or O_DSYNC; else None."""
        if policy is not None:
            self._mode = FileMode(direct=policy.io == "direct", dsync=policy.sync == "o_dsync")
            self._full_sync = policy.sync == "fsync"
            assert self._tunable or self._mode == _PLAIN, "see `with_fallbacks`"

    def perform(self, operation: Operation) -> None:
        """Perform one operation. Raises OSError. `wal.operations` says which ones may be repeated."""
        # Almost every job is a write and a sync. They bypass the `match`, in which each class pattern
        # takes as long as a small write.
        if type(operation) is Write or type(operation) is Sync:
            file = self._file
            if file is None or self._name != operation.name:
                file = self._open(operation.name)
            if type(operation) is Write:
                file.pwritev(operation.buffers, operation.offset)
            elif self._full_sync:
                file.sync()
            else:
                file.datasync()
            return
        match operation:
            case ZeroFill(name, offset, length):
                self._zero_fill(self._open(name), offset, length)
            case Truncate(name, length):
                self._open(name).truncate(length)
            case Create(name):
                self._create(name)
            case Allocate(name, length):
                self._open(name).allocate(0, length)
            case Rename(source, target):
                self._rename(source, target)
            case Unlink(name):
                self._unlink(name)
            case SyncDir() if self.deleter and not is_finalizing():
                # Both threads sync through the deleter, so that an error which one of them gets is seen by the other.
                self.deleter.sync_dir()
            case SyncDir():
                self._fs.sync_dir(self._directory)
            case DropCache() | StartWriteback():
                self._advise(operation)

    def open_for(self, sync: Sync) -> None:
        """Open the file of a sync that another thread will perform. Raises OSError."""
        self._open(sync.name)

    def close(self) -> None:
        """Close the open file."""
        if self._file is not None:
            self._file.close()
            self._file = None
            self._name = ""

    def _path(self, name: str) -> str:
        return f"{self._directory}/{name}"

    def _open(self, name: str) -> File:
        """Return the open file with this name. If another file is open, close that first."""
        if self._file is None or self._name != name:
            self.close()
            self._file = self._open_in_mode(self._path(name))
            self._name = name
        return self._file

    def _open_in_mode(self, path: str) -> File:
        """Open a file with the policy's flags. With O_DIRECT, wrap it so that it writes whole blocks."""
        if self._mode == _PLAIN or self._tunable is None:
            return self._fs.open(path)
        file = self._tunable.open_tuned(path, self._mode)
        if not self._mode.direct:
            return file

        def read_unaligned(length: int, offset: int) -> bytes:
            with closing(self._fs.open_read(path)) as plain:
                return plain.pread(length, offset)

        return BlockFile(file, read_unaligned)

    def _zero_fill(self, file: File, offset: int, length: int) -> None:
        """Make a range read as zeros: write them, or only reserve the blocks if the disk is too slow for that."""
        if self._needs_zeros:  # the policy "zero_fill" demands them
            writes_zeros = True
        elif getattr(self._fs, "has_slow_zeros", False):
            # An emulated disk declares that it is slow, so that its cluster need not wait to measure that.
            writes_zeros = False
        else:
            # Direct I/O always gets zeros. Otherwise `admit` decides, by how much earlier zeros have delayed syncs.
            writes_zeros = self._mode.direct or self.zeros.admit(length)
        if writes_zeros:
            file.zero_fill(offset, length)
        else:
            _reserve_zeros(file, offset, offset + length)

    def _advise(self, advice: DropCache | StartWriteback) -> None:
        """Pass advice about the page cache to the file."""
        file = self._open(advice.name)
        assert isinstance(file, TunedFile), "see `with_fallbacks`"
        if isinstance(advice, DropCache):
            file.drop_cache(advice.offset, advice.length)
        else:
            file.start_writeback(advice.offset, advice.length)

    def _create(self, name: str) -> None:
        """Create an empty file. If an earlier attempt has left one, empty that."""
        self.close()
        path = self._path(name)
        deleter = self.deleter
        # A pending deletion of the same name would remove the new file, so it must finish first.
        if deleter and name in deleter.pending.copy() and not deleter.wait():
            raise deleter.failure or OSError(errno.ENOSPC, "No space left on device", path)
        if self._fs.exists(path):
            self._open(name).truncate(0)
            return
        file = self._fs.open(path, create=True)
        if self._mode == _PLAIN:
            self._file = file
            self._name = name
        else:
            file.close()  # the first write opens it again, with the policy's flags

    def _unlink(self, name: str) -> None:
        """Remove a file if it exists, through the deleter if possible."""
        if name == self._name:
            self.close()  # the disk keeps the space of a removed file while it is open
        if self._fs.exists(self._path(name)) and not self._delete_later(name):
            self._fs.unlink(self._path(name))

    def _delete_later(self, name: str) -> bool:
        """Pass a file to the deleter. Return False if the caller must remove it instead.

        A segment is renamed to a spare file first, so that recovery ignores it if a crash precedes the deletion.
        """
        if self.deleter is None or is_finalizing():
            return False
        if (number := segment_number(name)) is not None:
            try:
                self._rename(name, spare_name(number))
            except OSError as error:
                # A new name may need space in the directory. Removing the file directly needs none.
                if is_no_space(error):
                    return False
                raise
            name = spare_name(number)
        self.deleter.start(name)
        return True

    def _rename(self, source: str, target: str) -> None:
        """Rename a file. If the source is missing, an earlier attempt of the same job has renamed it."""
        if self._fs.exists(self._path(source)):
            self._fs.rename(self._path(source), self._path(target))


def _reserve_zeros(file: File, begin: int, end: int) -> None:
    """Make a range read as zeros, with as few writes as possible.

    Old data in the file must be overwritten. Beyond its end, reserved blocks read as zeros without a write.
    """
    # The end of the file, clamped to the range: old data lies before it, and nothing after it.
    old_data_end = min(max(begin, file.size()), end)
    if begin < old_data_end:
        file.zero_fill(begin, old_data_end - begin)
    if old_data_end < end:
        try:
            file.allocate(old_data_end, end - old_data_end)
        except OSError as error:
            is_unsupported = error.errno in (errno.EINVAL, errno.EOPNOTSUPP)
            if not is_unsupported:
                raise
            file.zero_fill(old_data_end, end - old_data_end)
