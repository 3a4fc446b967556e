"""How many bytes of a snapshot are synced at a time. Pure.

A sync of the log may have to wait for one piece of a snapshot. 4 MiB take 400 ms on a disk of 10 MB/s, so the size of a
piece follows the disk: it takes little longer than the shortest sync. Only the best times count, because the others
include waits for the log or for the processor.
"""

from collections import deque
from math import inf
from typing import Final

from node.limits import LOG_STATES

PIECE_BYTES_MIN: Final = 16 << 10
PIECE_BYTES_MAX: Final = 4 << 20
PIECE_S_MIN: Final = 0.005
"""A turn of the node's main loop may take as long, so shorter pieces would gain nothing."""
_STRETCH: Final = 1.5
"""A piece may take this many times as long as the shortest sync."""
_RECENT_SYNCS: Final = 8


class SnapshotPace:
    """Chooses how many bytes of one snapshot are written between two syncs.

    `logged` is the total of the bytes that the node's logs have written.
    """

    def __init__(self, logged: int) -> None:
        self.piece_bytes = PIECE_BYTES_MIN
        self._logged = logged
        self._shortest_s = inf
        self._best_bytes_per_s = 0.0
        self._idle_s = 0.0
        """The time of the syncs since the logs last wrote anything."""
        self._recent_s = deque[float](maxlen=_RECENT_SYNCS)

    def synced(self, size: int, seconds: float, logged: int) -> None:
        """Choose the size of the next piece, after a sync of `size` bytes that took `seconds`.

        `logged` is the total that the node's logs have written so far. The next piece is what the disk can sync in
        a target time at its best speed so far, but large enough to keep up with the growth of the logs.
        """
        log_growth = logged - self._logged
        self._logged = logged
        self._shortest_s = min(self._shortest_s, seconds)
        self._best_bytes_per_s = max(self._best_bytes_per_s, size / max(seconds, 1e-6))
        self._idle_s = 0 if log_growth else self._idle_s + seconds
        self._recent_s.append(seconds)
        target_s = max(
            PIECE_S_MIN,
            _STRETCH * self._shortest_s,
            min(self._recent_s) / 2,  # the disk may have become slower since its best time
            self._idle_s,  # the longer the logs are idle, the less likely a piece delays them
        )
        # This snapshot must end before the next one is due, which is when the log has grown by `LOG_STATES` (3) times
        # the state. So write at least 1 byte of the state for every 3 bytes by which the log grows.
        bytes_to_keep_up = log_growth // LOG_STATES
        wanted = max(PIECE_BYTES_MIN, int(self._best_bytes_per_s * target_s), bytes_to_keep_up)
        self.piece_bytes = min(wanted, PIECE_BYTES_MAX)
