"""Runs the emulator's load against every system on emulated hardware. Each operation is a call of its own."""

import contextlib
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from typing import Final, NamedTuple

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError
from cluster.client.types import IndefiniteError
from cluster.emulator.load import run
from cluster.emulator.load.plan import OUTSTANDING_MAX, LoadPlan
from cluster.emulator.load.workload import Item, Workload

Done = Callable[[object], object]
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


class _MeasuredError(Exception):
    """Ends a run without waiting for the operations after the measured span, which can take many seconds."""


class Traffic:
    """One run of a load. It is both the client and the observer of a `run.Load`."""

    def __init__(self, send: Send, load: Load) -> None:
        self.samples: list[Sample] = []
        self.errors: list[Exception] = []
        self._send, self._load, self._until_s = send, load, math.inf
        self._unfinished = set(range(load.callers or 1))
        self._sent, self._first_s, self._due_s = count(), 0.0, 0.0
        self._idle = deque[tuple[int, float]]()
        """The callers that have their answer, and since when."""
        self._answers = ThreadPoolExecutor(1)
        """An answer starts the next operation. On a client's own thread, that could block, and would change its batches."""
        items = (Item(load.key(number), b"") for number in count())
        workload = Workload("a bench's keys", load.keys, 0, lambda _: items)
        plan = LoadPlan(workload, load.callers or OUTSTANDING_MAX, rate=load.per_s or None)
        self._loop = run.Load(self, plan, self)
        self.stop = self._loop.stop

    def run(self) -> None:
        """Begin now, and return after `stop` or a caller's error. Raises `ChildError` if no answer comes."""
        self._first_s = time.monotonic()
        self._idle += ((caller, self._first_s) for caller in self._unfinished)
        with contextlib.suppress(_MeasuredError):
            self._loop.run(self._check_progress)

    def measure(self, from_s: float, until_s: float) -> list[Sample]:
        """Begin now, and return the operations that overlap a span. Raises `ChildError` if one fails.

        All callers go on until the last one has passed the end, so that its operation gets no idle cluster.
        """
        self._until_s = until_s
        self.run()
        self.check()
        return [x for x in self.samples if x.ended_s > from_s and x.began_s < until_s]

    def check(self) -> None:
        """Raise `ChildError` if an operation has failed."""
        if self.errors:
            raise ChildError(f"an operation failed: {' '.join(str(self.errors[0]).split()):.200}")

    def _check_progress(self, _seconds: float) -> None:
        if not self._unfinished or (self.errors and self._load.callers):
            raise _MeasuredError
        if self._due_s >= self._until_s:
            self.stop()  # operations that are still under way are the slowest, so the loop waits for them
        last_s = self.samples[-1].ended_s if self.samples else self._first_s
        if time.monotonic() - last_s > ANSWER_TIMEOUT_S:
            raise ChildError(f"no answer within {ANSWER_TIMEOUT_S:g} s")

    def put_nowait(self, key: bytes, _value: bytes, _timeout: float, /) -> Future[None]:
        """See `cluster.emulator.load.puts.Writable`. The sender has the value, and may read instead."""
        done = Future[None]()
        self._send(key, lambda error: self._answers.submit(_settle, done, error))
        return done

    def submitted(self, key: bytes, value: bytes | None) -> tuple[int, float]:
        """Return the caller of an operation, and when it was due."""
        if self._load.per_s:
            self._due_s = self._first_s + next(self._sent) / self._load.per_s
            return 0, self._due_s
        return self._idle.popleft()

    def answered(self, operation: tuple[int, float], answer: object) -> None:
        """Keep the sample, and let its caller go on."""
        self.samples.append(sample := Sample(*operation, time.monotonic()))
        self._idle.append((sample.caller, sample.ended_s))
        if isinstance(answer, Exception):
            self.errors.append(answer)
        if sample.ended_s >= self._until_s and not self._load.per_s:
            self._unfinished.discard(sample.caller)


def _settle(done: Future[None], error: object) -> None:
    if error is None:
        done.set_result(None)
    else:
        done.set_exception(IndefiniteError(str(error)))


def operations_per_s(samples: Sequence[Sample]) -> float:
    """Divide the callers by the mean time of an operation (Little's law), so that a batch at an edge adds nothing."""
    callers = len({x.caller for x in samples})
    return callers * len(samples) / sum(x.ended_s - x.began_s for x in samples)
