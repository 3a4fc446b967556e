"""The client of `bench failover`: writes all the time, and remembers when it got each answer."""

from __future__ import annotations

import threading
import time
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

PAUSE_S: Final = 0.001
"""Between two puts. Without it, the client would take a core from the nodes."""
KEPT_MAX: Final = 100_000
"""Times that are kept: more than a round has."""
FIRST_ACK_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Outage:
    """What one event cost, in ms. The parts are None if the system does not report them."""

    total_ms: float
    """From the event to the first write that the new leader acknowledged."""
    gap_ms: float
    """The longest time between two acknowledged writes."""
    detection_ms: float | None = None
    election_ms: float | None = None
    commit_ms: float | None = None


class Writer:
    """A thread that calls `put` again and again. `put` returns whether the write was acknowledged."""

    def __init__(self, put: Callable[[int], bool]) -> None:
        """Begin to write. `put` gets the number of the write."""
        self._put = put
        self._acked: list[float] = []
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._write, name="writer", daemon=True)
        self._thread.start()

    def _write(self) -> None:
        number = 0
        while not self._ended.wait(PAUSE_S):
            number += 1
            if self._put(number):
                self._acked.append(time.monotonic())

    def forget(self) -> None:
        """Drop the times of earlier rounds."""
        assert len(self._acked) < KEPT_MAX
        self._acked = self._acked[-1:]

    def first_after(self, moment_s: float) -> float:
        """Wait for the first answer after a moment, and return its time. TimeoutError if there is none."""
        deadline = time.monotonic() + FIRST_ACK_S
        while True:
            acked = self._acked
            place = bisect_right(acked, moment_s)
            if place < len(acked):
                return acked[place]
            if time.monotonic() > deadline:
                raise TimeoutError(f"no write was acknowledged for {FIRST_ACK_S:.0f} s")
            time.sleep(PAUSE_S)

    def longest_gap(self, since_s: float, until_s: float) -> tuple[float, float]:
        """Return when the longest time without an answer began and ended.

        The search begins with the last answer before `since_s`.
        """
        acked = self._acked
        first = max(0, bisect_right(acked, since_s) - 1)
        chosen = acked[first : bisect_right(acked, until_s)]
        gaps = list(pairwise(chosen)) or [(since_s, since_s)]
        return max(gaps, key=lambda gap: gap[1] - gap[0])

    def close(self) -> None:
        """End the thread after its present write."""
        self._ended.set()
        self._thread.join()
