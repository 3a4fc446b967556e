"""Finds out whether a disk is too slow for the zeros that prepare a segment. Pure; in ns.

Zeros make small syncs faster, but the first sync after them must write them all. On a disk of 10 MB/s, a step of 4 MiB
stops the log for 400 ms, which is longer than an election timeout. Their cost is what that sync takes beyond the next one.

If two steps of zeros in a row each delay a sync by more than 200 ms, at less than 20 MB/s, the log only reserves the
blocks of the next 256 MiB, and then tries one step again. This does not apply to `io=direct` or `sync=o_dsync`.
"""

from typing import Final

SLOW_NS: Final = 200_000_000
SLOW_NS_PER_BYTE: Final = 50
"""A step is slow above both limits. The second is 20 MB/s."""
SLOW_STEPS: Final = 2
"""So many in a row, because any disk stalls now and then."""
PAUSE_BYTES: Final = 256 << 20
"""So much is only reserved. Then one step has zeros again, because the disk may only have been busy."""


class ZeroCost:
    """Measures what zeros add to the syncs of one log, and pauses the zeros while that is too much."""

    def __init__(self) -> None:
        self.timed_bytes = 0
        """The size of the last write of zeros, until its cost is known; then 0. Meanwhile the caller reports each sync
        to `synced`."""
        self._with_zeros_ns: int | None = None
        """The time of the first sync after these zeros."""
        self._slow_steps = 0
        """How many steps in a row were slow. A step is one write of zeros that extends the segment's file."""
        self._pause_bytes = 0
        """Bytes that are still only reserved, before zeros are tried again."""

    def admit(self, size: int) -> bool:
        """Tell whether to write the next `size` bytes as zeros. If not, the caller only reserves their blocks.

        During a pause the answer is False, and `size` counts towards the end of the pause. Otherwise this starts to
        measure the cost of these zeros.
        """
        if self._pause_bytes > 0:
            self._pause_bytes -= size
            return False
        self.timed_bytes = size
        self._with_zeros_ns = None
        return True

    def synced(self, took_ns: int) -> None:
        """Note the time of a sync after a step of zeros.

        The first sync writes the zeros, and the second does not. So their difference is the cost of the zeros.

        After `SLOW_STEPS` slow steps in a row, zeros are paused for the next `PAUSE_BYTES`.
        """
        if self._with_zeros_ns is None:
            self._with_zeros_ns = took_ns
            return
        cost_ns = self._with_zeros_ns - took_ns
        # A step is slow if it has cost more than 200 ms, and its zeros were also written at less than 20 MB/s.
        is_slow = cost_ns > max(SLOW_NS, SLOW_NS_PER_BYTE * self.timed_bytes)
        self._slow_steps = self._slow_steps + 1 if is_slow else 0
        self.timed_bytes = 0
        if self._slow_steps >= SLOW_STEPS:
            self._pause_bytes = PAUSE_BYTES
