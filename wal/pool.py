"""The files behind the current segment: how long segments are, and which files wait to be one.

Overwriting a file changes no metadata. Measured on ext4 with writes of 4 to 64 KiB: recycled or zero-filled
files allow 1.8 to 2.8 times as many syncs per second as appended or fallocated ones.

A log also keeps a **reserve**: `SyncPolicy.reserve_bytes` of zeros ahead of its head, or in the next spare
file. It is not a number but space on the disk, which no other program can take. When the disk is full, a node
still stores terms, votes, deletes and the release of old segments there.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

from wal.operations import Rename, Truncate, Unlink
from wal.policy import SyncPolicy
from wal.segment import segment_name, spare_name

SEGMENT_BYTES_MIN: Final = 1 << 20
"""Lack of space never makes a segment shorter than this, because starting one takes two syncs."""
SEGMENTS_IN_ROOM: Final = 32
"""So many segments fit into the free space. If three nodes share a disk, each gets ten, which is enough."""


class Spare(msgspec.Struct, frozen=True):
    """One spare file. `size` bytes of it can be overwritten in place."""

    name: str
    size: int
    recycled: bool = True
    """Whether it was a segment before, and may hold its frames."""


class SparePool:
    """The spare files of one log, oldest first.

    A spare is named after its former segment. Segment numbers are never used twice in a log, and so
    neither are the names of spares.
    """

    def __init__(self, policy: SyncPolicy) -> None:
        """Start empty. Recovery adds the files that it found."""
        recycles = policy.prepare == "recycle"
        self.reserve_bytes = policy.reserve if recycles else 0
        """So much is always prepared ahead of the head."""
        self.segment_bytes = policy.segment_bytes
        """Maximum length of a segment. It is below the policy's value while the disk has little space.
        Any thread."""
        self.fill_step_bytes = policy.fill_step_bytes
        self.has_room = True
        self.bytes = 0
        """Size of all spares."""
        self.policy = policy
        self._spares: deque[Spare] = deque()
        self._spares_max = self._spares_kept = policy.spare_segments_max if recycles else 0

    def __len__(self) -> int:
        """Return how many spares there are."""
        return len(self._spares)

    def fit(self, room: int) -> None:
        """Limit segments and spares to the `room` that the disk has. Any thread.

        Only whole segments can be released, so small ones return their space sooner. Without room, one
        spare is kept, as the reserve.
        """
        policy = self.policy
        self.has_room = room > 0
        share = 1 << (room // SEGMENTS_IN_ROOM).bit_length() >> 1
        self.segment_bytes = min(policy.segment_bytes, max(SEGMENT_BYTES_MIN, share))
        self.fill_step_bytes = policy.fill_step_bytes if room else self.reserve_bytes
        self._spares_kept = (
            self._spares_max if room else min(self._spares_max, self.reserve_bytes, 1)
        )

    def add(self, spare: Spare) -> bool:
        """Keep a file for reuse. False if there are enough, or if an oversized record made it."""
        is_too_long = self.has_room and spare.size > self.segment_bytes  # else `excess` cuts it
        if len(self._spares) >= self._spares_kept or is_too_long:
            return False
        self.put(spare)
        return True

    def put(self, spare: Spare) -> None:
        """Add a file that was prepared for this."""
        self._spares.append(spare)
        self.bytes += spare.size

    def take(self) -> Spare | None:
        """Take the oldest spare; None if there is none."""
        if not self._spares:
            return None
        spare = self._spares.popleft()
        self.bytes -= spare.size
        return spare

    @property
    def first(self) -> Spare | None:
        """The spare that `take` returns next."""
        return self._spares[0] if self._spares else None

    def resize_first(self, size: int) -> None:
        """Note the new size of that spare."""
        self.bytes += size - self._spares[0].size
        self._spares[0] = msgspec.structs.replace(self._spares[0], size=size)

    def excess(self, needed_bytes: int = 0) -> Unlink | Truncate | None:
        """Give up a spare for which the disk has no room, or cut the last one to the reserve.

        It keeps the `needed_bytes` of the next record.
        """
        if len(self._spares) <= self._spares_kept:
            last, kept = self.first, max(self.reserve_bytes, needed_bytes)
            if self.has_room or last is None or last.size <= kept:
                return None
            self.resize_first(kept)
            return Truncate(last.name, kept)
        spare = self.take()
        assert spare is not None
        return Unlink(spare.name)

    def retire(self, number: int, size: int) -> Rename | Unlink:
        """Return the operation for a released segment: keep it as a spare, or remove it."""
        name, spare = segment_name(number), Spare(spare_name(number), size)
        return Rename(name, spare.name) if self.add(spare) else Unlink(name)
