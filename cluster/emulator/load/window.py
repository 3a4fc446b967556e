"""Keeps a long queue of writers in the load, where their puts can still be withdrawn.

With one fsync per write, the puts of 1,000 writers take seconds. If all were sent, a change of the load would have to
wait for them. A put waits here as long as it would have waited
at the leader, so its latency is the same.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from cluster.client.types import ClientError, DefiniteError
from cluster.emulator.load.run import Writable

AHEAD_S: Final = 0.25


class SendWindow:
    """A `Writable` that sends `puts_min` puts ahead, plus as many as its target has answered in the last `ahead_s`. Thread-safe."""

    def __init__(self, target: Writable, puts_min: int, ahead_s: float = AHEAD_S) -> None:
        self._target, self._puts_min, self._ahead_s = target, puts_min, ahead_s
        self._lock = threading.Lock()
        """Guards the fields below. No callback runs while it is held."""
        self._waiting: deque[tuple[Future[Any], tuple[bytes, bytes, float]]] = deque()
        self._size, self._in_flight = puts_min, 0
        self._answered_s: deque[float] = deque()
        self._resized_s = time.monotonic()

    def put_nowait(self, key: bytes, value: bytes, timeout: float, /) -> Any:
        """See `Writable`."""
        with self._lock:
            if self._in_flight >= self._size:
                waiting: Future[Any] = Future()
                self._waiting.append((waiting, (key, value, timeout)))
                return waiting
            self._in_flight += 1
        return self._send(key, value, timeout)

    @property
    def waiting(self) -> int:
        """How many puts have not been sent."""
        return len(self._waiting)

    def withdraw(self, reason: str) -> None:
        """Fail the puts that have not been sent."""
        with self._lock:
            withdrawn, self._waiting = self._waiting, deque()
        for waiting, _ in withdrawn:
            waiting.set_exception(DefiniteError(reason))

    def _send(self, key: bytes, value: bytes, timeout: float) -> Any:
        try:
            sent = self._target.put_nowait(key, value, timeout)
        except ClientError as error:
            sent = Future()
            sent.set_exception(error)
        sent.add_done_callback(self._answered)
        return sent

    def _answered(self, sent: Any) -> None:
        if error := sent.exception():
            self.withdraw(str(error))
        with self._lock:
            self._answered_s.append(now_s := time.monotonic())
            while self._answered_s[0] < now_s - self._ahead_s:
                self._answered_s.popleft()
            if now_s >= self._resized_s + AHEAD_S:
                self._size, self._resized_s = self._puts_min + len(self._answered_s), now_s
            self._in_flight -= 1
            room = min(len(self._waiting), self._size - self._in_flight)
            admitted = [self._waiting.popleft() for _ in range(room)]
            self._in_flight += len(admitted)
        for waiting, put in admitted:
            self._send(*put).add_done_callback(partial(_pass_on, waiting))


def _pass_on(waiting: Future[Any], sent: Any) -> None:
    if error := sent.exception():
        waiting.set_exception(error)
    else:
        waiting.set_result(sent.result())
