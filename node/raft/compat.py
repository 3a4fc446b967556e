"""A class of release 0.2.0, kept for programs that import it. The core no longer uses it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from node.raft.types import NEVER

BYTE_NS_MAX: Final = 100_000
"""An Append that is slower than 10 kB/s counts as lost."""
FORGET_NS: Final = 60_000_000_000
"""After this time without a late Append, the next one gets no extra time."""


@dataclass(slots=True)
class AppendGrace:
    """The extra time that one node gives its Appends, across its terms."""

    _wait_ns: int = 0
    _size: int = 0
    """Of the largest late Append. The small ones of a later term may wait behind it."""
    _needed_at: int = NEVER

    def allows(self, size: int, waited_ns: int, now: int) -> bool:
        """Tell whether the leader waits longer for an Append of `size` bytes. If not, it must step down."""
        if now - self._needed_at > FORGET_NS:
            self._wait_ns = self._size = 0
        self._size = max(self._size, size)
        if waited_ns >= self._size * BYTE_NS_MAX:
            return False
        self._needed_at = now
        if waited_ns < self._wait_ns:
            return True
        self._wait_ns = 2 * waited_ns
        return False
