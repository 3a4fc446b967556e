"""Performs the operations of a committer on a file system, one at a time.

Some policies need special files (O_DIRECT, O_DSYNC, advice to the page cache). Only a `TunableFilesystem` has
them; for all others `wal.policy.with_fallbacks` has replaced such policies.
"""

from __future__ import annotations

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
        """If the caller reports its syncs here, no more zeros go to a disk that is too slow for them."""
        self.deleter: Deleter | None = None
        """With one, an `Unlink` only turns a segment into a spare file, and does not wait for the deletion."""
        self._fs = fs
        self._directory = directory
        self._file: File | None = None
        self._name = ""
        self._mode = _PLAIN
        self._full_sync = False
        self._needs_zeros = policy is not None and policy.prepare == "zero_fill"
        self._tunable = fs if isinstance(fs, TunableFilesystem) else None
        if policy is not None:
            self._mode = FileMode(policy.io == "direct", policy.sync == "o_dsync")
            self._full_sync = policy.sync == "fsync"
            assert self._tunable or self._mode == _PLAIN, "see `with_fallbacks`"

    def perform(self, operation: Operation) -> None:
        """Perform one operation. Raises OSError. `wal.operations` says which ones may be repeated."""
        # The two operations of almost every job come first, because each class pattern takes as long as
        # a small write. Code between a sync and the next write runs with cold caches, and takes three
        # times as long.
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
        if self._file is None or self._name != name:
            self.close()
            self._file = self._opened(self._path(name))
            self._name = name
        return self._file

    def _opened(self, path: str) -> File:
        if self._mode == _PLAIN or self._tunable is None:
            return self._fs.open(path)
        file = self._tunable.open_tuned(path, self._mode)
        if not self._mode.direct:
            return file

        def read(length: int, offset: int) -> bytes:
            with closing(self._fs.open_read(path)) as plain:
                return plain.pread(length, offset)

        return BlockFile(file, read)

    def _zero_fill(self, file: File, offset: int, length: int) -> None:
        """An emulated disk says in advance that zeros are slow, so that a cluster on it starts at once."""
        is_slow = getattr(self._fs, "has_slow_zeros", False)
        if self._needs_zeros or (not is_slow and (self._mode.direct or self.zeros.admit(length))):
            file.zero_fill(offset, length)
        else:
            _reserve_zeros(file, offset, offset + length)

    def _advise(self, advice: DropCache | StartWriteback) -> None:
        file = self._open(advice.name)
        assert isinstance(file, TunedFile), "see `with_fallbacks`"
        if isinstance(advice, DropCache):
            file.drop_cache(advice.offset, advice.length)
        else:
            file.start_writeback(advice.offset, advice.length)

    def _create(self, name: str) -> None:
        self.close()
        path = self._path(name)
        if self.deleter and name in self.deleter.pending.copy() and not self.deleter.wait():
            raise self.deleter.failure or OSError(errno.ENOSPC, "No space left on device", path)
        if self._fs.exists(path):
            self._open(name).truncate(0)
            return
        file = self._fs.open(path, create=True)
        if self._mode == _PLAIN:
            self._file, self._name = file, name
        else:
            file.close()

    def _unlink(self, name: str) -> None:
        if name == self._name:
            self.close()  # the disk keeps the space of a removed file while it is open
        if self._fs.exists(self._path(name)) and not self._delete_later(name):
            self._fs.unlink(self._path(name))

    def _delete_later(self, name: str) -> bool:
        if self.deleter is None or is_finalizing():
            return False
        if (number := segment_number(name)) is not None:
            try:
                self._rename(name, spare_name(number))
            except OSError as error:
                if is_no_space(error):
                    return False
                raise
            name = spare_name(number)
        self.deleter.start(name)
        return True

    def _rename(self, source: str, target: str) -> None:
        if self._fs.exists(self._path(source)):
            self._fs.rename(self._path(source), self._path(target))


def _reserve_zeros(file: File, begin: int, end: int) -> None:
    """Let a range read as zeros. Beyond the end of the file, reserved blocks do that without a write."""
    old_end = min(max(begin, file.size()), end)
    if begin < old_end:
        file.zero_fill(begin, old_end - begin)
    if old_end < end:
        try:
            file.allocate(old_end, end - old_end)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):
                raise
            file.zero_fill(old_end, end - old_end)
