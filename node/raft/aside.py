"""When a leader that cannot serve lets the other nodes try without it.

Theory of operation
-------------------
A leader may hear a quorum and still commit nothing, because a disk of that quorum is stalled or full. The voters that
it does not hear may be dead, or only cut off from it. In the second case a working majority exists, but the leader's
heartbeats keep its followers from joining that majority (thesis §4.2.3).

The leader cannot tell the two cases apart, so it sends no heartbeats or entries for a few election timeouts. If the others are a
quorum, they elect a leader. Otherwise their pre-votes fail, and it goes on in the same term. Its silence is the same
as lost messages, so no rule of safety is involved.
"""

from __future__ import annotations

_SILENT_CHECKS = 3
"""The followers' timers expire within one election timeout, and the first campaign may fail."""
_FIRST_PAUSE_CHECKS = 2
_SLOW_PAUSE_CHECKS = 8
"""The first pause of a node that has once taken a slow quorum for a stalled one. Otherwise each of its terms could
end in the same way, before a request completes."""
_PAUSE_CHECKS_MAX = 32
"""Reads wait during a silence. With this pause, that is less than a tenth of the time."""


class StandAside:
    """Counts the quorum checks of one leadership, which are one election timeout apart."""

    __slots__ = ("_checks", "_pause", "is_silent")

    def __init__(self) -> None:
        self.is_silent = False
        self._checks, self._pause = 0, _FIRST_PAUSE_CHECKS

    def check(self, *, is_in_the_way: bool, was_needless: bool = False) -> None:
        """Begin a silence if the leader has been in the way for the whole pause."""
        if not is_in_the_way:
            self._checks, self._pause = 0, _FIRST_PAUSE_CHECKS
            return
        self._checks += 1
        if self._checks >= max(self._pause, _SLOW_PAUSE_CHECKS if was_needless else 0):
            self.is_silent, self._checks = True, 0

    def wait(self) -> None:
        """Take the place of a check during a silence, and end it in time."""
        self._checks += 1
        if self._checks >= _SILENT_CHECKS:
            self.is_silent, self._checks = False, 0
            self._pause = min(2 * self._pause, _PAUSE_CHECKS_MAX)
