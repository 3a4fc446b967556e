"""How many bytes of a snapshot are synced at a time. Pure.

A sync of the log may have to wait for one piece of a snapshot. 4 MiB take 400 ms on a disk of 10 MB/s, so the size of a
piece follows the disk: it takes little longer than the shortest sync. Only the best times count, because the others
include waits for the log or for the processor.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

from node.limits import LOG_STATES

PIECE_BYTES_MIN: Final = 16 << 10
PIECE_BYTES_MAX: Final = 4 << 20
PIECE_S_MIN: Final = 0.005
"""A turn of the node's main loop may take as long, so shorter pieces would gain nothing."""
_STRETCH: Final = 1.5
_RECENT: Final = 8


class SnapshotPace:
    """For one snapshot. `logged` is a counter of the bytes that the node's logs have written."""

    def __init__(self, logged: int) -> None:
        self.piece_bytes = PIECE_BYTES_MIN
        self._logged, self._shortest_s, self._bytes_per_s = logged, inf, 0.0
        self._idle_s = 0.0
        self._recent_s = deque[float](maxlen=_RECENT)

    def synced(self, size: int, seconds: float, logged: int) -> None:
        """Choose the next piece, after a sync of `size` bytes and the rest that follows it."""
        grown, self._logged = logged - self._logged, logged
        self._shortest_s = min(self._shortest_s, seconds)
        self._bytes_per_s = max(self._bytes_per_s, size / max(seconds, 1e-6))
        self._idle_s = 0 if grown else self._idle_s + seconds
        self._recent_s.append(seconds)  # the disk may have become slower since its best time
        # The longer the logs have been idle, the less likely a piece delays anything.
        piece_s = max(
            PIECE_S_MIN, _STRETCH * self._shortest_s, min(self._recent_s) / 2, self._idle_s
        )
        # Under any load, this snapshot must end before the next one is due.
        wanted = max(int(self._bytes_per_s * piece_s), grown // LOG_STATES)
        self.piece_bytes = min(max(PIECE_BYTES_MIN, wanted), PIECE_BYTES_MAX)
