"""Queues puts in the load generator instead of at the leader, so that they can still be withdrawn.

With one fsync per write, the puts of 1,000 writers take seconds. If all were sent, a change of the load would have to
wait for them. A put waits here as long as it would have waited at the leader, so its latency is the same.
"""

import threading
import time
from collections import deque
from collections.abc import Sequence
from itertools import batched
from typing import TYPE_CHECKING, Any, Final

from cluster.client.types import ClientError, DefiniteError

if TYPE_CHECKING:
    from cluster.client.api import PutListener, TaggedPut
    from cluster.emulator.load.puts import PutSink

AHEAD_S: Final = 0.25


class SendWindow:
    """A `PutSink` that limits the puts in flight to `puts_min`, plus as many as were answered in the last `ahead_s`.

    It serves one run of a load, whose puts all have the same timeout and listener. Thread-safe.
    """

    def __init__(self, target: PutSink, puts_min: int, ahead_s: float = AHEAD_S) -> None:
        self._target = target
        self.puts_max = target.puts_max
        self._puts_min = puts_min
        self._ahead_s = ahead_s
        self._timeout_s = 0.0
        self._listener: PutListener = lambda _: None
        self._lock = threading.Lock()
        """Guards the fields below. No listener runs while it is held."""
        self._waiting: deque[TaggedPut] = deque()
        self._size = puts_min
        """The window: how many puts may be in flight."""
        self._in_flight = 0
        self._answered_s: deque[float] = deque()
        """The time of each answer in the last `ahead_s`."""
        self._resized_s = time.monotonic()

    def put_each(self, puts: Sequence[TaggedPut], timeout_s: float, listener: PutListener) -> None:
        """Queue the puts, and send the oldest ones for which the window has room."""
        self._timeout_s = timeout_s
        self._listener = listener
        with self._lock:
            self._waiting += puts
            admitted = self._admit()
        self._send(admitted)

    @property
    def waiting(self) -> int:
        """How many puts have not been sent."""
        return len(self._waiting)

    def withdraw(self, reason: str) -> None:
        """Fail the puts that have not been sent."""
        with self._lock:
            withdrawn = self._waiting
            self._waiting = deque()
        if withdrawn:
            self._listener([(tag, DefiniteError(reason)) for _, _, tag in withdrawn])

    def _admit(self) -> list[TaggedPut]:
        """Take the oldest waiting puts for which the window has room. The caller holds the lock."""
        room = min(len(self._waiting), self._size - self._in_flight)
        admitted = [self._waiting.popleft() for _ in range(room)]
        self._in_flight += len(admitted)
        return admitted

    def _send(self, admitted: Sequence[TaggedPut]) -> None:
        """Pass puts to the target, in lists of the size that it accepts. If it refuses a list, fail those puts."""
        for puts in batched(admitted, self._target.puts_max, strict=False):
            try:
                self._target.put_each(puts, self._timeout_s, self._answered)
            except ClientError as error:
                self._answered([(tag, error) for _, _, tag in puts])

    def _answered(self, answers: list[tuple[Any, Any]]) -> None:
        """Resize the window, send the puts that now have room, and pass the answers on. An error fails all waiting puts."""
        for _, answer in answers:
            if isinstance(answer, Exception):
                self.withdraw(str(answer))
                break
        with self._lock:
            now_s = time.monotonic()
            self._answered_s += [now_s] * len(answers)
            while self._answered_s[0] < now_s - self._ahead_s:
                self._answered_s.popleft()
            # Resize only at intervals, so that a burst of answers does not widen the window at once.
            if now_s >= self._resized_s + AHEAD_S:
                self._size = self._puts_min + len(self._answered_s)
                self._resized_s = now_s
            self._in_flight -= len(answers)
            admitted = self._admit()
        self._send(admitted)
        self._listener(answers)
