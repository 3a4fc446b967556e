"""Notices that the file which a log writes to was deleted. Nodes and `open_wal` both use it.

A process can go on writing to a deleted file, and syncing it, but nobody will ever read that.
"""

from __future__ import annotations

import os
from typing import Final

from wal.errors import LostLogError
from wal.log import Log
from wal.segment import number_of_position, offset_of_position, segment_name

INTERVAL_NS: Final = 100_000_000
"""Time between two checks, and between two notes of a log's end. For at most this time, writes are acknowledged
into a deleted file. Each takes 40 µs where system calls are slow: less than a thousandth of a core."""


class SegmentWatch:
    """Watches the current segment of one log."""

    def __init__(self, user: str) -> None:
        """`user` names the owner in the error, such as "the node"."""
        self._user = user
        self._seen = (0, 0, 0)
        """Segment number, device and inode of the file that the log is written to."""

    @property
    def number(self) -> int:
        """The segment of the last check. The replacement of a later one would go unnoticed."""
        return self._seen[0]

    def check(self, log: Log) -> None:
        """Raise LostLogError if the file was removed or replaced. Call it once in `INTERVAL_NS`."""
        end = log.written
        number = number_of_position(end)
        if not offset_of_position(end):
            return  # the first segment is being created
        name = segment_name(number)
        path = f"{log.directory}/{name}"
        try:
            found = os.stat(path)
            seen = (number, found.st_dev, found.st_ino)
        except FileNotFoundError, NotADirectoryError, PermissionError:
            seen = (number, 0, int(log.has_segment(number)))  # a simulated disk has no inodes
        if self._seen[0] != number and seen[2]:
            self._seen = seen
        elif seen != self._seen and number == number_of_position(log.written):
            raise LostLogError(
                log.directory,
                f"{name} was removed or replaced while {self._user} was running: no further"
                " writes are acknowledged",
            )
