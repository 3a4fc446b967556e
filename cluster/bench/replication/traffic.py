"""One load generator for every system on emulated hardware. Each operation is a call of its own."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError

Done = Callable[[object], None]
"""Takes the error of an operation, or None. Any thread."""
Send = Callable[[bytes, Done], None]
"""Starts one operation on a key."""
KEY_BYTES: Final = 8


@dataclass(frozen=True, slots=True)
class Load:
    """Either `callers` that each wait for their answer, or operations at a fixed rate `per_s`."""

    value_bytes: int
    callers: int = 0
    per_s: float = 0
    reads: bool = False
    keys: int = 50

    def key(self, number: int) -> bytes:
        """Return the key of an operation."""
        return b"%0*d" % (KEY_BYTES, number % self.keys)


class Sample(NamedTuple):
    """One operation, in `time.monotonic`. It begins when it was due, so a late generator flatters nobody."""

    caller: int
    began_s: float
    ended_s: float

    @property
    def ms(self) -> float:
        """Its latency."""
        return 1000 * (self.ended_s - self.began_s)


class Traffic:
    """One run of a load."""

    def __init__(self, send: Send, load: Load) -> None:
        self._send, self._load, self._numbers = send, load, count()
        self._answers: queue.SimpleQueue[tuple[Sample, object]] = queue.SimpleQueue()

    def run(self, from_s: float, until_s: float) -> list[Sample]:
        """Begin now, and return the operations that overlap a span. Raises `ChildError` if one fails.

        Some later operations may still be under way on return.
        """
        drive = self._paced if self._load.per_s else self._closed
        return [x for x in drive(until_s) if x.ended_s > from_s and x.began_s < until_s]

    def until(self, ending: threading.Event) -> tuple[list[Sample], int]:
        """Keep the fixed rate until `ending` is set. Return all operations, and how many of them have failed."""
        first_s, total = time.monotonic(), 0
        while not ending.wait((due_s := first_s + total / self._load.per_s) - time.monotonic()):
            self._start(0, due_s)
            total += 1
        answers = [self._answer() for _ in range(total)]
        return [sample for sample, _ in answers], sum(error is not None for _, error in answers)

    def _paced(self, until_s: float) -> list[Sample]:
        first_s, per_s = time.monotonic(), self._load.per_s
        total = int((until_s - first_s) * per_s) + 1
        for number in range(total):
            due_s = first_s + number / per_s
            time.sleep(max(0, due_s - time.monotonic()))
            self._start(0, due_s)
        return [self._next() for _ in range(total)]

    def _closed(self, until_s: float) -> list[Sample]:
        """All callers go on until the last one has passed the end, so that its operation gets no idle cluster."""
        samples, unfinished = [], set(range(self._load.callers))
        for caller in unfinished:
            self._start(caller, time.monotonic())
        while unfinished:
            samples.append(sample := self._next())
            if sample.ended_s >= until_s:
                unfinished.discard(sample.caller)
            self._start(sample.caller, sample.ended_s)
        return samples

    def _start(self, caller: int, due_s: float) -> None:
        self._send(self._load.key(next(self._numbers)), partial(self._done, caller, due_s))

    def _done(self, caller: int, due_s: float, error: object) -> None:
        self._answers.put((Sample(caller, due_s, time.monotonic()), error))

    def _answer(self) -> tuple[Sample, object]:
        try:
            return self._answers.get(timeout=ANSWER_TIMEOUT_S)
        except queue.Empty:
            raise ChildError(f"no answer within {ANSWER_TIMEOUT_S:g} s") from None

    def _next(self) -> Sample:
        sample, error = self._answer()
        if error is not None:
            raise ChildError(f"an operation failed: {' '.join(str(error).split()):.200}")
        return sample


def operations_per_s(samples: Sequence[Sample]) -> float:
    """Divide the callers by the mean time of an operation (Little's law), so that a batch at an edge adds nothing."""
    callers = len({x.caller for x in samples})
    return callers * len(samples) / sum(x.ended_s - x.began_s for x in samples)
