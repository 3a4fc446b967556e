"""The data that a failed sync drops.

Linux marks the pages clean although it could not write them (Rebello et al., ATC 2020). So the program still reads
its data, and a second sync succeeds. The old data returns when the pages leave the cache. Only a page that the program
writes again gets another chance, and then with all that it holds.
"""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

from cluster.external.tracer import tree
from cluster.external.tracer.calls import O_PATH
from cluster.external.tracer.records import SECTOR, Note, Operation, inode_of
from wal.faults.space import BLOCK


class Dropped:
    """The pages of one file that are only in the cache. The owner calls `close`."""

    def __init__(self, handle: str, notes: Sequence[Note]) -> None:
        """Take a path to the file, and its unsynced changes. No operation may run."""
        self._descriptor = os.open(handle, O_PATH)  # it follows the file through renames
        self._path = Path(f"/proc/self/fd/{self._descriptor}")
        self._inode = inode_of(os.fstat(self._descriptor))
        self._stored: dict[int, bytes] = {}
        """What the disk holds, by the offset of the page, without the zeros at the end."""
        self._cached: dict[int, bytes] = {}
        """A hash of what the program reads there."""
        if os.access(self._path, os.R_OK):
            with self._path.open("rb", buffering=0) as file:
                self._undo(file.fileno(), notes)

    def _undo(self, descriptor: int, notes: Sequence[Note]) -> None:
        floor = 1 << 63  # a later truncation has ended all data above this
        for note in reversed(notes):
            change = note.operation
            if change.kind != "write":
                floor = min(floor, change.size) if change.growth < 0 else floor
                continue
            end = change.offset + change.size
            end = min(floor, end + -end % SECTOR)
            for at in range(note.start - note.start % BLOCK, end, BLOCK):
                if at not in self._stored:
                    self._stored[at] = os.pread(descriptor, BLOCK, at)
                    self._cached[at] = _hash(self._stored[at])
                page = bytearray(self._stored[at].ljust(BLOCK, b"\0"))
                low, high = max(at, note.start), min(at + BLOCK, end)
                old = note.old[low - note.start : high - note.start]
                page[low - at : high - at] = old.ljust(high - low, b"\0")
                self._stored[at] = bytes(page.rstrip(b"\0"))

    def follow(self, operation: Operation) -> None:
        """Take note of an operation that runs after the failed sync."""
        if operation.inode != self._inode:
            return
        if operation.kind == "write":
            first = operation.offset - operation.offset % BLOCK
            again = range(first, operation.offset + operation.size, BLOCK)
            for at in self._stored.keys() & again:
                del self._stored[at]
        elif operation.kind == "truncate" and operation.growth < 0:
            self._stored = {at: x for at, x in self._stored.items() if at + BLOCK <= operation.size}

    def evict(self, root: Path) -> bool:
        """Let the old data return, and tell whether any has. The program must have ended.

        A file that has a name outside `root` is somebody else's, and stays as it is.
        """
        if not self._stored:
            return False
        status = os.fstat(self._descriptor)
        names = sum(inode_of(found) == self._inode for _, found in tree.walk(root))
        if names < status.st_nlink:
            return False
        self._path.chmod(status.st_mode | 0o600)
        with self._path.open("r+b", buffering=0) as file:
            for at, stored in self._stored.items():
                cached = os.pread(file.fileno(), BLOCK, at)
                if _hash(cached) == self._cached[at]:  # else it was stored through a mapping
                    os.pwrite(file.fileno(), stored.ljust(BLOCK, b"\0")[: len(cached)], at)
        self._path.chmod(status.st_mode)
        os.utime(self._path, ns=(status.st_atime_ns, status.st_mtime_ns))
        return True

    def close(self) -> None:
        """Release the file."""
        os.close(self._descriptor)


def _hash(page: bytes) -> bytes:
    return hashlib.sha256(page.rstrip(b"\0")).digest()
