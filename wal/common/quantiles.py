"""The one definition of a quantile: the nearest rank (Hyndman and Fan 1996, definition 1).

The quantile q of n values is the smallest value that at least q × n of them do not exceed. So it is always a
measured value: p99 of fewer than 100 values is their maximum, and p50 of an even number of values is the lower
of the two middle ones. The module is in `wal` because every package may import `wal`.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

_SLOT_NS: Final = 500_000_000
_SLOTS: Final = 4
_BITS_KEPT: Final = 7
"""A slot has at most 64 counters for each power of two, and a time is at most 1.6 % too low."""


def nearest_rank(count: int, fraction: float) -> int:
    """Return the position (from 1) of a quantile among `count` sorted values. `fraction` is 0 to 1."""
    if not 0 <= fraction <= 1:
        raise ValueError(f"a quantile must be a fraction from 0 to 1, such as 0.99, not {fraction}")
    return max(1, math.ceil(round(fraction * count, 6)))  # 0.07 * 100 is 7.000000000000001


def quantile[Number: float](values: Iterable[Number], fraction: float) -> Number | None:
    """Return a quantile of values in any order; None without values."""
    ordered = sorted(values)
    return ordered[nearest_rank(len(ordered), fraction) - 1] if ordered else None


class QuantileWindow:
    """Exact quantiles of the last `size` values. Adding is cheap; each `quantile` sorts the values."""

    __slots__ = ("_values",)

    def __init__(self, size: int = 512) -> None:
        assert size > 0
        self._values: deque[int] = deque(maxlen=size)

    def __len__(self) -> int:
        """Return the number of values."""
        return len(self._values)

    def add(self, value: int) -> None:
        """Add a value. If the window is full, the oldest one is removed."""
        self._values.append(value)

    def quantile(self, fraction: float) -> int:
        """Return the value at `fraction` (0 to 1) of the sorted values (nearest rank); 0 without values."""
        return quantile(self._values, fraction) or 0


class RecentTimes:
    """Quantiles of the durations that ended in the two seconds up to the newest one.

    A window of the last n values would cover minutes on a slow disk, and milliseconds on a fast one.
    This keeps a histogram for each half second. One thread may add while another one reads.
    """

    __slots__ = ("_counts", "_slot", "_slots")

    def __init__(self) -> None:
        self._slot = 0
        """The number of the current half second, which is called a slot."""
        self._counts: dict[int, int] = {}
        """The histogram of the current slot: rounded duration in ns → how often it occurred."""
        self._slots = {self._slot: self._counts}
        """Slot number → its histogram, for at most the last four slots."""

    def add(self, elapsed_ns: int, now_ns: int, count: int = 1) -> None:
        """Count the duration `elapsed_ns`, `count` times, in the histogram of the half second that contains `now_ns`.

        Such a half second is a *slot*. When a new slot begins, the slots older than two seconds are dropped.
        """
        dropped_bits = elapsed_ns.bit_length() - _BITS_KEPT
        # Keep only the 7 highest bits. Similar durations then share a bucket, and each is at most 1.6 % too low.
        if dropped_bits > 0:
            elapsed_ns = (elapsed_ns >> dropped_bits) << dropped_bits
        slot = now_ns // _SLOT_NS
        if slot == self._slot:
            self._counts[elapsed_ns] = self._counts.get(elapsed_ns, 0) + count
            return
        self._slot = slot
        self._counts = {elapsed_ns: count}
        # Replace the table instead of changing it, because another thread may be iterating over it.
        kept = {old: counts for old, counts in self._slots.items() if slot - _SLOTS < old < slot}
        self._slots = kept | {slot: self._counts}

    def quantiles(self, *fractions: float) -> list[int]:
        """Return one duration in ns for each fraction (0 to 1), by nearest rank. All are 0 if nothing was added."""
        buckets: list[tuple[int, int]] = []
        for counts in self._slots.values():
            buckets += counts.copy().items()  # another thread may be adding to it
        if not buckets:
            return [0] * len(fractions)
        buckets.sort()
        durations, bucket_counts = zip(*buckets, strict=True)
        # For each bucket, the rank of its last value among all values. So the final item is the total count.
        last_ranks = list(accumulate(bucket_counts))
        ranks = [nearest_rank(last_ranks[-1], fraction) for fraction in fractions]
        return [durations[bisect_left(last_ranks, rank)] for rank in ranks]
