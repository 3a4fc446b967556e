"""Spares the copies of files that have not changed. Each class has a `copy_file` for `tree.copy`.

Frozen copies are never changed, so they share a file through hard links. A check gets real files, because it may write
to them or count their links. Large ones are taken back afterwards, and lent again if they are as they were.

A file counts as unchanged if its *stamp* is: its size, `mtime` and `ctime`. No program can set `ctime`, but it has two
gaps. The clock ticks only every few milliseconds, and a store into a mapping may leave the times alone. Where either
can hide a change, the contents are compared.
"""

import contextlib
import fcntl
import mmap
import os
import signal
import stat
import sys
import tempfile
import time
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from cluster.external.tracer import tree
from cluster.external.tracer.records import Inode, inode_of

LARGE_BYTES: Final = 1 << 20
"""A smaller file is copied sooner than the clock ticks."""
_CLOCK_REALTIME_COARSE: Final = 5
_TICK_S_MAX: Final = 0.02
_SECOND_NS: Final = 10**9

Stamp = tuple[int, int, int]


def _stamp(status: os.stat_result) -> Stamp:
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _is_settled(status: os.stat_result) -> bool:
    """Tell whether a change from now on gets another `ctime`. Some file systems keep only whole seconds."""
    margin_ns = 0 if status.st_ctime_ns % _SECOND_NS else 2 * _SECOND_NS
    return time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) > status.st_ctime_ns + margin_ns


def _settled_stamp(path: Path) -> Stamp | None:
    """Wait for the next tick of the clock, and return the stamp. None if it still cannot be trusted."""
    status, deadline = path.lstat(), time.monotonic() + _TICK_S_MAX
    while not _is_settled(status):
        if time.monotonic() > deadline:
            return None
        time.sleep(0.001)
    return _stamp(status)


class _Shared(NamedTuple):
    copy: Path
    stamp: Stamp
    is_settled: bool


class Sharing:
    """For a series of frozen copies. Remove the newest one only after the next is made, or its files are copied again."""

    def __init__(self) -> None:
        self.trusts_stamps = True
        """Clear it once the program can change a file without a call, as through a mapping."""
        self._newest: dict[Inode, _Shared] = {}

    def copy_file(self, path: Path, status: os.stat_result, new: Path) -> None:
        """Link to the previous copy of a file, or make one."""
        if not self._has_linked(path, status, new):
            tree.copy_file(path, status, new)
        self._newest[inode_of(status)] = _Shared(new, _stamp(status), _is_settled(status))

    def _has_linked(self, path: Path, status: os.stat_result, new: Path) -> bool:
        old = self._newest.get(inode_of(status))
        if old is None or old.stamp != _stamp(status):
            return False
        with contextlib.suppress(OSError):  # the copy is gone, or has too many links
            if (old.is_settled and self.trusts_stamps) or _are_equal(path, old.copy):
                os.link(old.copy, new)
                return True
        return False


def _are_equal(one: Path, other: Path) -> bool:
    ours, theirs = (tree.metadata_of(path, path.lstat()) for path in (one, other))
    theirs.times_ns = ours.times_ns  # reading has changed `atime`
    return ours == theirs and tree.have_equal_contents(one, other)


class _Lent(NamedTuple):
    source: Path
    source_inode: Inode
    stamp: Stamp | None = None
    blocks: int = 0
    """With equal contents, more of them would spare the next run a full disk."""


class Shelf:
    """Keeps private copies of large frozen files between two checks. The frozen files must outlive it."""

    def __init__(self, place: Path, bytes_max: int) -> None:
        """`place` is a new directory on the file system of the copies."""
        self._place, self._bytes_max = place, bytes_max
        place.mkdir()
        self._kept: dict[Inode, int] = {}
        """The sizes by the frozen file's inode, the longest unused first."""
        self._lent: dict[Inode, _Lent] = {}
        """By the copy's inode."""
        self._new: list[tuple[Path, _Lent]] = []

    def copy_file(self, path: Path, status: os.stat_result, new: Path) -> None:
        """Lend the copy of a frozen file, or make one."""
        inode, kept = inode_of(status), self._path_of(inode_of(status))
        if self._kept.pop(inode, None) is not None and kept.lstat().st_nlink == 1:
            kept.rename(new)
            new.chmod(0o600)  # so that its attributes can be set
        else:
            kept.unlink(missing_ok=True)
            tree.copy_file(path, status, new)
        if status.st_size >= LARGE_BYTES:
            self._new.append((new, _Lent(path, inode)))

    def stamp(self) -> None:
        """Note the files of a `tree.copy` that has just ended, before anything changes them."""
        self._lent.clear()
        while self._new:
            path, lent = self._new.pop()
            with contextlib.suppress(PermissionError):  # its directory is closed to its owner
                status, stamp = path.lstat(), self._stamp_of(path)
                self._lent[inode_of(status)] = lent._replace(stamp=stamp, blocks=status.st_blocks)
        while len(self._kept) > 1 and sum(self._kept.values()) > self._bytes_max:
            del self._kept[oldest := next(iter(self._kept))]
            self._path_of(oldest).unlink()

    def source_of(self, path: Path, status: os.stat_result) -> Inode | None:
        """Return the frozen file whose content a lent file still has."""
        lent = self._lent.pop(inode_of(status), None)
        if lent is None or not stat.S_ISREG(status.st_mode):
            return None
        if lent.stamp != _stamp(status):
            if status.st_blocks != lent.blocks or not tree.have_equal_contents(path, lent.source):
                return None
            lent = lent._replace(stamp=self._stamp_of(path))
        self._lent[inode_of(status)] = lent
        return lent.source_inode

    def clear(self, top: Path) -> None:
        """Remove a directory, but keep the lent files in it that are unchanged, and that nobody has open."""
        if self._lent:
            for path, status in tree.walk(top):
                with contextlib.suppress(OSError):  # it is copied again
                    if (source := self.source_of(path, status)) and _is_closed(path):
                        del self._lent[inode_of(status)]
                        os.link(path, self._path_of(source))
                        self._kept[source] = 512 * status.st_blocks
        tree.remove(top)

    def _path_of(self, source: Inode) -> Path:
        return self._place / str(source[1])

    def _stamp_of(self, path: Path) -> Stamp | None:
        return _settled_stamp(path) if self._stamps_stores else None

    @cached_property
    def _stamps_stores(self) -> bool:
        """Whether the first store into a new mapping changes the stamp. On tmpfs it does not, after a read."""
        with tempfile.NamedTemporaryFile(dir=self._place, buffering=0) as file:
            file.write(b"0")
            with contextlib.suppress(OSError), mmap.mmap(file.fileno(), 1) as memory:
                before = _settled_stamp(Path(file.name))
                memory[0] += 1
                return before not in (None, _stamp(os.fstat(file.fileno())))
        return False


def _is_closed(path: Path) -> bool:
    """Linux grants a write lease only if nobody else has the file open or mapped, as a check's function may."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError), path.open("rb", 0) as file:
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # a broken lease sends a fatal SIGIO
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            return True
    return False
