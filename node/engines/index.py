"""An ordered set of keys, in buckets that are sorted only when somebody needs their order.

A new key is only appended to its bucket. A scan, a removal or a split sorts that one bucket, which takes about
1 ms. With one list for all keys, the first scan of a million new keys stopped the node for 4 s.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from typing import Final

BUCKET_KEYS: Final = 2_048
"""A bucket is sorted when it has this many new keys. A sorted bucket with more keys is split."""
RUN_KEYS: Final = 128
"""A scan gives keys in lists of this size. In one loop of C, the processor fetches their values at once."""
_INSERTED_MAX: Final = 32
"""Up to this many new keys, binary insertion is cheaper than sorting the bucket."""


class KeyIndex:
    """The caller adds only keys that are not in the set, and removes only keys that are."""

    __slots__ = ("_bounds", "_fresh", "_sorted")

    def __init__(self) -> None:
        self._bounds: list[bytes] = []
        """Bucket n has the keys from bound n - 1 up to bound n."""
        self._sorted: list[list[bytes]] = [[]]
        """For each bucket, its keys in order, except for those in `_fresh`."""
        self._fresh: list[list[bytes]] = [[]]
        """For each bucket, the keys that were added since it was last sorted."""

    def add(self, key: bytes) -> None:
        """Add a key to the unsorted keys of its bucket. Once there are `BUCKET_KEYS` of those, sort the bucket."""
        fresh = self._fresh[bisect_right(self._bounds, key)]
        fresh.append(key)
        if len(fresh) >= BUCKET_KEYS:
            # This call sorts the bucket, and splits it if needed. The bucket's number is of no use here.
            self._sorted_bucket(key)

    def discard(self, key: bytes) -> None:
        """Remove a key, which must be in the set. An emptied bucket is removed too, unless it is the only one."""
        number = self._sorted_bucket(key)
        keys = self._sorted[number]
        del keys[bisect_left(keys, key)]
        if not keys and self._bounds:  # a neighbour takes over the range of the empty bucket
            del self._sorted[number]
            del self._fresh[number]
            # Removing the lower bound gives the range to the left neighbour. Bucket 0 has only an upper bound.
            del self._bounds[max(0, number - 1)]

    def discard_all(self, removed: list[bytes]) -> None:
        """Remove keys, which must all be in the set.

        The keys are handled in runs of up to `RUN_KEYS`. If a run matches consecutive keys of one bucket, as after
        the deletion of a range, it is removed as one slice. Otherwise its keys are removed one by one.
        """
        # A shortcut for the most common case.
        if len(removed) == 1:
            self.discard(removed[0])
            return
        first = 0
        while first < len(removed):
            number = self._sorted_bucket(removed[first])
            keys = self._sorted[number]
            start = bisect_left(keys, removed[first])
            # A run is never longer than the rest of the bucket, so that it can match one slice.
            run = removed[first : first + min(RUN_KEYS, len(keys) - start)]
            if keys[start : start + len(run)] == run:
                # Leave one key to `discard`, which also removes the bucket if it becomes empty.
                del keys[start + 1 : start + len(run)]
                self.discard(run[0])
            else:
                for key in run:
                    self.discard(key)
            first += len(run)

    def between(self, start: bytes, end: bytes) -> Iterator[list[bytes]]:
        """Yield the keys with start ≤ key < end, in order, in lists of up to `RUN_KEYS` keys.

        The set must not change meanwhile.
        """
        while start < end:
            number = self._sorted_bucket(start)
            keys = self._sorted[number]
            low = bisect_left(keys, start)
            high = bisect_left(keys, end)
            is_last_bucket = number == len(self._bounds)
            # The next round continues at the lower bound of the next bucket.
            start = end if is_last_bucket else self._bounds[number]
            for first in range(low, high, RUN_KEYS):
                yield keys[first : min(first + RUN_KEYS, high)]

    def _sorted_bucket(self, key: bytes) -> int:
        """Sort the bucket of a key, and split it if it is too large. Return the number of the key's bucket."""
        number = bisect_right(self._bounds, key)
        keys = self._sorted[number]
        fresh = self._fresh[number]
        if len(fresh) > _INSERTED_MAX:
            keys += fresh
            keys.sort()
        else:
            for new in fresh:
                insort(keys, new)
        fresh.clear()
        if len(keys) <= BUCKET_KEYS:
            return number
        # Split the bucket in the middle. The first key of the upper half becomes the bound between the two.
        half = len(keys) // 2
        self._sorted[number : number + 1] = keys[:half], keys[half:]
        self._fresh.insert(number, [])
        self._bounds.insert(number, keys[half])
        return number + 1 if key >= keys[half] else number
