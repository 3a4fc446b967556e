"""Space for one small snapshot on a full disk.

Only a snapshot releases log, and it needs space before it frees any. So `reserve.free` lies beside the
snapshots: zeros that no other program can use. On a full disk, the next snapshot overwrites this file. That is
enough when people deleted most keys, because the state is small then. A larger state needs free space.

Space that returns to a full disk is gone at once, to the logs of all nodes or to another program. So a snapshot
that fails, is dropped or is interrupted by a kill becomes the reserve again, one that succeeds returns what it
did not need, and a reserve that cannot be completed keeps what it has.
"""

from contextlib import closing
from typing import Final

from wal import Filesystem
from wal.errors import is_no_space
from wal.operations import Create, Operation, Rename, Truncate, Unlink, ZeroFill

RESERVE_FILE: Final = "reserve.free"


class SnapshotReserve:
    """The reserve of one directory of snapshots."""

    def __init__(self, fs: Filesystem, directory: str, size: int) -> None:
        """Keep `size` bytes; 0: none."""
        self._fs = fs
        self._directory = directory
        self._size = size
        self._last_had_no_space = False
        """Whether the last snapshot failed for lack of space."""

    def _length(self, name: str = RESERVE_FILE) -> int:
        """Return the size of a file in the directory; 0 if it cannot be opened."""
        try:
            with closing(self._fs.open_read(f"{self._directory}/{name}")) as file:
                return file.size()
        except OSError:
            return 0

    def refill(self) -> list[Operation]:
        """Return the operations that bring the reserve back to its full size."""
        if not self._size:
            return []
        length = self._length()
        if length >= self._size:
            return []
        fill = ZeroFill(RESERVE_FILE, length, self._size - length)
        return [fill] if length else [Create(RESERVE_FILE), fill]

    def begin(self, name: str) -> tuple[Operation, int]:
        """Return the operation that creates a snapshot's file, and the bytes that it borrows from the reserve.

        On a full disk, the reserve itself becomes that file.
        """
        length = self._length() if self._size else 0
        if length and self._is_disk_full():
            return Rename(RESERVE_FILE, name), length
        return Create(name), 0

    def _is_disk_full(self) -> bool:
        """Tell whether the last snapshot ran out of space, or less than the size of the reserve is free."""
        return self._last_had_no_space or self._fs.space(self._directory).free < self._size

    def discard(self, name: str, borrowed: int) -> list[Operation]:
        """Return the operations that remove an unfinished snapshot. Its `borrowed` bytes become the reserve again."""
        if not borrowed:
            return [Unlink(name)]
        return [Truncate(name, borrowed), Rename(name, RESERVE_FILE)]

    def reclaim(self, name: str) -> None:
        """Dispose of an unfinished snapshot that an earlier process has left.

        That snapshot may have taken over the reserve. So if the file would make a larger reserve than the present
        one, cut it to at most the reserve's full size and rename it. Otherwise delete it.
        """
        path = f"{self._directory}/{name}"
        length = min(self._size, self._length(name))
        if length <= self._length():
            self._fs.unlink(path)
            return
        with closing(self._fs.open(path)) as file:
            file.truncate(length)
        self._fs.rename(path, f"{self._directory}/{RESERVE_FILE}")

    def ended(self, error: Exception | None) -> None:
        """Note how a snapshot ended. After a lack of space, the next one uses the reserve."""
        self._last_had_no_space = isinstance(error, OSError) and is_no_space(error)
