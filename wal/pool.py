"""The spare files that become the next segments, and the size of segments on a disk with little space.

Overwriting a file changes no metadata. Measured on ext4 with writes of 4 to 64 KiB: recycled or zero-filled
files allow 1.8 to 2.8 times as many syncs per second as appended or fallocated ones.

A log also keeps a **reserve**: `SyncPolicy.reserve_bytes` of zeros ahead of its head, or in the next spare
file. It is not a number but space on the disk, which no other program can take. When the disk is full, a node
still stores terms, votes, deletes and the release of old segments there.

A segment is one file of the log, and the head is the log's end. A spare is a file that waits to be reused as a
segment. "Room" is the free disk space that the writes of clients may use.
"""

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
        """The log keeps this many bytes prepared ahead of the head."""
        self.segment_bytes = policy.segment_bytes
        """Maximum length of a segment. It is below the policy's value while the disk has little space. Any thread may
        change it, through `fit`."""
        self.fill_step_bytes = policy.fill_step_bytes
        """How many bytes the current segment's file grows by at a time; only `reserve_bytes` while the disk has no
        room."""
        self.has_room = True
        """Whether the disk has free space for the writes of clients."""
        self.bytes = 0
        """Size of all spares."""
        self.policy = policy
        self._spares: deque[Spare] = deque()
        self._spares_max = policy.spare_segments_max if recycles else 0
        self._spares_kept = self._spares_max
        """How many spares the pool may hold at present. That is below `_spares_max` while the disk has no room."""

    def __len__(self) -> int:
        """Return how many spares there are."""
        return len(self._spares)

    def fit(self, room: int) -> None:
        """Adapt the size of segments and the number of spares to `room` free bytes. Any thread may call this.

        Only whole segments can be released, so on a tight disk smaller segments return their space sooner. Without
        any room, files grow only in steps of the reserve's size, and at most one spare is kept, to hold the reserve.
        """
        policy = self.policy
        self.has_room = room > 0
        # A segment may take 1/32 of the room, rounded down to a power of two: 100 MiB of room give segments of 2 MiB.
        share = room // SEGMENTS_IN_ROOM
        power_of_two = (1 << share.bit_length()) // 2  # the largest one up to `share`
        self.segment_bytes = min(policy.segment_bytes, max(SEGMENT_BYTES_MIN, power_of_two))
        if room:
            self.fill_step_bytes = policy.fill_step_bytes
            self._spares_kept = self._spares_max
        else:
            self.fill_step_bytes = self.reserve_bytes
            self._spares_kept = min(self._spares_max, 1) if self.reserve_bytes else 0

    def add(self, spare: Spare) -> bool:
        """Keep a file for reuse, and return True.

        Return False if the pool is full, or if the file is longer than a segment while the disk has room.
        """
        # Without room, a long file may be the only space for the reserve. `excess` then truncates it.
        is_too_long = self.has_room and spare.size > self.segment_bytes
        if len(self._spares) >= self._spares_kept or is_too_long:
            return False
        self.put(spare)
        return True

    def put(self, spare: Spare) -> None:
        """Add a spare file, whatever the limits are."""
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
        """Note the new size of the spare that `take` returns next."""
        self.bytes += size - self._spares[0].size
        self._spares[0] = msgspec.structs.replace(self._spares[0], size=size)

    def excess(self, needed_bytes: int = 0) -> Unlink | Truncate | None:
        """Return the next operation that gives the space of spare files back to the disk; None if none is needed.

        If the pool has more spares than its current limit, the oldest is deleted. Otherwise, if the disk has no
        room, the remaining spare is truncated to the size of the reserve, or to `needed_bytes` if the next record
        needs more. The pool is updated as if the operation were done.
        """
        if len(self._spares) > self._spares_kept:
            spare = self.take()
            assert spare is not None
            return Unlink(spare.name)
        if self.has_room:
            return None
        spare = self.first
        kept_bytes = max(self.reserve_bytes, needed_bytes)
        if spare is None or spare.size <= kept_bytes:
            return None
        self.resize_first(kept_bytes)
        return Truncate(spare.name, kept_bytes)

    def retire(self, number: int, size: int) -> Rename | Unlink:
        """Return the operation for a released segment: keep it as a spare, or remove it."""
        name = segment_name(number)
        spare = Spare(spare_name(number), size)
        return Rename(name, spare.name) if self.add(spare) else Unlink(name)
