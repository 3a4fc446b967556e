"""The one definition of a quantile: the nearest rank (Hyndman and Fan 1996, definition 1).

The quantile q of n values is the smallest value that at least q × n of them do not exceed. So it is always a
measured value: p99 of fewer than 100 values is their maximum, and p50 of an even number of values is the lower
of the two middle ones. The module is in `wal` because every package may import `wal`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from typing import TypeVar

Number = TypeVar("Number", bound=float)


def nearest_rank(count: int, fraction: float) -> int:
    """Return the position (from 1) of a quantile among `count` sorted values. `fraction` is 0 to 1."""
    if not 0 <= fraction <= 1:
        raise ValueError(f"a quantile is a fraction from 0 to 1, such as 0.99, not {fraction}")
    return max(1, math.ceil(round(fraction * count, 6)))  # 0.07 * 100 is 7.000000000000001


def quantile(values: Iterable[Number], fraction: float) -> Number | None:
    """Return a quantile of values in any order; None without values."""
    ordered = sorted(values)
    return ordered[nearest_rank(len(ordered), fraction) - 1] if ordered else None


class QuantileWindow:
    """Exact quantiles of the last `size` values. Adding is cheap; each `quantile` sorts the values."""

    __slots__ = ("_ring",)

    def __init__(self, size: int = 512) -> None:
        assert size > 0
        self._ring: deque[int] = deque(maxlen=size)

    def __len__(self) -> int:
        """Return the number of values."""
        return len(self._ring)

    def add(self, value: int) -> None:
        """Add a value. If the window is full, the oldest one is removed."""
        self._ring.append(value)

    def quantile(self, fraction: float) -> int:
        """Return the value at `fraction` (0 to 1) of the sorted values (nearest rank); 0 without values."""
        return quantile(self._ring, fraction) or 0
