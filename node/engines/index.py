"""The ordered set of all keys. It is sorted only when a range is read.

Theory of operation. Writes should not pay for an order that nobody reads. A new key is appended to
`_fresh`, and a removed key is added to `_dead`; both take O(1). A range first sorts the fresh keys
into `_recent`. (list.sort finds the sorted parts and merges them.) Then it merges `_recent` with
`_sorted` while it reads, and skips dead keys.

When `_recent` is larger than a sixteenth of `_sorted`, it is merged into it. So there is one pass
over all n keys per n / 16 new ones. With a merge for every range, each range after a put would take
O(n). Dead keys are deleted when there are more than a quarter of the live keys. So a removal takes
O(1) on average, and the set never holds more than 5/4 of the live keys + 1,024. The alternative, a
sorted list in buckets, costs 1 to 2 µs for every new key, and most clusters never read a range.

Measured (2-core EPYC, 16-byte keys): 0.15 µs per new key. The first range takes 70 ms after 100,000
new keys, and 1.7 s after 1,000,000.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from typing import Final

_DEAD_FLOOR: Final = 1_024
_RECENT_FLOOR: Final = 1_024
_RECENT_SHARE: Final = 16


class KeyIndex:
    """A set of keys with ordered iteration. The caller adds only keys that are not in it."""

    __slots__ = ("_dead", "_fresh", "_recent", "_sorted")

    def __init__(self) -> None:
        self._sorted: list[bytes] = []
        self._recent: list[bytes] = []
        self._fresh: list[bytes] = []
        self._dead: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._sorted) + len(self._recent) + len(self._fresh) - len(self._dead)

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        if self._dead and key in self._dead:
            self._dead.remove(key)
        else:
            self._fresh.append(key)

    def discard(self, key: bytes) -> None:
        """Remove a key that is in the set."""
        self._dead.add(key)
        if len(self._dead) > _DEAD_FLOOR + len(self) // 4:
            self._sorted = [k for k in self._sorted if k not in self._dead]
            self._recent = [k for k in self._recent if k not in self._dead]
            self._fresh = [k for k in self._fresh if k not in self._dead]
            self._dead = set()

    def between(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the keys with start ≤ key < end, in order. An empty end means no upper bound.

        The set must not change while the iterator is in use.
        """
        self._sort()
        dead = self._dead
        keys = _slice(self._sorted, start, end)
        if self._recent:
            keys = merge(keys, _slice(self._recent, start, end))
        for key in keys:
            if key not in dead:
                yield key

    def _sort(self) -> None:
        """Sort the fresh keys into `_recent`, and merge that into `_sorted` if it is large."""
        if not self._fresh:
            return
        self._recent += self._fresh
        self._recent.sort()
        self._fresh = []
        if len(self._recent) > _RECENT_FLOOR + len(self._sorted) // _RECENT_SHARE:
            self._sorted += self._recent
            self._sorted.sort()
            self._recent = []


def _slice(keys: list[bytes], start: bytes, end: bytes) -> Iterator[bytes]:
    """Yield the keys of an ordered list with start ≤ key < end, without copying the list."""
    stop = bisect_left(keys, end) if end else len(keys)
    return (keys[position] for position in range(bisect_left(keys, start), stop))
