"""The probe: one write after the other, to see when the cluster answers and whether it keeps its writes.

`AckTimes` answers all questions about time: whether writes go on after a fault, and how long they stopped.
`Probe` fills it from a thread, with any function that writes, so it also measures other products. A `Load` with
many outstanding writes can fill it from its observer, as the demo does. All times are `time.monotonic()`.
"""

import threading
import time
from bisect import bisect_right
from collections.abc import Callable
from itertools import pairwise
from typing import Final, override

from cluster.client.api import Client
from cluster.client.types import ClientError
from cluster.common.closing import Closing

KEPT_MIN: Final = 100_000
"""Writes whose times are kept: 100 s of the fastest probe. Up to twice as many take 13 MB."""
PAUSE_S: Final = 0.001
"""Between two writes. Without it, the probe would take a core from the nodes."""
TIMEOUT_S: Final = 30.0
KEYS: Final = 1_000
KEY_PAUSE_S: Final = 0.01
"""`KeyProbe` reuses its keys and pauses longer, so that it can run for hours."""


class AckTimes:
    """When the recent acknowledged writes began, and when they were acknowledged. For any thread."""

    def __init__(self) -> None:
        self.acked = 0
        """Writes acknowledged so far."""
        self.done = False
        """Whether the writing has ended. Then nobody waits any longer."""
        self._changed = threading.Condition()
        self._began_s: list[float] = []
        self._acked_s: list[float] = []
        """Parallel to `_began_s`: one item for each write, in the order of the acknowledgements."""
        self._longest_s = 0.0

    def _record(self, began_s: float) -> None:
        """Count a write that was acknowledged just now."""
        with self._changed:
            now_s = time.monotonic()
            self._began_s.append(began_s)
            self._acked_s.append(now_s)
            self._longest_s = max(self._longest_s, now_s - began_s)
            self.acked += 1
            if len(self._acked_s) >= 2 * KEPT_MIN:
                self.forget(keep=KEPT_MIN)
            self._changed.notify_all()

    def _end(self) -> None:
        """Mark the writing as ended, and wake all waiting threads."""
        with self._changed:
            self.done = True
            self._changed.notify_all()

    def forget(self, *, keep: int = 1) -> None:
        """Drop the times of all writes but the last `keep`."""
        with self._changed:
            del self._began_s[:-keep], self._acked_s[:-keep]

    def wait_for_acks(self, count: int, timeout_s: float) -> bool:
        """Wait until `count` writes are acknowledged in all. False if that takes too long."""
        with self._changed:
            self._changed.wait_for(lambda: self.acked >= count or self.done, timeout_s)
            return self.acked >= count

    def wait_for_ack_after(self, moment: float, timeout_s: float) -> float | None:
        """Wait for a write that *began* after `moment`, and return when it was acknowledged; None after the timeout.

        Writes that began earlier do not count, because a leader that failed at `moment` may have answered them.
        """
        return self._wait_for_first(moment, timeout_s, self._began_s)

    def wait(self, seconds: float) -> bool:
        """Wait until a write that begins after this call is acknowledged. False if the time is over."""
        return self.wait_for_ack_after(time.monotonic(), seconds) is not None

    def first_after(self, moment_s: float) -> float:
        """Return the time of the first acknowledgement after a moment. TimeoutError if none comes."""
        acked_s = self._wait_for_first(moment_s, TIMEOUT_S, self._acked_s)
        if acked_s is None:
            raise TimeoutError(f"no write was acknowledged for {TIMEOUT_S:.0f} s")
        return acked_s

    def _wait_for_first(
        self, moment_s: float, timeout_s: float, times_s: list[float]
    ) -> float | None:
        """Wait for the first write whose time in `times_s` is after `moment_s`, and return when it was acknowledged.

        `times_s` is `_began_s` or `_acked_s`. Returns None after the timeout, or if the writing ends first.
        """

        def find() -> float | None:
            # A write that began after the moment was also acknowledged after it, so skip the earlier ones.
            later = range(bisect_right(self._acked_s, moment_s), len(self._acked_s))
            return next(
                (self._acked_s[write] for write in later if times_s[write] > moment_s), None
            )

        with self._changed:
            self._changed.wait_for(lambda: self.done or find() is not None, timeout_s)
            return find()

    def longest_gap(self, since_s: float, until_s: float) -> tuple[float, float]:
        """Return the start and end of the longest interval between two acknowledgements, up to `until_s`.

        The search begins at the last acknowledgement before `since_s`, to include a gap that spans `since_s`.
        """
        with self._changed:
            first = max(0, bisect_right(self._acked_s, since_s) - 1)
            chosen = self._acked_s[first : bisect_right(self._acked_s, until_s)]
        return max(pairwise(chosen), key=lambda gap: gap[1] - gap[0], default=(since_s, since_s))

    def take_longest_s(self) -> float:
        """Return the longest time that a write took since the last call."""
        with self._changed:
            longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s


class Probe(AckTimes, Closing):
    """A thread that writes until it is closed. It repeats each write until it is acknowledged."""

    def __init__(self, put: Callable[[int], bool], *, pause_s: float = PAUSE_S) -> None:
        """Start. `put` gets the number of the write, from 0, and returns whether it was acknowledged."""
        super().__init__()
        self._closing = threading.Event()
        self._thread = threading.Thread(
            target=self._write, args=(put, pause_s), name="probe", daemon=True
        )
        self._thread.start()

    @override
    def close(self) -> None:
        """End the thread after its present attempt."""
        self._closing.set()
        self._thread.join()

    def _write(self, put: Callable[[int], bool], pause_s: float) -> None:
        """Call `put` until the probe is closed. A failed write is retried, and timed from its first attempt."""
        began_s = None
        try:
            while not self._closing.wait(pause_s):
                began_s = began_s or time.monotonic()
                # The number of the write stays the same until it is acknowledged.
                if put(self.acked):
                    self._record(began_s)
                    began_s = None
        finally:
            self._end()


class KeyProbe(Probe):
    """A probe that writes its numbers to the keys `writer/0` to `writer/999`, and can read them back."""

    def __init__(self, client: Client) -> None:
        """Write with `client`, which the caller closes."""
        self._client = client
        super().__init__(self._put, pause_s=KEY_PAUSE_S)

    def count_lost(self) -> tuple[int, int]:
        """Read the written keys back. Return how many have lost their last acknowledged write, and how many were read."""
        acked = self.acked
        lost = 0
        numbers = range(max(0, acked - KEYS), acked)
        for number in numbers:
            item = self._client.get(_key(number), TIMEOUT_S).item
            # A higher number is no loss: the probe may have overwritten the key meanwhile.
            if item is None or not item.value.isdigit() or int(item.value) < number:
                lost += 1
        return lost, len(numbers)

    def _put(self, number: int) -> bool:
        """Try once, for up to a second, to write a number to its key. Return whether the write was acknowledged."""
        try:
            self._client.put(_key(number), b"%d" % number, 1.0)
        except ClientError:
            return False
        return True


def _key(number: int) -> bytes:
    return b"writer/%d" % (number % KEYS)
