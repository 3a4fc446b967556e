"""The disk of a simulated node: `wal.faults.memory_disk` with more faults.

It can also damage stored data: `flip` flips bits, `wipe` empties the directory, and `exchange` swaps the
content of two disks.
"""

import errno
import os
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from typing import Final, override

from wal.faults.draws import Stream
from wal.faults.memory_disk import MemoryDisk, MemoryFile
from wal.faults.points import DiskOperation
from wal.faults.power_cut import PowerCut
from wal.filesystem import Space

_TIGHT: Final = 32 << 10
"""Room for clients' writes on a disk that is always nearly full."""
_FREE: Final = 16 * _TIGHT
"""Its free space. A quarter of it holds the largest batch, otherwise the node could never accept that
batch."""
_PLENTY: Final = Space(1 << 40, 0)

_KINDS: Final[dict[str, DiskOperation]] = {
    "create": "create",
    "pwritev": "write",
    "zero_fill": "write",
    "allocate": "write",
    "truncate": "write",
    "datasync": "sync",
    "sync": "sync",
    "rename": "rename",
    "unlink": "unlink",
    "sync_dir": "dir-sync",
}
"""What each method of a file system means for a crash. A truncation counts as a write."""
KINDS: Final = tuple(dict.fromkeys(_KINDS.values()))
"""The operations that change a disk, as far as a crash can tell."""


@dataclass(slots=True)
class Trap:
    """Strikes once, at one operation of one kind in one directory."""

    kind: DiskOperation
    directory: str
    left: int
    """How many such operations pass first."""
    after: bool
    """Whether it strikes after the operation instead of before it."""
    spring: Callable[[str], None]
    """Called with the path. It may end the node, and raise PowerCut so that nothing follows."""

    def meets(self, operation: str, path: str) -> bool:
        """Tell whether an operation is of the awaited kind."""
        return _KINDS[operation] == self.kind and path.startswith(self.directory)


class SimDisk(MemoryDisk):
    """One node's disk: a flat set of paths."""

    def __init__(self) -> None:
        """Start empty and healthy."""
        super().__init__()
        self.full = False
        """Whether files refuse to grow (ENOSPC)."""
        self.tight = False
        """Whether little space is free. The node then keeps less for later, and the disk may fill up."""
        self.has_slow_zeros = False
        """As that of `wal.faults.filesystem.FaultFilesystem`."""
        self.failing_syncs = 0
        """How many of the next syncs fail with EIO. The pages that they covered are dropped."""
        self.failing_writes = 0
        """How many of the next writes fail with EIO, before anything is written."""
        self.short: tuple[Stream, int] | None = None
        """The next write stores a random part, and fails with this errno."""
        self.shorts_mended = 0
        """Writes that were cut short and then repeated completely."""
        self.kept: dict[str, str] = {}
        """Small files beside the log that a node reads at its start, by name. They are written
        atomically and durably, so a crash cannot split them."""
        self.fuse: int | None = None
        """How many more changing operations succeed before `PowerCut` is raised; None: no limit."""
        self.trap: Trap | None = None
        self._shortened: dict[str, int] = {}
        """Files with a write that was cut short and not repeated yet, with the offset of its beginning."""

    @override
    def kill(self) -> None:
        """See `MemoryDisk.kill`. It also clears the power cut that is armed."""
        super().kill()
        self._shortened.clear()
        self.fuse = None

    # ---- faults ----------------------------------------------------------------------------

    @override
    def begin(self, operation: str, path: str) -> None:
        """Count down to the armed power cut before an operation; strike; fail a sync."""
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                raise PowerCut
        trap = self.trap
        if trap is not None and not trap.left and not trap.after and trap.meets(operation, path):
            self.trap = None
            trap.spring(path)
        if self.failing_syncs and _KINDS[operation] in ("sync", "dir-sync"):
            self.failing_syncs -= 1
            raise OSError(errno.EIO, "Input/output error")
        if self.full and operation == "create":
            raise OSError(errno.ENOSPC, "No space left on device", path)

    @override
    def end(self, operation: str, path: str) -> None:
        """Count an operation that was performed, or strike."""
        trap = self.trap
        if trap is None or not trap.meets(operation, path):
            return
        if trap.left:
            trap.left -= 1
            return
        self.trap = None
        trap.spring(path)

    @override
    def store(self, file: MemoryFile, offset: int, block: bytes) -> None:
        """Write a block. A fault may store none of it or a part, and raise."""
        if self.failing_writes:
            self.failing_writes -= 1
            raise OSError(errno.EIO, "Input/output error")
        if self.full and offset + len(block) > len(file.inode.content):
            raise OSError(errno.ENOSPC, "No space left on device")
        if self.short is not None and block:
            (stream, code), self.short = self.short, None
            file.inode.write(offset, block[: stream.below(len(block))])
            self._shortened[file.path] = offset
            raise OSError(code, os.strerror(code), file.path)
        if self._shortened.get(file.path) == offset:
            del self._shortened[file.path]
            self.shorts_mended += 1
        file.inode.write(offset, block)

    @override
    def space(self, path: str) -> Space:
        """See `Filesystem.space`."""
        if not self.tight:
            return _PLENTY
        return Space(_FREE, _FREE if self.full else _FREE - _TIGHT)

    # ---- what lies at rest -----------------------------------------------------------------

    def is_settled(self, path: str, offset: int) -> bool:
        """Tell whether a byte is durable under a durable name, and nothing will change it soon."""
        inode = self.names.get(path)
        return inode is self.durable_names.get(path) and (
            inode is not None and inode.is_settled(offset)
        )

    def wipe(self) -> None:
        """Empty the directories durably. `kept` stays."""
        self.names.clear()
        self.durable_names.clear()
        self.pending.clear()
        self._shortened.clear()

    def copy(self) -> SimDisk:
        """Return a disk with the same files and the same cache. No process may use this one."""
        assert not self.handles
        other = SimDisk()
        files = (self.names, self.durable_names, self.pending, self.kept)
        other.names, other.durable_names, other.pending, other.kept = deepcopy(files)
        return other

    def restore(self, copy: SimDisk) -> None:
        """Take over all files of a copy, which cannot be used again."""
        self.exchange(copy)
        self.kept = copy.kept

    def exchange(self, other: SimDisk) -> None:
        """Swap the directories of two disks. Each disk keeps its `kept`."""
        self.names, other.names = other.names, self.names
        self.durable_names, other.durable_names = other.durable_names, self.durable_names
        self.pending, other.pending = other.pending, self.pending
        self._shortened, other._shortened = other._shortened, self._shortened
