"""Notices that the file which a log writes to was deleted. Nodes and `open_wal` both use it.

A process can go on writing to a deleted file, and syncing it, but nobody will ever read that.
"""

import os
from typing import Final, NamedTuple

from wal.errors import LostLogError
from wal.log import Log
from wal.segment import number_of_position, offset_of_position, segment_name

INTERVAL_NS: Final = 100_000_000
"""Time between two checks, and between two notes of a log's end. For at most this time, writes are acknowledged
into a deleted file. Each takes 40 µs where system calls are slow: less than a thousandth of a core."""


class _FileId(NamedTuple):
    """Identifies the file of a segment. The inode is 0 if the file is missing."""

    number: int
    device: int
    inode: int


class SegmentWatch:
    """Watches the current segment of one log."""

    def __init__(self, user: str) -> None:
        """`user` names the owner in the error, such as "the node"."""
        self._user = user
        self._seen = _FileId(0, 0, 0)
        """The file that the log writes to, as the first check of its segment found it."""

    @property
    def number(self) -> int:
        """The segment of the last check. The replacement of a later one would go unnoticed."""
        return self._seen.number

    def check(self, log: Log) -> None:
        """Raise LostLogError if the file of the segment that the log writes to was removed or replaced.

        The first check of a segment remembers the device and inode of its file, and later checks compare with them.
        The owner calls this every `INTERVAL_NS`.
        """
        end = log.written
        number = number_of_position(end)
        if not offset_of_position(end):
            return  # the first segment is being created
        name = segment_name(number)
        try:
            status = os.stat(f"{log.directory}/{name}")
            found = _FileId(number, status.st_dev, status.st_ino)
        except FileNotFoundError, NotADirectoryError, PermissionError:
            # A simulated disk has no real files, so ask the log's file system.
            found = _FileId(number, device=0, inode=1 if log.has_segment(number) else 0)
        is_new_segment = number != self._seen.number
        if is_new_segment and found.inode:
            self._seen = found
            return
        # The file is missing or is another one. Read the position again before raising: if the log has moved on to the
        # next segment during this check, it may have released this one itself.
        if found != self._seen and number == number_of_position(log.written):
            raise LostLogError(
                log.directory,
                f"{name} was removed or replaced while {self._user} was running: no further"
                " writes are acknowledged",
            )
